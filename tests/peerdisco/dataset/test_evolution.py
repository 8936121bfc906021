"""Appends convert values without loss, and schemas evolve without rewriting old files."""

import datetime as dt
import math
import warnings
from decimal import Decimal

import pytest

pytest.importorskip("duckdb")

import duckdb
import pyarrow as pa

from peerdisco import BadQuery, from_items, read

DAY = dt.date(2026, 3, 5)
NOON = dt.datetime.fromisoformat("2026-03-05 12:00")
PRICE = pa.array([Decimal("1.25")], pa.decimal128(9, 2))


def append(folder, rows, **options):
    rows = from_items(rows, tasks=1) if isinstance(rows, list | pa.Table) else rows
    rows.write(folder.as_uri(), mode="append", runner="inline", **options)


def append_values(folder, *columns, **options):
    """Append each column by itself, as the column `x` of one row."""
    for column in columns:
        append(folder, pa.table({"id": [len(parts(folder))], "x": column}), **options)


def stored(folder):
    return read(folder).collect(runner="inline").to_arrow().sort_by("id")


def parts(folder):
    return {path: path.read_bytes() for path in folder.rglob("*.parquet")}


@pytest.mark.ci(
    "first10-second10-expected10", "first14-second14-expected14", "first15-second15-expected15"
)
@pytest.mark.parametrize(
    ("first", "second", "expected"),
    [
        ([1], [4.0], 4),
        ([1], ["7"], 7),
        ([1], pa.array([None], pa.string()), None),
        (pa.array([1], pa.int32()), pa.array([2], pa.int16()), 2),
        (pa.array([1], pa.int8()), [100], 100),
        ([0.5], [Decimal("0.0")], 0.0),
        ([0.5], ["4.0"], 4.0),
        (pa.array([0.5], pa.float32()), [math.inf], math.inf),
        (PRICE, [19.99], Decimal("19.99")),
        ([DAY], ["2026-03-05"], DAY),
        ([NOON], ["2026-03-05T12:00:00"], NOON),
        ([NOON], [DAY], NOON.replace(hour=0)),
        (["01234"], [10115], "10115"),
        ([True], [0], False),
        ([[1]], [[2.0, None]], [2, None]),
        ([{"a": 1, "b": "x"}], [{"b": "y", "a": 2.0}], {"a": 2, "b": "y"}),
    ],
)
def test_a_value_that_converts_without_loss_is_accepted(tmp_path, first, second, expected):
    append_values(tmp_path, first, second)
    column = stored(tmp_path)["x"]
    assert (pa.array(first).type, expected) == (column.type, column[1].as_py())


@pytest.mark.quick("first0-second0", "first7-second7", "first15-second15", "first17-second17")
@pytest.mark.parametrize(
    ("first", "second"),
    [
        ([1], ["007"]),
        ([1], [" 7"]),
        ([1], [2.5]),
        ([1], [math.nan]),
        (pa.array([1], pa.int8()), [300]),
        ([0.5], [2**53 + 1]),
        ([0.5], ["1.10"]),
        ([0.5], [Decimal("0.1234567890123456789012")]),
        (pa.array([0.5], pa.float32()), [0.1]),
        (PRICE, [1.005]),
        ([DAY], [NOON]),
        ([DAY], pa.array([5], pa.int32())),
        ([NOON], ["2026-03-05T12:00:00+01:00"]),
        ([True], [2]),
        ([[1]], [["007"]]),
        ([{"a": 1}], [{"a": 1, "b": 2}]),
        ([[{"a": 1}]], [[{"a": 1, "b": 2}]]),
        ([{"a": 1}], ['{"a": 1, "b": 2}']),
    ],
)
def test_a_value_that_would_change_is_refused(tmp_path, first, second):
    append_values(tmp_path, first)
    before = parts(tmp_path)
    with pytest.raises(BadQuery, match=r"'x.*evolve_schema=True"):
        append_values(tmp_path, second)
    assert before == parts(tmp_path)


@pytest.mark.parametrize("is_inferred", [False, True])
def test_missing_columns_are_appended_as_null_with_a_warning(tmp_path, is_inferred):
    append(tmp_path, [{"id": 1, "x": "a", "home": {"city": "Oslo", "zip": 1}}])
    rows = from_items([{"id": 2, "home": {"zip": 2}}])
    with pytest.warns(UserWarning, match=r"the rows lack 'x', 'home\.city'"):
        append(tmp_path, rows.map(dict) if is_inferred else rows)
    assert {"id": 2, "x": None, "home": {"city": None, "zip": 2}} == stored(tmp_path).to_pylist()[1]


@pytest.mark.parametrize(
    ("first", "second"),
    [
        ([None], [DAY]),
        ([[]], [["a"]]),
        ([{"a": None}], [{"a": 1}]),
        (pa.array([None], pa.string()), [4]),
        (pa.array([None], pa.string()), [[4]]),
        (pa.array([None], pa.float64()), ["late"]),
    ],
)
def test_a_column_of_nulls_takes_the_type_of_its_first_values(tmp_path, first, second):
    append_values(tmp_path, first, first, second, first, second)
    column = stored(tmp_path)["x"]
    assert pa.array(second).type == column.type
    assert second * 2 == column.take([2, 4]).to_pylist()


@pytest.mark.quick
def test_an_empty_csv_column_takes_its_type_later_and_can_be_filtered(tmp_path):
    for number, rating in enumerate(["", "10", "", "9"]):
        (tmp_path / "day.csv").write_text(f"id,rating\n{number},{rating}\n")
        append(tmp_path / "t", read(tmp_path / "day.csv"))
    best = read(tmp_path / "t").filter("rating > 9").collect(runner="inline")
    assert [{"id": 1, "rating": 10}] == list(best)


@pytest.mark.ci
def test_the_declared_types_of_a_table_without_rows_stay(tmp_path):
    append(tmp_path, from_items([], schema={"id": int, "x": str}))
    append(tmp_path, [{"id": 1, "x": 10115}])
    assert ["10115"] == stored(tmp_path)["x"].to_pylist()


@pytest.mark.parametrize("is_inferred", [False, True])
def test_a_schema_evolves_and_old_files_stay(tmp_path, is_inferred):
    append(tmp_path, [{"id": 1, "day": DAY, "x": 0, "home": {"zip": 1}}], partition_by="day")
    before = parts(tmp_path)
    new = {"id": 2, "day": DAY, "x": 2.5, "home": {"zip": 2, "city": "Oslo"}, "note": "a"}
    rows = from_items([new])
    append(
        tmp_path, rows.map(dict) if is_inferred else rows, partition_by="day", evolve_schema=True
    )
    append(tmp_path, [new | {"id": 3}], partition_by="day")
    old = {"id": 1, "day": DAY, "x": 0.0, "home": {"zip": 1, "city": None}, "note": None}
    expected = [old, new, new | {"id": 3}]
    assert expected == stored(tmp_path).to_pylist()
    assert before.items() < parts(tmp_path).items()
    query = f"FROM read_parquet('{tmp_path}/**/*.parquet', union_by_name = true) ORDER BY id"
    assert expected == duckdb.sql(query).to_arrow_table().to_pylist()


@pytest.mark.quick("first0-second0", "first4-second4")
@pytest.mark.parametrize(
    ("first", "second"),
    [
        ([2**53 + 1], [0.5]),
        ([[{"a": -(2**60) - 1}]], [[{"a": 0.5}]]),
        (pa.array([2**64 - 1], pa.uint64()), [-1]),
        ([NOON.replace(year=9999)], pa.array([1], pa.timestamp("ns"))),
        (pa.array([10**37], pa.decimal128(38, 0)), [Decimal("0.5")]),
        ([True], [2]),
    ],
)
def test_a_type_is_not_widened_if_stored_values_would_change(tmp_path, first, second):
    append_values(tmp_path, first)
    with pytest.raises(BadQuery, match="rewrite the table with another type"):
        append_values(tmp_path, second, evolve_schema=True)
    assert pa.array(first).to_pylist() == stored(tmp_path)["x"].to_pylist()


@pytest.mark.filterwarnings("ignore:the rows lack")
def test_take_does_not_mistake_its_first_files_for_a_change_of_columns(tmp_path):
    append(tmp_path, [{"id": 1}])
    append(tmp_path, [{"id": 2, "coupon": "SPRING"}], evolve_schema=True)
    append(tmp_path, [{"id": 3, "shop": "north"}], evolve_schema=True)
    with warnings.catch_warnings(action="error"):
        rows = read(tmp_path).take(5, runner="inline")
    assert [["id", "coupon", "shop"]] * 3 == [list(row) for row in rows]
