"""Distributed sorts: the order by columns is that of DuckDB and of the binary key."""

import datetime as dt
import random
from decimal import Decimal

import duckdb
import pyarrow as pa
import pytest
from pyarrow import parquet

import peerdisco
from peerdisco.dataset.execution import job_arguments, ranges, running
from peerdisco.dataset.execution.planning import Choices, plan_query
from peerdisco.dataset.plan.nodes import walk
from peerdisco.dataset.plan.sorting import SortByColumns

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
        assert ids_in_duckdb(table, order) == sort_ids(rows, order), order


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


@pytest.mark.ci
def test_a_cluster_with_older_nodes_receives_the_plan_that_they_know(table, tmp_path, monkeypatch):
    rows = write_parts(table.select(["id", "double"]), tmp_path / "rows", 1)
    expected = sort_ids(rows, "double desc")
    old = Choices(allows_column_sorts=lambda: False)
    plan = plan_query(rows.sort("double")._node, None, old)
    assert not any(isinstance(node.step, SortByColumns) for node in walk(plan.root))
    monkeypatch.setattr(running, "choose", lambda *_: old)
    assert expected == sort_ids(rows, "double desc")
