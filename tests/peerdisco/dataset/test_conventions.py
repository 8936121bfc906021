"""Datasets follow the conventions of pandas, Polars and Arrow. Those libraries are the judges."""

import math
import random
import traceback
from decimal import Decimal

import pytest

pytest.importorskip("duckdb")

import duckdb
import numpy as np
import pyarrow as pa

import peerdisco
from peerdisco import BadQuery, from_items, read
from peerdisco.dataset import results

pytestmark = pytest.mark.ci

HERE = {"runner": "inline"}
ORDERS = [{"id": n, "coupon": "SPRING" if n > 15 else None} for n in range(20)]


@pytest.fixture(scope="module")
def rows():
    """A result that is read like a large one, which is not kept in memory."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("peerdisco.dataset.execution.finished.KEPT_BYTES_MAX", 0)
        return from_items(ORDERS, tasks=3).collect(single_task=False, **HERE)


@pytest.mark.quick
def test_other_libraries_read_a_result_as_an_arrow_stream(rows):
    assert pa.Table.from_pylist(ORDERS) == pa.table(rows)
    assert [(20, 4)] == duckdb.sql("select count(*), count(coupon) from rows").fetchall()
    assert pytest.importorskip("polars").DataFrame(rows).to_dicts() == ORDERS


@pytest.mark.quick
def test_a_stream_downloads_only_the_tables_that_are_read(rows, monkeypatch):
    seen = []
    monkeypatch.setattr(results, "conformed", lambda table, _: seen.append(table) or table)
    reader = pa.RecordBatchReader.from_stream(rows)
    assert not seen
    assert 0 < len(reader.read_next_batch()) < len(ORDERS)
    assert len(seen) == 1


@pytest.mark.quick
def test_a_result_is_indexed_like_a_list(rows):
    positions = [*range(-20, 20), 19, 3, 12, 0]
    assert [ORDERS[n] for n in positions] == [rows[n] for n in positions]
    for part in (slice(2, 9), slice(None, None, -3), slice(17, 2, -5), slice(5, 99, 4), slice(0)):
        assert ORDERS[part] == rows[part]
    assert (len(rows), rows["ID"]) == (20, list(range(20)))
    assert (ORDERS[::-1], ORDERS[:8]) == (list(reversed(rows)), list(rows.head(9).head(99).head(8)))
    with pytest.raises(IndexError, match="no row 20"):
        rows[20]


@pytest.mark.quick
def test_a_loop_over_positions_reads_the_result_once(rows, monkeypatch):
    seen = []
    fresh = rows.head(20)
    monkeypatch.setattr(results, "conformed", lambda table, _: seen.append(table) or table)
    assert [fresh[n] for n in range(len(fresh))] == ORDERS
    assert sum(map(len, seen)) == len(ORDERS)


def test_an_empty_result_has_columns_and_no_length(capsys):
    empty = from_items(ORDERS).filter("id < 0").collect(**HERE)
    empty.show()
    assert (len(empty), bool(empty)) == (0, False)
    assert capsys.readouterr().out == "id  coupon\n(no rows)\n"


def test_show_and_head_display_as_many_rows_as_asked(capsys):
    orders = from_items(ORDERS).map(dict)
    orders.show(2, **HERE)
    assert capsys.readouterr().out.splitlines()[-1] == "(the first 2 rows)"
    head = orders.head(12, **HERE)
    assert (len(head), len(repr(head).splitlines())) == (12, 14)
    assert head._repr_html_().count("<tr>") == 13
    assert orders.head(0, **HERE).schema.names == ["id", "coupon"]


def test_a_dataset_converts_to_frames():
    pytest.importorskip("pandas")
    pytest.importorskip("polars")
    orders = from_items(ORDERS)
    assert orders.to_arrow(**HERE).to_pylist() == orders.to_polars(**HERE).to_dicts() == ORDERS
    assert orders.to_pandas(**HERE)["id"].tolist() == list(range(20))


def test_from_items_takes_columns_lazy_frames_and_streams():
    pd = pytest.importorskip("pandas")
    pl = pytest.importorskip("polars")
    expected = [{"n": 1, "name": "a"}, {"n": 2, "name": None}]
    for table in (
        {"n": [1, 2], "name": ("a", None)},
        {"n": np.array([1, 2]), "name": pa.array(["a", None])},
        {"n": pd.Series([1, 2]), "name": pl.Series(["a", None])},
        {"n": pd.Index([1, 2]), "name": ["a", None]},
        {"n": range(1, 3), "name": pd.Series(["a", None])},
        pl.LazyFrame(expected),
        duckdb.sql("from (values (1, 'a'), (2, null)) t(n, name)"),
        from_items(expected).collect(**HERE),
    ):
        assert expected == from_items(table).take(5, **HERE)
    assert from_items({"n": []}).columns == ["n"]


@pytest.mark.quick
def test_documents_in_a_dictionary_of_columns_stay_intact():
    documents = [{"a": 1}, {"b": 2.5}]
    stored = from_items({"d": documents}, schema={"d": "json"}).head(**HERE)["d"]
    assert stored == documents


@pytest.mark.quick
def test_columns_that_do_not_line_up_are_refused():
    pd = pytest.importorskip("pandas")
    with pytest.raises(ValueError, match="'a' has 2 values and 'b' has 1"):
        from_items({"a": [1, 2], "b": [1]})
    with pytest.raises(ValueError, match="different indexes"):
        from_items({"a": pd.Series([1, 2]), "b": pd.Series([1, 2], index=[1, 0])})
    with pytest.raises(TypeError, match="dictionary of columns"):
        from_items({"a": 1, "b": "xy"})


def test_arguments_of_polars_have_their_usual_meaning():
    pl = pytest.importorskip("polars")
    left = pl.DataFrame({"k": [1, 1, 2, 3], "unit price": [5, 7, 6, 6]})
    right = pl.DataFrame({"id": [1, 2], "name": ["a", "b"]})
    for compute in (
        lambda table: table.sort("unit price", "k", descending=True),
        lambda table: table.sort(["k", "unit price"], descending=[False, True]),
        lambda table: table.join(right, left_on="k", right_on=["id"]).sort("unit price"),
    ):
        expected = compute(left)
        assert compute(from_items(left)).to_polars(**HERE)[expected.columns].equals(expected)
    counts = from_items(left).union(left).group_by("k").count().sort("k")
    assert counts.head(**HERE)["count"] == [4, 2, 2]
    assert counts.agg(total="sum(count)").take(1, **HERE) == [{"total": 8}]


@pytest.mark.quick
def test_descending_keeps_nulls_last_in_every_term():
    table = from_items({"a": [1, 2, None, 2], "b": [1, 2, 3, 4]})
    assert table.sort("a, b", descending=True).head(**HERE)["b"] == [4, 2, 1, 3]


@pytest.mark.quick
def test_a_missing_array_does_not_change_the_type_of_the_others():
    big = 2**60 + 1
    arrays = from_items([0, 1]).map(lambda n: {"a": None if n else np.full((1, 1), big)})
    (batch,) = arrays.collect(**HERE).batches(format="numpy")
    assert (batch["a"][0].tolist(), batch["a"][1]) == ([[big]], None)


@pytest.mark.quick
def test_a_summary_agrees_with_pandas():
    pytest.importorskip("pandas")
    chance = random.Random(1)
    table = pa.table(
        {
            "ties": [chance.choice([1, 1, 2, 7, None]) for _ in range(102)],
            "offset": [1e9 + chance.random() for _ in range(100)] + [math.nan, None],
            "price": [Decimal(chance.randrange(-999, 999)) / 100 for _ in range(102)],
            "single": [5] + [None] * 101,
            "name": ["a"] * 102,
        }
    )
    *numeric, name = from_items(table, tasks=3).summary(**HERE)
    expected = table.drop("name").to_pandas().astype(float).describe()
    keys = ["mean", "std", "25%", "50%", "75%"]
    for row in numeric:
        found = [math.nan if row[key] is None else row[key] for key in keys]
        wanted = expected[row["column"]][keys].tolist()
        assert found == pytest.approx(wanted, rel=1e-12, abs=1e-6, nan_ok=True)
    assert [None] * 5 + [102, "a"] == [name[key] for key in (*keys, "count", "min")]
    assert [None] * 5 == [row["mean"] for row in from_items(table[:0]).summary(**HERE)]


@pytest.mark.parametrize(
    "shapes", [[(2, 3, 2)] * 4, [(2, 3), (1, 3), None, (2, 3)], [(2, 2), (2, 0), (0, 2)], [(), ()]]
)
def test_map_returns_arrays_of_any_shape_with_one_type_for_any_number_of_tasks(shapes):
    def draw(number):
        shape = shapes[number]
        pixels = None if shape is None else np.arange(math.prod(shape), dtype="u1").reshape(shape)
        return {"image": pixels}

    images = [draw(number)["image"] for number in range(len(shapes))]
    whole, divided = (
        from_items(range(len(shapes)), tasks=tasks).map(draw).collect(single_task=False, **HERE)
        for tasks in (1, 4)
    )
    assert whole.schema == divided.schema
    assert whole["image"] == divided["image"] == [a if a is None else a.tolist() for a in images]


@pytest.mark.quick
def test_arrays_from_map_arrive_stacked_in_a_batch(tmp_path):
    (path := tmp_path / "shades.jsonl").write_text('{"shade": 1}\n{"shade": 2}\n')
    images = read(path).map(lambda row: {"image": np.full((4, 5, 3), row["shade"], "u1")})
    (batch,) = images.collect(**HERE).batches(format="numpy")
    assert (batch["image"].shape, batch["image"].dtype) == ((2, 4, 5, 3), np.uint8)


@pytest.mark.quick
def test_a_mistake_has_no_internal_frames_unless_it_passes_through_a_function():
    orders = from_items(ORDERS)
    for mistake in (lambda: orders.filter("idd > 1"), lambda: orders.dtypes, lambda: orders["id"]):
        with pytest.raises((BadQuery, AttributeError, TypeError)) as caught:
            mistake()
        assert {frame.filename for frame in traceback.extract_tb(caught.tb)} == {__file__}

    def inner(_):
        return from_items(ORDERS).filter("idd > 1")

    with pytest.raises(BadQuery) as caught:
        from_items([1]).map(inner).collect(**HERE)
    assert "inner" in [frame.name for frame in traceback.extract_tb(caught.tb)]


@pytest.mark.quick
def test_representations_run_no_job_and_keep_names_as_text(monkeypatch):
    monkeypatch.delattr("peerdisco.dataset.execution.running.Run.result")
    known = from_items([{"<b>": 1}])
    assert "<th>&lt;b&gt;</th></tr><tr><td>int64" in known._repr_html_()
    assert "not computed yet" in known.map(dict)._repr_html_()
    assert repr(known.group_by("<b>")).startswith("<Groups by <b>")


@pytest.mark.parametrize(
    ("name", "hint"), [("read_csv", "use read"), ("from_pandas", "from_items")]
)
def test_function_names_from_other_libraries_get_a_hint(name, hint):
    with pytest.raises(AttributeError, match=hint):
        getattr(peerdisco, name)


def test_a_numpy_batch_keeps_the_time_zone_of_a_column():
    table = pa.table({"at": pa.array([0, None], pa.timestamp("us", "Asia/Tokyo"))})
    copied = from_items(table).map_batches(lambda batch: batch, format="numpy")
    assert copied.collect(**HERE).to_arrow() == table
