"""Each rule of `docs/reference/datasets.md`, with the tasks in this process."""

import json
import math
from dataclasses import dataclass
from datetime import date, datetime, timedelta
from decimal import Decimal
from fractions import Fraction
from zoneinfo import ZoneInfo

import pytest

pytest.importorskip("duckdb")

import duckdb
import numpy as np
import pyarrow as pa
from pyarrow import parquet

from peerdisco import (
    BadInput,
    BadJob,
    BadQuery,
    from_items,
    increment_counter,
    per_process,
    query,
    read,
    sql,
)
from peerdisco.dataflow.columns import parquet as reading

HERE = {"runner": "inline"}


def rows(dataset, **options):
    return list(dataset.collect(**HERE, **options))


def unordered(dataset, **options):
    return sorted(dataset.collect(**HERE, **options).rows(), key=repr)


def table(**columns):
    return from_items(pa.table(columns), tasks=2)


@pytest.fixture
def jsonl(tmp_path):
    def write(*files, **options):
        for number, values in enumerate(files):
            lines = (f"{json.dumps(one)}\n" for one in values)
            (tmp_path / f"{number:02}.jsonl").write_text("".join(lines))
        return read(f"{tmp_path}/*.jsonl", **options)

    return write


def test_rows_keep_their_order_through_stages_without_a_shuffle():
    numbers = from_items(range(9000), tasks=3).map(lambda n: 9000 - n).filter("value % 7 > 0")
    made = numbers.map(str, cpus=2).map_batches(lambda batch: batch, rows=1000)
    assert [str(n) for n in range(9000, 0, -1) if n % 7] == rows(made)


def test_a_sort_is_total_and_later_steps_keep_it():
    values = [n * 7919 % 500 for n in range(500)]
    ordered = from_items([*values, None], tasks=2).sort("value % 2", "value desc").map(repr)
    expected = [*sorted(values, key=lambda n: (n % 2, -n)), None]
    assert list(map(repr, expected)) == rows(ordered, partitions=3)


@pytest.mark.parametrize("broadcast", [True, False])
def test_nulls_are_a_group_that_joins_nothing_and_nan_is_one_that_joins(broadcast):
    keys = table(k=[None, math.nan, 1.0, None, -math.nan, 0.0, -0.0])
    counts = keys.group_by("k").agg(n="count(*)")
    assert "[(0.0, 2), (1.0, 1), (None, 2), (nan, 2)]" == repr(unordered(counts, partitions=5))
    joined = counts.join(table(k=[None, math.nan]), "k", broadcast=broadcast)
    assert "[(nan, 2)]" == repr(unordered(joined, partitions=5))
    assert [(1.0, 1)] == unordered(counts.join(table(k=[1]), "k", broadcast=broadcast))


@pytest.mark.ci
def test_invalid_joins_are_refused_when_join_is_called():
    with pytest.raises(BadQuery, match="k is int64 and k is string, so they never match"):
        table(k=[7]).join(table(k=["7"]), "k")
    with pytest.raises(BadQuery, match="both sides have the column 'X'"):
        table(k=[7], x=[1]).join(table(k=[7], X=[2]), "k")
    with pytest.raises(BadQuery, match="a full join cannot broadcast"):
        table(k=[7]).join(table(k=[7]), "k", "full", broadcast=True)


def test_a_join_on_text_keys_can_follow_a_shuffled_join_on_numeric_keys():
    names = table(k=[2, 3], name=["b", "c"])
    first = table(k=[1, 2]).join(names, "k", broadcast=False)
    both = first.join(names.select("name", x="k + 7"), "name", broadcast=False)
    assert [(2, "b", 9)] == unordered(both)


@pytest.mark.ci
def test_an_empty_dataset_keeps_its_columns(jsonl):
    nothing = table(k=[1], x=["a"]).filter("k > 1")
    assert pa.schema({"k": "int64", "x": "string"}) == nothing.collect(**HERE).to_arrow().schema
    assert [(5, None)] == unordered(table(k=[5]).join(nothing, "k", "left", broadcast=False))
    assert [(0, None)] == unordered(jsonl([]).group_by().agg(n="count(*)", most="max(x)"))
    with pytest.raises(BadQuery, match="its columns are unknown: pass schema="):
        rows(table(k=[5]).join(jsonl([]), "k", "left"))
    declared = jsonl([], schema={"k": int, "x": str})
    assert [(5, None)] == unordered(table(k=[5]).join(declared, "k", "left"))


def test_types_are_inferred_from_all_rows_before_sql_runs(jsonl):
    drifting = jsonl([{"x": 3}] * 2, [{"x": None, "late": "a"}, {"x": 0.5}])
    assert [("3.0", None), ("3.0", None), (None, "A"), ("0.5", None)] == list(
        drifting.select(x="x::varchar", late="upper(late)").collect(**HERE).rows()
    )
    assert [("a", None), (None, 6.5)] == unordered(drifting.group_by("late").agg(x="sum(x)"))


def test_a_column_that_no_row_has_is_an_error_and_not_nulls(jsonl):
    found = jsonl([{"city": "Oslo"}])
    for misspelt in (found.filter("ciy = 'Oslo'"), found.group_by("ciy").agg(n="count(*)")):
        with pytest.raises(BadQuery, match="no column 'ciy'"):
            rows(misspelt)


@pytest.mark.ci
def test_dictionaries_are_not_compared_while_the_order_of_their_keys_is_unknown(jsonl):
    found = jsonl([{"x": {"a": 1, "b": 2}}], [{"x": {"b": 1, "a": 2}}])
    with pytest.raises(BadQuery, match="order their keys in schema="):
        rows(found.group_by().agg(x="max(x)"))


def test_types_that_cannot_widen_are_named():
    with pytest.raises(BadQuery, match="'x' is int64 in some rows and string in others"):
        rows(from_items([{"x": 1}, {"x": "1"}]))
    with pytest.raises(BadQuery, match="'x' is double, and a value of the type int64 does not"):
        rows(from_items([{"x": 2**53 + 1}, {"x": 0.5}]))


@pytest.mark.parametrize(
    ("kind", "good", "bad"),
    [
        (bool, 1, {"x": 5}),
        ("decimal(9, 2)", 1.25, {"x": 1.239}),
        (int, 2.0, {"x": 2.5}),
        (date, date(2026, 1, 1), {"x": datetime.fromisoformat("2026-01-01 12:00")}),
        (int, 1, {"X": 1}),
    ],
)
def test_a_declared_type_changes_no_value(kind, good, bad):
    given = from_items([{"x": good}, bad], schema={"x": kind}, tasks=1)
    assert [{"x": good}] == rows(given, max_bad_records=1)


@pytest.mark.ci
def test_parquet_files_and_unions_are_matched_by_name(tmp_path):
    parquet.write_table(pa.table({"a": [1], "b": ["x"]}), tmp_path / "1.parquet")
    parquet.write_table(pa.table({"c": [True], "a": [0.5]}), tmp_path / "2.parquet")
    files = read(tmp_path)
    assert "<Dataset: a double, b string, c bool>" == repr(files)
    expected = [(0.5, None, True), (1.0, "x", None), (None, "y", None)]
    assert expected == unordered(files.union(table(b=["y"])))


@pytest.mark.quick
def test_types_come_through_sql_as_they_went_in():
    moment = datetime(2026, 7, 1, tzinfo=ZoneInfo("Europe/Oslo"))
    given = pa.table({"t": [moment], "d": [timedelta(2, 1)], "m": [Decimal("1.5")], "n": [3]})
    both = from_items(given).union(from_items(given))
    assert given == both.distinct().collect(**HERE).to_arrow()
    made = both.group_by("m").agg(t="max(t)", d="max(d)", n="sum(n)").collect(**HERE)
    assert given.set_column(3, "n", [[6]]) == made.to_arrow(given.column_names)


@pytest.mark.quick
def test_nothing_runs_before_an_action():
    lazy = from_items([0]).map(lambda n: 1 / n).filter("value > 0").sort("value")
    assert "until it has run" in repr(lazy)
    assert "filter value > 0" in lazy.join(lazy, "value").explain()
    for ask in (len, bool, list):
        with pytest.raises(TypeError, match="has not been computed"):
            ask(lazy)


@pytest.mark.quick
@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("x +", "syntax error"),
        ("y + 1", "no column 'y'"),
        ("z", "no column 'z'"),
        ('x = "ada"', "needs 'single quotes'"),
        ("(x > 1) & (x < 3)", "write AND, OR and NOT"),
        ("lower(x)", "No function matches"),
        ("sum(rank() over ()) over ()", "or another window"),
        ("unnest([x]) + rank() over ()", "unnest in a separate step"),
        ("x in (select 1)", "subquery would see only"),
        ("sum(x)", "belongs in group_by"),
        ("geometric_mean(x)", "belongs in group_by"),
        ("pg_postmaster_start_time()", "use now"),
        ("columns(*)", "name each column"),
        ("x from elsewhere", "not one expression"),
        ("x; select 1", "not a SQL expression"),
        ("x + $n", r"needs a value for \$n"),
    ],
)
def test_sql_is_checked_at_the_call(text, problem):
    with pytest.raises(BadQuery, match=problem):
        table(x=[1]).select(z=text)


def test_parameter_values_and_column_names_cannot_inject_sql():
    text, name = "x' or 1=1 -- $n \\", 'a "b", {c}; select'
    given = table(**{name: [text, "other"], "self": [1, 2], "t": [text, ""]})
    chosen = given.filter(sql("t = $t and self in $some", t=text, some={1, 2}))
    made = chosen.distinct(name, keep=sql("self * $n", n=-1)).group_by(name)
    made = made.agg(self=sql("sum(self -$n)", n=-2), day=sql("$d", d=date(2026, 1, 2)))
    ordered = made.sort(sql("self + $n", n=0.1))
    assert [{name: text, "self": 3, "day": date(2026, 1, 2)}] == ordered.take(2, **HERE)
    assert text not in ordered.explain()


@pytest.mark.ci
def test_pandas_idioms_that_would_give_different_rows_are_refused(tmp_path):
    pytest.importorskip("pandas")
    ordered = table(k=[1], t=[2]).sort("t").filter("t > 0")
    with pytest.raises(BadQuery, match="pass the order as keep="):
        ordered.distinct("k")
    with pytest.raises(BadQuery, match="agg would not see the order"):
        ordered.group_by("k").agg(t="first(t)")
    with pytest.raises(BadQuery, match="a Series may be a row or a column"):
        rows(table(k=[1]).group_by("k").map_groups(lambda frame: frame.max(), format="pandas"))
    with pytest.raises(BadJob, match="unknown format 'xls'"):
        ordered.write(tmp_path / "t.xls")


def test_steps_are_not_reordered():
    given = table(k=[1, 2], text=["1", "one"]).join(table(k=[1]), "k", "semi")
    assert [(1, "1")] == unordered(given.filter("text::int = 1"))


@pytest.mark.parametrize("broadcast", [True, False])
def test_a_function_is_called_once_for_a_row_in_each_action_until_it_is_persisted(broadcast):
    calls = []
    made = from_items(range(4), tasks=2).map(lambda n: calls.append(n) or {"n": n})
    twice = made.filter("n > 0").join(made.select(n="n + 2"), "n", broadcast=broadcast)
    assert [(2,), (3,)] == unordered(twice)
    assert [0, 1, 2, 3] == calls
    stored = made.persist(**HERE)
    assert (4, [{"n": 0}]) == (stored.count(**HERE), stored.take(1, **HERE))
    assert [0, 1, 2, 3] * 2 == calls


def test_functions_can_exchange_any_object_but_results_need_arrow_types():
    thirds = from_items([1, 2]).map(lambda n: Fraction(n, 3))
    assert ["1/3", "2/3"] == rows(thirds.map(str, memory="1G"))
    assert 2 == thirds.count(**HERE)
    with pytest.raises(BadQuery, match="'value' has Fraction"):
        rows(thirds)


@pytest.mark.quick
def test_a_row_is_as_it_was_when_it_was_yielded():
    @dataclass
    class Seen:
        items: list

    def growing(count):
        row = Seen([])
        for number in range(count):
            row.items.append(number)
            yield row

    assert [([0, 1, 2],), ([0, 1],), ([0],)] == unordered(from_items([3]).flat_map(growing))


@pytest.mark.ci
def test_functions_cannot_end_or_split_their_input_by_mistake():
    with pytest.raises(RuntimeError, match="StopIteration"):
        rows(from_items([1]).map(lambda _: next(iter(()))))
    with pytest.raises(BadQuery, match="flat_map needs a list or a generator of rows; got 'AB'"):
        rows(from_items(["ab"]).flat_map(str.upper))
    with pytest.raises(BadQuery, match="schema= has no column 'b'"):
        rows(from_items([1]).map(lambda n: {"b": n}, schema={"a": int}))


@pytest.mark.ci
@pytest.mark.parametrize("form", ["arrow", "pandas", "polars", "numpy", "rows"])
def test_batches_come_back_unchanged_in_every_format(form):
    pytest.importorskip(form if form.startswith("p") else "numpy")
    given = [{"n": 2**60 + 1, "t": "a"}, {"n": None, "t": None}, {"n": 1, "t": None}]
    made = from_items(given, tasks=1).map_batches(lambda batch: batch, rows=2, format=form)
    assert given == rows(made)


@pytest.mark.quick
def test_a_model_is_built_once_and_its_matrices_are_vectors():
    built = []

    class Model:
        def __init__(self):
            built.append(True)
            self.buffer = np.zeros((2, 2), "f4")

        def __call__(self, batch):
            self.buffer[:] = batch["value"][:, None]
            return {"vector": self.buffer}

    made = from_items(range(8), tasks=2).map_batches(per_process(Model), rows=2, format="numpy")
    assert [{"vector": [n, n]} for n in range(8)] == rows(made)
    assert [True] == built


def test_a_function_gets_each_group_whole():
    numbers = table(n=range(150_000)).with_columns(k="nullif(n % 2, 0)")
    sizes = numbers.group_by("k").map_groups(lambda t: [{"k": t["k"][0].as_py(), "n": len(t)}])
    assert [(1, 75_000), (None, 75_000)] == unordered(sizes)


def test_take_reads_one_file_then_eight(jsonl):
    seen = []
    files = jsonl(*([n] for n in range(10))).map(lambda n: seen.append(n) or n)
    assert [0, 1, 2] == files.take(3, **HERE)
    assert [0, *range(8)] == seen


@pytest.mark.ci
def test_take_keeps_the_columns_of_folders(tmp_path):
    parquet.write_to_dataset(pa.table({"x": [1, 2], "year": [2025, 2026]}), tmp_path, ["year"])
    assert [{"x": 1, "year": 2025}] == read(tmp_path).take(1, **HERE)


@pytest.mark.parametrize(
    ("action", "expected", "count"),
    [
        (lambda d: d.sort("n desc").select(value="n").take(2, **HERE), [999, 998], 4),
        (lambda d: unordered(d.group_by("k").agg(m="avg(n)")), [(1, 0.0), (None, 500.0)], 3),
        (lambda d: unordered(d.distinct("k", keep="n desc")), [(1, 0), (None, 999)], 3),
        (lambda d: unordered(d.join(table(k=[1]), "k", broadcast=False)), [(1, 0)], 2),
        (lambda d: unordered(d.join(table(k=[1]), "k")), [(1, 0)], 0),
    ],
    ids=["best", "aggregate", "distinct", "null keys", "broadcast"],
)
def test_partial_steps_before_a_shuffle_reduce_the_shuffled_rows(moved, action, expected, count):
    assert expected == action(table(k=[1] + [None] * 999, n=range(1000)))
    assert count == sum(moved)


@pytest.mark.quick
def test_a_key_that_overflows_its_task_is_named():
    def overflow(group):
        raise MemoryError

    with pytest.raises(MemoryError, match=r"About [\d,]+ rows of this task have user = 'bot'"):
        rows(table(user=["bot"] * 5000).group_by("user").map_groups(overflow))


@pytest.mark.quick
def test_a_shuffle_is_skipped_only_while_the_keys_are_unchanged():
    given = table(a=[1], b=[2])
    by_a = given.distinct("a")
    before = [by_a, by_a.with_columns(a="b"), by_a.map(dict), given.distinct("a", "b")]
    before.append(by_a.join(table(a=[1]), "a", "left"))
    plans = (one.group_by("a").agg(n="count(*)").explain() for one in before)
    assert [1, 2, 2, 2, 3] == [plan.count("shuffle by") for plan in plans]


@pytest.mark.parametrize(
    ("condition", "expected", "groups"),
    [
        ("n >= 4", [4, 5], [2]),
        ("3 > n and n between 2 and 9", [2], [1]),
        ("n < 2.5", [0, 1, 2], [0, 1, 2]),
        ("day <= date '2026-01-03' - interval 1 day", [0, 1], [0]),
        ("day = '2026-01-03'", [2], [1]),
        ("n = 0 or n = 5", [0, 5], [0, 1, 2]),
        ("x > 100", [1], [0, 1, 2]),
        ("n = 9", [], []),
    ],
)
def test_only_needed_columns_and_row_groups_are_read(
    tmp_path, monkeypatch, condition, expected, groups
):
    days = [date(2026, 1, 1 + n) for n in range(6)]
    columns = {"n": range(6), "day": days, "x": [0, math.nan, 2, 3, 4, 5], "unused": range(6)}
    parquet.write_table(pa.table(columns), tmp_path / "t.parquet", row_group_size=2)
    chosen = read(tmp_path / "t.parquet").filter(condition).select(value="n")
    asked, batches = [], reading._batches
    monkeypatch.setattr(reading, "_batches", lambda *a: asked.append(a[1:3]) or batches(*a))
    assert expected == rows(chosen)
    assert [(groups, False)] == [(list(some), "unused" in names) for some, names in asked]


@pytest.mark.ci
def test_bad_rows_are_set_aside_with_their_places(tmp_path):
    def inverse(row):
        yield "begun"
        yield str(1 / row["n"])

    (tmp_path / "t.jsonl").write_text('{"n": 1}\n{"n":\n\n{"n": 0}\n')
    parquet.write_table(pa.table({"n": [1, 0]}), tmp_path / "t.parquet")
    lines, stored = read(tmp_path / "t.jsonl"), read(tmp_path / "t.parquet")
    cases = {lines: [(2, 0), (4, 0)], stored: [(0, 2)], stored.filter("n <> 7"): [(0, 0)]}
    for source, places in cases.items():
        found = source.flat_map(inverse).collect(**HERE, max_bad_records=2)
        assert ["begun", "1.0"] == list(found)
        assert places == [(one.line, one.row) for one in found.jobs[-1].bad_records()]


@pytest.mark.ci
def test_a_failed_batch_loses_only_its_bad_rows():
    def divide(numbers):
        increment_counter("seen", len(numbers))
        return [20 // n for n in numbers]

    made = from_items([1, 2, 0, 4, 5], tasks=1).map_batches(divide, format="rows")
    found = made.collect(**HERE, max_bad_records=1)
    assert ([20, 10, 5, 4], {"seen": 5}) == (list(found), found.jobs[-1].counters())


@pytest.mark.ci
@pytest.mark.parametrize(("bad", "sent_max", "calls_max"), [(300, 750, 330), (60, 550, 100)])
def test_batches_are_not_halved_while_most_rows_fail(bad, sent_max, calls_max, tmp_path):
    log = tmp_path / "sizes"

    def embed(numbers):
        with log.open("a") as file:
            print(len(numbers), file=file)
        return [1 // (n >= bad) * n for n in numbers]

    made = from_items(range(301), tasks=1).map_batches(embed, rows=50, format="rows")
    assert list(range(bad, 301)) == rows(made, max_bad_records=300)
    sizes = list(map(int, log.read_text().split()))
    assert sum(sizes) <= sent_max
    assert len(sizes) <= calls_max


@pytest.mark.quick
@pytest.mark.parametrize("method", ["map", "map_batches"])
def test_a_function_that_needs_several_rows_recovers_from_a_run_of_bad_rows(method):
    def check(numbers):
        if min(numbers) < 10 or len(numbers) == 1:
            raise ValueError
        return numbers

    options = {"batch_size": 20} if method == "map" else {"rows": 20, "format": "rows"}
    checked = getattr(from_items(range(100), tasks=1), method)(check, **options)
    assert set(rows(checked, max_bad_records=20)) >= set(range(20, 100))


def test_a_group_stays_whole_after_many_groups_have_failed():
    def count(group):
        return [{"rows": 2 // (len(group) - 1)}]

    groups = from_items([{"k": k} for k in (*range(40), *range(36, 40))], tasks=1).group_by("k")
    counts = groups.map_groups(count, format="rows")
    assert [{"rows": 2}] * 4 == rows(counts, max_bad_records=36)


@pytest.mark.ci
@pytest.mark.parametrize("version", ["V1", "V2", "NONE"])
def test_a_geometry_column_is_read_as_bytes_with_a_warning(version, tmp_path):
    path = tmp_path / "places.parquet"
    select = "select 'POINT(1 2)'::geometry as shape, 'x'::blob as photo"
    with duckdb.connect() as database:
        database.execute(f"copy ({select}) to '{path}' (geoparquet_version '{version}')")
    expected = parquet.read_table(path).to_pylist()
    with pytest.warns(UserWarning, match="loses the geometry type of 'shape':"):
        assert expected == rows(read(path))
    with pytest.warns(UserWarning, match="loses the geometry type of 'shape':"):
        query(f"from '{path}'")
    assert expected == rows(read(path, schema={"shape": bytes}))


@pytest.mark.quick
def test_text_and_files_formats_read_lines_and_whole_files(tmp_path):
    (path := tmp_path / "notes").write_bytes(b"one\r\n\r\ntwo")
    assert ["one", "", "two"] == rows(read(path, "text"))
    assert [{"name": str(path), "content": path.read_bytes()}] == rows(read(path, "files"))
    with pytest.raises(BadInput, match="do not tell one format"):
        read(path)


@pytest.mark.ci
def test_a_result_shows_its_first_rows():
    shown = table(name=["<b>"] * 11).collect(**HERE)
    assert "<Records: the first 10 rows>\nname\n<b>\n" in repr(shown)
    assert 10 == shown._repr_html_().count("<td>&lt;b&gt;</td>")


@pytest.mark.ci
def test_the_longest_chain_runs_and_a_longer_one_is_refused():
    chain = table(n=[0])
    for _ in range(99):
        chain = chain.with_columns(n="n + 1")
    assert [{"n": 99}] == rows(chain, cache=True)
    with pytest.raises(BadQuery, match="can have at most 100 steps"):
        chain.filter("true")
