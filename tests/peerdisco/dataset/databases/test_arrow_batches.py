"""With `arrow=True`, `read_sql` returns the values that the databases' other drivers return."""

import os
import sqlite3
from contextlib import closing
from functools import partial

import pytest

pytest.importorskip("duckdb")
pytest.importorskip("adbc_driver_sqlite")
pytest.importorskip("adbc_driver_postgresql")

import duckdb
import psycopg
from adbc_driver_postgresql import dbapi as adbc_postgres
from adbc_driver_sqlite import dbapi as adbc_sqlite

from peerdisco import BadInput, BadQuery, read_sql, secret
from peerdisco.dataset.databases import arrow_batches

NUMBERS = "with recursive t(n) as (select 1 union all select n + 1 from t where n < 3000) "


def fetch(statement, connect=adbc_sqlite.connect, **options):
    dataset = read_sql(statement, connect, arrow=True, runner="inline", **options)
    return dataset.collect(runner="inline")


def connect_to_shop():
    return adbc_postgres.connect(os.environ["SHOP"])


@pytest.mark.ci
@pytest.mark.parametrize("batch_bytes", [5000, 40_000])
def test_batches_of_any_size_keep_their_rows_in_order(monkeypatch, batch_bytes):
    monkeypatch.setattr(arrow_batches, "BATCH_BYTES", batch_bytes)
    statement = NUMBERS + "select n, n / 7.0 as x, nullif('é' || n, 'é9') as s from t where n > ?"
    with closing(sqlite3.connect(":memory:")) as judge:
        assert judge.execute(statement, [2]).fetchall() == list(fetch(statement, params=[2]).rows())


def test_an_empty_result_of_duckdb_has_its_types():
    rows = fetch("select 1.5 as x, 1 as n where false", lambda: duckdb.connect(), schema={"n": str})
    assert (0, ["decimal128(2, 1)", "string"]) == (len(rows), list(map(str, rows.schema.types)))


@pytest.mark.ci
def test_a_failure_after_the_first_batch_is_not_the_end_of_the_rows():
    with pytest.raises(BadQuery, match="column 'x' does not fit"):
        fetch(NUMBERS + "select iif(n < 2000, n, 0.5) as x from t")


def test_nothing_is_committed(tmp_path):
    with closing(sqlite3.connect(tmp_path / "shop.db")) as judge:
        judge.execute("create table t as select 1 as n")
        fetch("delete from t returning n", partial(adbc_sqlite.connect, str(tmp_path / "shop.db")))
        assert [(1,)] == judge.execute("select * from t").fetchall()


@pytest.mark.ci
@pytest.mark.parametrize("arrow", [True, False])
@pytest.mark.parametrize(
    "statement",
    [
        "delete from t returning n",
        "update t set n = 2; from t",
        "insert into t values (2)",
        "select 'Zoë 東京'; Truncate t",
        "merge into t using (select 1 n) s using (n) when matched then delete",
        "with gone as materialized (delete from t returning n) from gone",
    ],
)
def test_duckdb_cannot_modify_a_table(tmp_path, statement, arrow):
    path = str(tmp_path / "shop.db")
    with duckdb.connect(path) as judge:
        judge.execute("create table t as select 1 as n")
        with pytest.raises(Exception, match="read-only"):
            read_sql(statement, lambda: duckdb.connect(path), arrow=arrow, runner="inline")
        assert [(1,)] == judge.execute("from t").fetchall()


@pytest.mark.parametrize(
    ("database", "preparation"),
    [
        (":memory:", "create table t (n int); insert into t values (1)"),
        ("shop.db", "create temp table t (n int); insert into t values (1)"),
        ("shop.db", "create or replace view t as select 1 n where 'delete' > ''"),
    ],
)
def test_duckdb_can_still_prepare_its_rows(tmp_path, database, preparation):
    path = database if database == ":memory:" else str(tmp_path / database)
    rows = read_sql(f"{preparation}; from t", lambda: duckdb.connect(path), runner="inline")
    assert [{"n": 1}] == rows.take(2, runner="inline")


@pytest.mark.parametrize("value", [f"{10**38}::hugeint", f"[{{a: -{10**38}::hugeint}}]"])
def test_a_hugeint_with_39_digits_is_refused(value):
    with pytest.raises(BadQuery, match="'x' has a number with too many digits"):
        fetch(f"select {10**38 - 1}::hugeint as fits, {value} as x", lambda: duckdb.connect())


@pytest.mark.parametrize("arrow", [True, False])
def test_duckdb_reads_the_schema_that_the_function_chose(arrow):
    def connect():
        return duckdb.connect().execute(
            "create table t as select 1 n; create schema s; use s; create table t as select 2 n"
        )

    rows = read_sql("from t", connect, arrow=arrow, runner="inline")
    assert [{"n": 2}] == rows.take(2, runner="inline")


@pytest.mark.parametrize("value", ["~0::uhugeint", "{a: '101'::bit}", "['01:00:00+02'::timetz]"])
def test_types_that_duckdb_would_change_are_refused(value):
    with pytest.raises(BadQuery, match="DuckDB would change"):
        fetch(f"select {value} as x", lambda: duckdb.connect())


@pytest.mark.parametrize(
    "value",
    [
        "iif(n = 1024, 123456.78, '')",
        "iif(n = 1, x'ff', 123456.78)",
        "iif(n = 2000, -9007199254740993, 0.5)",
    ],
)
def test_numbers_that_the_sqlite_driver_rounds_are_refused(monkeypatch, value):
    monkeypatch.setattr(arrow_batches, "BATCH_BYTES", 2000)
    with pytest.raises(BadQuery, match="'x' may mix"):
        fetch(NUMBERS + f"select 1e300 as large, {value} as x from t")


def test_mistakes_are_explained():
    with pytest.raises(BadQuery, match="sqlite3 offers no Arrow batches"):
        fetch("select 1", partial(sqlite3.connect, ":memory:"))
    with pytest.raises(BadQuery, match="2 columns named 'a'"):
        fetch("select 1 as a, 2 as A")
    with pytest.raises(BadInput, match="needs a function"):
        fetch("select 1", secret("SHOP"))


def test_postgres_values_are_kept_or_refused(database):
    statement = """
        select 9007199254740993 as n, 12.50 as price, date '0001-01-01' as day, '\\x00'::bytea as b,
            timestamptz '2026-01-01 12:00:00.000001+02' as t, array[1, null] as items,
            interval '1 day 2 seconds' as took, null::text as note
    """
    with psycopg.connect(database.url) as judge:
        expected = judge.execute(statement, binary=True).fetchall()
    rows = fetch(statement, connect_to_shop, schema={"price": "decimal(9, 2)", "items": "bigint[]"})
    assert expected == list(rows.rows())
    for value, schema, message in (
        ("1.5", {}, "numeric values in the column 'x'.*schema="),
        ("12.34::money", {}, "decimal point"),
        ("date 'infinity'", {}, "infinite"),
        ("array[timestamp 'infinity']", {"x": "timestamp[]"}, "infinite"),
        ("array[[1, 2], [3, 4]]", {}, "flattens"),
        ("1.555", {"x": "decimal(9, 2)"}, "1.555"),
        ("inet '127.0.0.1'", {"x": str}, "Cast the column in the statement"),
        ("interval '1 month'", {}, "'x'"),
    ):
        with pytest.raises(BadQuery, match=message):
            fetch(f"select {value} as x", connect_to_shop, schema=schema)
