"""Types and names with which datasets once gave wrong rows, or none."""

from datetime import timedelta
from uuid import UUID

import pytest

pytest.importorskip("duckdb")

import pyarrow as pa
from pyarrow import parquet

from peerdisco import BadQuery, from_items, read, sql

pytestmark = pytest.mark.ci

UNGUESSED = [
    pa.array([[("a", 1)]], pa.map_(pa.string(), pa.int64())),
    pa.array([2**64 - 1], pa.uint64()),
]


def rows(dataset):
    return list(dataset.collect(runner="inline", partitions=3))


def table(**columns):
    return from_items(pa.table(columns), tasks=2)


def test_uuids_returned_by_a_function_join_with_uuid_strings():
    made = table(value=range(20)).map(lambda n: UUID(int=n))
    texts = table(value=[str(UUID(int=n)) for n in range(20)])
    assert 20 == len(rows(made.join(texts, "value", broadcast=False)))


def test_keys_may_have_the_names_of_partial_aggregates():
    keys = {"part 0": 1, "count 0": 2, "aggregate 0": 3}
    means = from_items([keys | {"x": 5}]).group_by(*keys).agg(mean="avg(x)")
    assert [keys | {"mean": 5}] == rows(means)


def test_a_duration_keeps_its_days_in_a_shuffle():
    made = table(n=[1]).select(d="timestamp '2026-01-03 01:00:00' - timestamp '2026-01-01'")
    for given in (made, made.distinct(), table(d=[timedelta(hours=49)])):
        assert [[2, 1]] == rows(given.select(value="[day(d), hour(d)]"))


def test_intervals_are_sorted_by_their_length():
    ordered = table(value=[30, 24]).sort("if(value = 24, interval 1 day, interval 30 hour)")
    assert [24, 30] == rows(ordered)


def test_lists_join_whatever_the_width_of_their_numbers():
    narrow = table(value=pa.array([[1], [2]], pa.list_(pa.int8())))
    assert [[2]] == rows(table(value=[[2], [3]]).join(narrow, "value", broadcast=False))


@pytest.mark.parametrize("column", [pa.array([{"a": 1}]), *UNGUESSED])
def test_a_function_that_filters_changes_no_value(column):
    assert column.to_pylist() == rows(table(value=column).filter(lambda _: True))


@pytest.mark.quick
@pytest.mark.parametrize("column", UNGUESSED)
def test_a_schema_gives_types_that_values_do_not_show(column):
    schema = {"value": column.type}
    assert column.to_pylist() == rows(from_items(column.to_pylist(), schema=schema))
    with pytest.raises(BadQuery, match="does not fit"):
        rows(from_items([1.5], schema=schema))


@pytest.mark.quick
@pytest.mark.parametrize("zone", [None, "Europe/Oslo"])
def test_a_value_in_sql_keeps_its_nanoseconds(zone):
    moment = pytest.importorskip("pandas").Timestamp(1, tz=zone)
    given = table(value=pa.array([0, 1], pa.timestamp("ns", zone)))
    assert [moment] == rows(given.filter(sql("value = $t", t=moment)))


@pytest.mark.filterwarnings("error")
def test_a_column_that_one_file_lacks_is_null_without_a_warning(tmp_path):
    for name in "ab":
        parquet.write_table(pa.table({"b": [2], name: [1]}), tmp_path / f"{name}.parquet")
    assert [1, None] == rows(read(tmp_path).select(value="a"))


@pytest.mark.filterwarnings("error")
def test_rows_may_have_their_keys_in_any_order():
    given = [{"b": 1, "a": 2}, {"a": 3, "b": 4}]
    assert given == rows(from_items(given).map(lambda row: row))


def test_a_duration_may_be_centuries_of_hours():
    assert [timedelta(200_000)] == rows(table(n=[200_000]).select(value="to_hours(24 * n)"))


@pytest.mark.quick
def test_durations_may_be_within_lists_structs_and_maps():
    nested = [[{"d": timedelta(hours=49)}, None], None]
    assert nested == rows(table(value=nested).filter("true"))
    assert [[(1, timedelta(1))]] == rows(table(n=[1]).select(value="map {n: to_days(n)}"))
    with pytest.raises(BadQuery, match="would lose data"):
        rows(table(value=pa.array([[1]], pa.list_(pa.duration("ns")))).filter("true"))


def test_a_variant_becomes_text():
    assert ["1"] == rows(table(n=[1]).select(value="n::variant"))


@pytest.mark.ci
def test_a_computed_key_may_be_named_like_a_hidden_aggregate():
    groups = from_items([{"aggregate 0": 1, "k": 7}] * 2).group_by(**{"aggregate 0": "k"})
    assert groups.agg(n="count(*)").take(2, runner="inline") == [{"aggregate 0": 7, "n": 2}]


@pytest.mark.ci
def test_computed_keys_that_differ_by_a_final_space_stay_apart():
    groups = from_items([{"k1": 1}]).group_by(**{"k1": "k1 + 1", "k1 ": "k1 + 2"})
    rows = groups.agg(total="sum(k1)").collect(runner="inline")
    assert list(rows) == [{"k1": 2, "k1 ": 3, "total": 1}]
