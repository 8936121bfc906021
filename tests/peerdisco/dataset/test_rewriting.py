"""Few writes are safe to repeat after their target was read, and a reload must not lose rows."""

import sqlite3
from datetime import UTC, datetime
from functools import partial

import pytest

pytest.importorskip("duckdb")

import pyarrow as pa

from peerdisco import BadQuery, from_items, query, read, read_sql
from peerdisco.client.runs.interval import Interval
from peerdisco.dataset import actions
from peerdisco.dataset.writes import reloading, rewriting

pytestmark = pytest.mark.ci

JANUARY = Interval(*(datetime(2026, month, 1, tzinfo=UTC) for month in (1, 2))).contains("created")
OLD = "tag://old"


def days(*numbers, kind=None):
    created = [datetime(2026, 1, number, 0, 0, 0, 5, tzinfo=UTC) for number in numbers]
    kind = kind or pa.timestamp("us")
    return from_items(pa.table({"created": pa.array(created, kind), "n": pa.array(numbers, "i8")}))


@pytest.fixture(autouse=True)
def _cluster(nodes, monkeypatch):
    monkeypatch.setenv("PEERDISCO", nodes[0].address)


def test_only_the_listed_writes_are_exempt(monkeypatch):
    new = days(2)
    new.write(OLD)
    new.write("tag://other")
    old = read(OLD)
    totals = old.union(new).group_by("created").agg(n="sum(n)")
    monkeypatch.setattr(rewriting, "was_read", lambda table: table == OLD)
    # From here on, `write` only returns whether it would be a rewrite.
    monkeypatch.setattr(actions, "write", lambda rows, _, how, __: rewriting.is_rewrite(rows, how))

    assert not totals.write("tag://other")
    assert not old.sort("n").write(OLD)
    assert not read("old").repartition(2).write(OLD)
    assert not query("select * from old order by n", old=old).write(OLD)
    assert not old.filter("n > 1").write(OLD, mode="replace_partitions", partition_by="n")
    assert not old.select("created", "n").union(new).distinct().sort("n").write(OLD)
    assert not query("select * from old union select * from new", old=old, new=new).write(OLD)
    assert not new.write(OLD, replace_where=f"{JANUARY} and n > 0")

    assert new.write(OLD)
    assert new.write(OLD, replace_where="n = 2")
    assert totals.write(OLD, mode="upsert", key="created")
    assert totals.distinct().write(OLD)
    assert new.distinct().write(OLD)
    assert old.union(new.agg(created="max(created)", n="sum(n)")).distinct().write(OLD)
    assert totals.persist().write(OLD)
    assert totals.persist().persist().distinct().write(OLD)
    assert not old.union(new).persist().distinct().write(OLD)
    for columns, is_rewrite in (("sum(rootpage)", True), ("rootpage", False)):
        statement = f"select {columns} as n from sqlite_master where rootpage > 0"
        fetched = read_sql(statement, partial(sqlite3.connect, ":memory:"), schema={"n": int})
        assert old.union(fetched).distinct().write(OLD) == is_rewrite
    assert old.union(new).distinct("created").write(OLD)
    assert old.union(new).write(OLD, replace_where=JANUARY)
    assert old.with_columns(n="n + 1").write(OLD)
    assert old.with_columns(n="n + 1").write(OLD, replace_where=JANUARY)
    assert read([OLD, "tag://other"]).write(OLD)

    events = read("tag://other")
    for safe in (
        events.filter("n > 1").sort("n").distinct("created", keep="n desc"),
        events.rename(m="n").with_columns(n="try_cast(m::varchar as bigint)").drop("m"),
        query("select created, cast(n as bigint) as n from events where n > 1", events=events),
    ):
        assert not old.union(safe).distinct().write(OLD)
    for unsafe in (
        events.with_columns(n="(sum(n) over (partition by created))::bigint"),
        events.with_columns(n="(n + 1)::bigint"),
        events.with_columns(m="[n]").unnest("m").drop("m"),
        events.filter("n = max(n) over ()"),
        events.filter("random() < 0.5"),
        events.filter("random() < 0.5").persist(),
        events.filter(bool),
        events.sample(0.5),
        events.sort("n").limit(1),
        events.join(new, "n", how="semi"),
        events.map(dict),
        events.map_batches(lambda batch: batch),
        events.group_by("created").map_groups(lambda group: group),
    ):
        assert old.union(unsafe).distinct().write(OLD), unsafe.explain()


@pytest.mark.parametrize(
    ("kind", "partition_by"),
    [(pa.timestamp("us"), None), (pa.timestamp("ns", "Asia/Tokyo"), "created")],
    ids=["plain", "partitioned"],
)
def test_a_reload_needs_as_many_rows_for_the_period_that_was_loaded(kind, partition_by):
    def load(rows, **options):
        rows.write(OLD, replace_where=JANUARY, partition_by=partition_by, **options)
        return sorted(read(OLD).select("n").collect()["n"])

    load(days(1, 2, kind=kind))
    for forgetful in (days(2, 3, 4, kind=kind), days(kind=kind), from_items([])):
        with pytest.raises(BadQuery, match=r"has 2 rows.*Nothing was written.*allow_shrink=True"):
            load(forgetful)
    assert load(days(1, 2, 3, 3, kind=kind)) == [1, 2, 3, 3]
    assert load(read(OLD).distinct()) == [1, 2, 3]
    assert load(days(9, kind=kind), allow_shrink=True) == [9]


def test_an_empty_source_cannot_erase_whole_days_but_rows_can_expire(monkeypatch):
    start, end = (datetime(2026, 1, day, 2, tzinfo=UTC) for day in (1, 3))
    monkeypatch.setattr(reloading, "uses_interval", lambda: True)  # as in `peerdisco run --since`
    monkeypatch.setattr(reloading, "find_bounds", lambda: (start, end))
    days(1, 2).write(OLD)
    with pytest.raises(BadQuery, match="would remove 2 rows"):
        from_items([]).write(OLD, replace_where="created >= '2026-01-01'")
    from_items([]).write(OLD, replace_where="created < '2026-01-02'")
    assert read(OLD).collect()["n"] == [2]
