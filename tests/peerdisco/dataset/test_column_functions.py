"""`with_columns` with Python functions, compared with `map` and with plain Python."""

import os
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path

import pytest

pytest.importorskip("duckdb")

import pyarrow as pa
from pyarrow import parquet

from peerdisco import BadJob, BadQuery, call, from_items, per_process, query, read

INLINE = {"runner": "inline"}
AWKWARD = pa.table(
    {
        "n": pa.array([1, None, 3], pa.int8()),
        "large": pa.array([2**63 + 1, 0, None], pa.uint64()),
        "price": pa.array([Decimal("1.50"), None, None], pa.decimal128(9, 2)),
        "time": pa.array([1, 2, 3], pa.timestamp("ns", "UTC")),
        "ratio": pa.array([0.1, None, 0.5], pa.float32()),
        "empty": pa.nulls(3, pa.date32()),
        "pairs": pa.array([[(1, "a")], [], None], pa.map_(pa.int32(), pa.string())),
    }
)

pytestmark = pytest.mark.ci


@pytest.fixture(autouse=True)
def _in_tmp_path(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def invert(n):
    return 12 // n


@pytest.mark.parametrize("declared", [None, str])
@pytest.mark.parametrize("condition", ["true", "false"])
def test_the_other_columns_keep_their_values_and_types(declared, condition):
    rows = from_items(AWKWARD).filter(condition)
    before = rows.to_arrow(**INLINE)
    after = rows.with_columns(text=call(repr, "N", type=declared)).to_arrow(**INLINE)
    assert after.drop_columns("text") == before
    assert after["text"].to_pylist() == list(map(repr, before["n"].to_pylist()))


@pytest.mark.quick
def test_columns_are_defined_in_order_and_may_use_the_earlier_ones():
    rows = (
        from_items({"a": [1, 2], "value": ["x", "y"], "z": [0, 0]})
        .with_columns(
            b="a + 1",
            A=call(lambda text, times: text * times, "value", "b"),
        )
        .with_columns(c=call(len, "a", type=int))
        .with_columns(d="c * 10")
    )
    assert rows.take(2, **INLINE) == [
        {"A": "xx", "value": "x", "z": 0, "b": 2, "c": 2, "d": 20},
        {"A": "yyy", "value": "y", "z": 0, "b": 3, "c": 3, "d": 30},
    ]
    assert list(rows.take(1, **INLINE)[0]) == ["A", "value", "z", "b", "c", "d"]


def test_a_declared_type_makes_the_columns_known_and_unused_columns_are_not_read():
    parquet.write_table(AWKWARD, "a.parquet")
    rows = read("a.parquet").with_columns(half=call(lambda n: n and n / 2, "n", type="float"))
    assert rows.schema == read("a.parquet").schema.append(pa.field("half", pa.float32()))
    totals = query("select sum(half) as value from t", t=rows)
    assert "read a.parquet: n\n" in totals.explain(**INLINE)
    assert list(totals.collect(**INLINE)) == [2.0]


@pytest.mark.parametrize("tasks", [1, 5])
@pytest.mark.parametrize(
    "function",
    [
        lambda n: n if n < 30 else n + 0.5,
        lambda n: None if n < 39 else "last",
        lambda n: {"odd": n} if n % 2 else {"even": [n]},
        lambda n: datetime.fromtimestamp(n, UTC),
        lambda n: Decimal(n) / 8,
        lambda n, seen=[]: seen.clear() or seen.append(n) or seen,  # It reuses one object.
    ],
)
def test_results_get_the_same_types_as_in_map(function, tasks):
    rows = from_items({"n": range(40)}, tasks=tasks)
    expected = rows.map(lambda row: {**row, "y": function(row["n"])}).to_arrow(**INLINE)
    assert rows.with_columns(y=call(function, "n")).to_arrow(**INLINE) == expected


@pytest.mark.parametrize("options", [{}, {"parallel": True, "task_rows": 5}])
def test_a_failed_row_is_an_error_or_a_bad_record_with_its_line(options):
    Path("n.csv").write_text("n,other\n" + "".join(f"{n},x\n" for n in range(-7, 9)))
    rows = read("n.csv").with_columns(y=call(invert, "n", **options))
    with pytest.raises(ZeroDivisionError) as raised:
        rows.collect(**INLINE)
    assert "row = {'n': 0}" in raised.value.__notes__
    result = rows.collect(max_bad_records=1, **INLINE)
    assert [(row["n"], row["y"]) for row in result] == [(n, 12 // n) for n in range(-7, 9) if n]
    (bad,) = result.jobs[0].bad_records()
    assert (bad.file, bad.line) == ("n.csv", 9)


@pytest.mark.quick
def test_a_result_that_does_not_fit_its_type_is_a_bad_record():
    Path("n.csv").write_text("n\n" + "".join(f"{n}\n" for n in range(20)))
    rows = read("n.csv").with_columns(y=call(lambda n: "x" if n == 9 else n, "n", type=int))
    with pytest.raises(BadQuery, match="'y'"):
        rows.collect(**INLINE)
    result = rows.collect(max_bad_records=1, **INLINE)
    assert list(result) == [{"n": n, "y": n} for n in range(20) if n != 9]
    assert [bad.line for bad in result.jobs[0].bad_records()] == [11]


def test_a_csv_column_that_a_late_row_widens_is_passed_on_whole():
    Path("n.csv").write_text("n,x\n" + "1,1\n" * 30_000 + "2,0.5\n")
    rows = read("n.csv").with_columns(y=call(str, "n", type=str))
    assert rows.filter("y = '2'").take(1, **INLINE) == [{"n": 2, "x": 0.5, "y": "2"}]


def test_a_per_process_object_is_built_once_and_its_failure_blames_no_row():
    class Adder:
        def __init__(self, path):
            with open(path, "x"):
                pass

        def __call__(self, first, second):
            return first + second

    rows = from_items({"a": [1, 2], "b": [3, 4]}, tasks=1)
    adding = rows.select("a", "b").with_columns(
        c=call(per_process(Adder, os.path.abspath("built")), "a", "b")
    )
    assert list(adding.collect(**INLINE)["c"]) == [4, 6]
    failing = rows.with_columns(c=call(per_process(Adder, "/no/folder"), "a", "b"))
    with pytest.raises(FileNotFoundError):
        failing.collect(max_bad_records=5, **INLINE)


def test_an_ambiguous_date_is_refused_only_if_the_query_uses_it():
    Path("d.csv").write_text("n,day\n1,01/02/2026\n2,03/04/2026\n")
    added = read("d.csv").with_columns(y=call(str, "n", type=str))
    assert list(added.select(value="y").collect(**INLINE)) == ["1", "2"]
    for used in (added, read("d.csv").with_columns(y=call(str, "n")).sort("day").select("y")):
        with pytest.raises(BadQuery, match="'day' can be read in two ways"):
            used.collect(**INLINE)


def test_mistakes_get_hints():
    async def fetch(n):
        return n

    rows = from_items({"n": [1]})
    for definition in (abs, (abs, "n")):
        with pytest.raises(TypeError, match=r"with_columns\(y=peerdisco.call\("):
            rows.with_columns(y=definition)
    with pytest.raises(TypeError, match=r"with_columns\(y=peerdisco.call\("):
        rows.select(y=call(abs, "n"))
    with pytest.raises(BadQuery, match=r"no column 'm'. The columns are n"):
        rows.with_columns(y=call(abs, "m"))
    with pytest.raises(BadQuery, match="no column 'm'"):
        rows.map(dict).with_columns(y=call(abs, "m")).collect(**INLINE)
    for columns in ({"n": "n + 1", "y": call(abs, "n")}, {"n": call(abs, "n"), "y": "n"}):
        with pytest.raises(BadQuery, match="the old or the new values"):
            rows.with_columns(**columns)
    with pytest.raises(TypeError, match="one argument for each of the columns n, m"):
        call(invert, "n", "m")
    with pytest.raises(TypeError, match="for call limits, use map"):
        call(invert, "n", rate=5)
    with pytest.raises(BadJob, match="async"):
        rows.with_columns(y=call(fetch, "n"))
