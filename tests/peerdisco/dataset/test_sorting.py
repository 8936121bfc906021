"""Distributed sorts: the order by columns is that of DuckDB and of the binary key."""

import datetime as dt
import random
from decimal import Decimal

import duckdb
import pyarrow as pa
import pytest
from pyarrow import parquet

import peerdisco
from peerdisco.dataset.execution import job_arguments, ranges

NAN, INF = float("nan"), float("inf")
DAY = dt.datetime(2020, 1, 1, tzinfo=dt.UTC)
VALUES = {
    "small": pa.array([-128, 0, 5, 127], pa.int8()),
    "large": pa.array([2**62 + n for n in range(-9, 9)] + [-(2**63), 2**63 - 1]),
    "unsigned": pa.array([0, 2**63, 2**64 - 2, 2**64 - 1], pa.uint64()),
    "double": pa.array([NAN, -NAN, INF, -INF, 0.0, -0.0, 1.5, -1e-320]),
    "single": pa.array([NAN, INF, 0.0, -0.0, -2.5], pa.float32()),
    "money": pa.array([Decimal("-1.01"), Decimal("0.00"), Decimal("1" * 30 + ".10")]),
    "flag": pa.array([True, False]),
    "day": pa.array([dt.date(1, 1, 1), DAY.date(), dt.date(9999, 1, 1)]),
    "moment": pa.array([-1, 0, 2**60, 2**60 + 1], pa.timestamp("ns")),
    "zoned": pa.array([DAY, DAY + dt.timedelta(hours=1)], pa.timestamp("us", "Asia/Tokyo")),
    "clock": pa.array([dt.time(0), dt.time(23, 59)]),
    "span": pa.array([dt.timedelta(hours=hours) for hours in (-30, 1, 24, 30, 800)]),
    "word": pa.array(["", "a", "a\0", "a\0b", "B", "é", "😀", "x" * 9000, "x" * 9000 + "y"]),
    "data": pa.array([b"", b"\0", b"\0\0", b"\1", b"\xff"]),
    "items": pa.array([[], [None], [1], [1, None], [1, 2], [2]]),
    "pair": pa.array([{"a": 1, "b": None}, {"a": None, "b": "x"}, {"a": 1, "b": "x"}]),
    "nothing": pa.nulls(1),
}
ROWS = 900
DIRECTIONS = ("asc nulls last", "desc nulls last", "asc nulls first", "desc nulls first")


@pytest.fixture(autouse=True)
def _with_a_task_for_each_output(monkeypatch):
    monkeypatch.setattr(job_arguments, "PASSED_BYTES", 1)


@pytest.fixture(scope="module")
def table():
    draws = random.Random(1)
    columns = {"id": pa.array(range(ROWS))}
    for name, values in VALUES.items():
        columns[name] = values.take(
            [draws.choice([None, *range(len(values))]) for _ in range(ROWS)]
        )
    return pa.table(columns)


def write_parts(table, folder, parts):
    folder.mkdir()
    for number in range(parts):
        part = table[len(table) * number // parts : len(table) * (number + 1) // parts]
        parquet.write_table(part, folder / f"{number:02}.parquet")
    return peerdisco.read(folder)


def sort_ids(rows, order, **options):
    options = {"runner": "inline", "partitions": 7, "split_size": 0} | options
    return rows.sort(order).select(value="id").collect(**options).to_arrow()[0].to_pylist()


def take_ids(rows, count, **options):
    options = {"runner": "inline", "partitions": 7, "split_size": 0} | options
    return [row["id"] for row in rows.take(count, **options)]


def ids_in_duckdb(table, order):
    with duckdb.connect() as database:
        database.register("rows", table)
        return [
            row[0] for row in database.sql(f"select id from rows order by {order}, id").fetchall()
        ]


@pytest.mark.ci("large", "double", "word", "items")
@pytest.mark.parametrize("name", VALUES)
def test_every_type_sorts_as_in_duckdb_and_ties_keep_their_order(table, tmp_path, name):
    table = table.select(["id", name, *({"double"} - {name})])
    rows = write_parts(table, tmp_path / "rows", 3)
    for direction in DIRECTIONS:
        order = f"{name.upper()} {direction}, double desc nulls last"
        expected = ids_in_duckdb(table, order)
        assert expected == sort_ids(rows, order), order
        assert expected[:400] == take_ids(rows.sort(order), 400), order


@pytest.mark.ci
@pytest.mark.parametrize("order", ["small", "word desc", "small % 2, -large::double"])
def test_the_order_of_ties_does_not_depend_on_the_tasks(table, tmp_path, order):
    table = table.select(["id", "small", "word", "large"])
    expected = ids_in_duckdb(table, order)
    for parts in (1, 5):
        rows = write_parts(table, tmp_path / str(parts), parts)
        assert expected == sort_ids(rows, order, partitions=3)
        assert expected == sort_ids(rows.limit(ROWS), order)
        assert expected == sort_ids(rows, order, partitions=None, split_size=None, single_task=True)


@pytest.mark.ci
@pytest.mark.parametrize("is_stable", [True, False])
def test_equal_keys_are_spread_over_the_ranges(tmp_path, monkeypatch, is_stable):
    sizes = [0] * 8
    split = ranges.Ranger.split

    def counted(self, tables, bounds):
        for label, part in split(self, tables, bounds):
            sizes[label] += len(part)
            yield label, part

    monkeypatch.setattr(ranges.Ranger, "split", counted)
    rows = write_parts(pa.table({"id": range(8000), "same": [7] * 8000}), tmp_path / "rows", 4)
    ids = sort_ids(rows if is_stable else rows.distinct("id"), "same", partitions=8)
    assert list(range(8000)) == (ids if is_stable else sorted(ids))
    assert max(sizes) < 1500


TIED = {
    "plain": lambda rows: rows.sort("small desc"),
    "computed": lambda rows: rows.sort("small % 2").with_columns(twice="id * 2").drop("word"),
    "twice": lambda rows: rows.sort("word desc").sort("small"),
    "twice, apart": lambda rows: rows.sort("id desc").with_columns(odd="id % 2").sort("odd"),
    "filtered": lambda rows: rows.sort("small").filter("id % 3 > 0"),
    "inferred": lambda rows: rows.map(dict).sort("small"),
    "parallel": lambda rows: rows.map(dict, parallel=True, task_rows=70).sort("small"),
    "unnested": lambda rows: rows.with_columns(id="unnest([id, -id])").sort("small"),
    "limited": lambda rows: rows.limit(800).sort("small"),
    "sql": lambda rows: peerdisco.query("from t order by small desc", t=rows),
}


@pytest.mark.ci("twice")
@pytest.mark.parametrize("name", TIED)
def test_take_returns_the_first_rows_of_collect_even_if_they_tie(table, tmp_path, name):
    rows = TIED[name](write_parts(table.select(["id", "small", "word"]), tmp_path / "rows", 12))
    expected = [row["id"] for row in rows.collect(runner="inline")]
    for count in (5, 300):
        assert expected[:count] == take_ids(rows, count)
        assert expected[:count] == take_ids(rows, count, partitions=None, single_task=True)


def test_take_keeps_the_order_of_ties_in_a_direct_scan_of_several_splits(tmp_path):
    ids = range(300_000)
    table = pa.table({"id": ids, "stars": [number * 7919 % 5003 for number in ids]})
    parquet.write_table(table, tmp_path / "a.parquet", 30_000)
    rows = peerdisco.read((tmp_path / "a.parquet").as_uri()).sort("stars desc")
    expected = ids_in_duckdb(table, "stars desc")[:100]
    for split_size in (0, 1 << 20):
        assert expected == take_ids(rows, 100, split_size=split_size)


def test_limit_still_breaks_ties_by_values():
    rows = peerdisco.from_items([{"id": number, "stars": 1} for number in (3, 1, 2)]).sort("stars")
    assert take_ids(rows.limit(2), 2) == [1, 2]
    assert take_ids(rows, 2) == [3, 1]
