"""DB-API connections, and the mistakes that are refused before any job runs."""

import sqlite3
from contextlib import closing
from datetime import date
from functools import partial

import pytest

pytest.importorskip("duckdb", reason="needs duckdb")

from peerdisco import BadInput, BadJob, BadQuery, connect, from_items, jobpack, read_sql, secret
from tests.peerdisco.dataset.databases.inline import rows_of

URL_WITH_PASSWORD = "mysql://ada:hunter2@127.0.0.1/shop"


@pytest.fixture
def shop(tmp_path):
    connect = partial(sqlite3.connect, tmp_path / "shop.db")
    with closing(connect()) as connection, connection:
        connection.execute("create table t (id, price, day)")
        rows = [*((number, 1, None) for number in range(600)), (600, 0.5, "2026-01-02")]
        connection.executemany("insert into t values (?, ?, ?)", rows)
    return partial(read_sql, connection=connect, runner="inline")


@pytest.mark.quick
def test_types_are_inferred_from_all_rows(shop):
    totals = shop("select * from t").group_by().agg(price="sum(price)", day="max(day)")
    assert [{"price": 600.5, "day": "2026-01-02"}] == rows_of(totals)


@pytest.mark.quick
def test_declared_types_apply_even_without_rows(shop):
    days = partial(shop, "select day from t where id = ?", schema={"day": date})
    assert [{"day": date(2026, 1, 2)}] == rows_of(days(params=[600]))
    assert "<Dataset: day date32[day]>" == repr(days(params=[-1]))
    with pytest.raises(BadQuery, match=r"'price'.*0\.5"):
        shop("select price from t", schema={"price": int})


@pytest.mark.quick
def test_bytes_are_not_taken_for_digits(shop):
    with pytest.raises(BadQuery, match="digits or bits"):
        shop("select x'31' as flags", schema={"flags": int})


@pytest.mark.quick
def test_sqlite_is_only_read(shop):
    with pytest.raises(sqlite3.OperationalError, match="readonly"):
        shop("drop table t")


@pytest.mark.quick
@pytest.mark.parametrize(
    "connection",
    [
        "postgresql://ada:hunter2@127.0.0.1/shop",
        "postgres://ada:a/hunter2@127.0.0.1/shop",
        "postgresql://127.0.0.1/shop?user=ada&password=hunter2",
        "host=127.0.0.1 password=hunter2",
        "mysql://ada:hunter2@127.0.0.1/shop",
    ],
)
def test_a_password_is_refused_and_not_repeated(connection, monkeypatch):
    monkeypatch.delattr("peerdisco.dataset.databases.jobs.Job")  # Nothing may be submitted.
    for call in (partial(read_sql, "select 1"), partial(from_items([1]).write_sql, "t"), secret):
        with pytest.raises(BadInput, match="secret") as refusal:
            call(connection)
        assert "hunter2" not in str(refusal.value)


@pytest.mark.parametrize("template", ["mysql://ada:{}@127.0.0.1:3306", "password=%s", "PWD="])
def test_a_template_for_a_password_is_accepted(template):
    connect = partial(lambda _: sqlite3.connect(""), template)
    assert [1] == rows_of(read_sql("select 1 as value", connect, runner="inline"))


@pytest.mark.quick
@pytest.mark.parametrize("option", ["cache", "resume", "max_failed_inputs"])
def test_a_read_can_neither_be_reused_nor_skipped(option):
    with pytest.raises(TypeError, match=f"no option '{option}'"):
        read_sql("select 1", secret("SHOP"), **{option: 1})


@pytest.mark.quick
@pytest.mark.parametrize(
    ("table", "options", "message"),
    [
        ("t", {"mode": "overwrite"}, "unknown mode"),
        ("t", {"mode": "upsert"}, "needs the columns"),
        ("t", {"key": "value"}, "only for upserts"),
        ("t", {"mode": "upsert", "key": "id"}, "'id' is not a column"),
        ('"T"', {}, "without SQL quotes"),
        ("é" * 32, {}, "1 to 63 bytes"),
    ],
)
def test_invalid_arguments_of_a_write_are_refused(table, options, message):
    with pytest.raises((BadJob, BadQuery), match=message):
        from_items([1]).write_sql(table, secret("SHOP"), runner="inline", **options)


def test_jobs_name_the_libraries_that_packages_same_must_install(nodes):
    cluster = connect(nodes[0].address)
    assert [1] == read_sql("select 1 as value", lambda: sqlite3.connect(""), peer=cluster).take(1)
    packs = [jobpack.parse(cluster.job_pack(job.name)) for job in cluster.jobs().jobs]
    assert 2 == sum(library.module == "duckdb" for pack in packs for library in pack.spec.libraries)


@pytest.mark.parametrize("text", ["infinity", "-infinity"])
def test_the_infinite_intervals_of_newer_servers_are_refused(text):
    pytest.importorskip("psycopg")
    from peerdisco.dataset.databases.postgres.parsing import _parse_interval

    with pytest.raises(ValueError, match="must be finite"):
        _parse_interval(text)


@pytest.mark.ci
def test_the_driver_of_duckdb_does_not_change_values():
    duckdb = pytest.importorskip("duckdb")

    def fetch(text):
        return list(
            read_sql(text, lambda: duckdb.connect(), runner="inline").collect(runner="inline")
        )

    for value in (
        "date 'infinity'",
        "[interval 1 month]",
        "timestamp_ns '2026-01-05 08:00:00.1234567'",
    ):
        with pytest.raises(BadQuery, match=r"'value' has a value that Python would change"):
            fetch(f"select {value} as value")
    assert ["9999-12-31"] == list(map(str, fetch("select date '9999-12-31' as value")))
    assert [30] == [value.days for value in fetch("select interval 30 days as value")]
