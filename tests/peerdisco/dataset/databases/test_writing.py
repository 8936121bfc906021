"""The modes of `write_sql`, and what they leave alone."""

from concurrent.futures import ThreadPoolExecutor

import pytest

import peerdisco
from peerdisco import BadQuery
from tests.peerdisco.dataset.databases.inline import read, rows_of, write

pytestmark = pytest.mark.slow


def test_the_modes_work_with_any_names(database):
    database.run("create schema reports")
    table = ("reports", 'My "100%s".t')

    def after(pairs, **options):
        write([{"End": key, '% "b"': value} for key, value in pairs], table, **options)
        return database.run('select "End", "% ""b""" from reports."My ""100%s"".t" order by 1')

    assert [(1, "a")] == after([(1, "a")], mode="upsert", key="end")
    assert [(1, "a"), (2, "b")] == after([(2, "b")])
    assert [(1, "a"), (2, None), (3, "")] == after([(2, None), (3, "")], mode="upsert", key="End")
    assert [(4, "d")] == after([(4, "d")], mode="replace")
    assert [(4, "d")] == after([], mode="upsert", key="End")
    assert [] == after([], mode="replace")
    assert [(6,)] == database.run("select count(*) from reports.peerdisco_writes")


def test_columns_are_matched_by_name_and_the_others_keep_their_values(database):
    database.run(
        "create table t (id int generated always as identity primary key, note text default 'new',"
        "n int, twice int generated always as (2 * n) stored)"
    )
    write([{"N": 1, "note": "kept"}], "public.t")
    write([{"n": 2, "id": 1}, {"n": 3, "id": 7}], mode="upsert", key="id")
    write([{"id": 7}], mode="upsert", key="id")
    assert [(1, "kept", 2, 4), (7, "new", 3, 6)] == database.run("select * from t order by id")


def test_an_upsert_needs_required_columns_only_for_new_rows(database):
    database.run(
        "create table t (id int primary key, name text not null, n int) partition by list (id);"
        "create table one partition of t for values in (1);"
        "create table rest partition of t default;"
        "insert into t values (1, 'a', 1), (2, 'b', 2), (3, 'c', 3)"
    )
    write([{"id": 1, "n": 10}, {"id": 3, "n": None}], mode="upsert", key="id")
    write([{"id": 2}], mode="upsert", key="id")
    with pytest.raises(BadQuery, match='null value in column "name"'):
        write([{"id": 2, "n": 20}, {"id": 4, "n": 40}], mode="upsert", key="id")
    assert [(1, "a", 10), (2, "b", 2), (3, "c", None)] == database.run("table t order by id")


@pytest.mark.parametrize("encoding", ["latin1", "sql_ascii"])
def test_text_survives_in_a_database_with_another_encoding(database, monkeypatch, encoding):
    database.psql(f"create database {encoding} owner team encoding {encoding} template template0")
    monkeypatch.setenv("SHOP", database.url.removesuffix("postgres") + encoding)
    write([{"größe": "Zürich", "tags": {"ä": "é"}}])
    statement = """select "größe" || (tags ->> 'ä') as value from t where "größe" = %s"""
    assert ["Züriché"] == rows_of(read(statement, params=["Zürich"]))


def test_replace_keeps_indexes_grants_views_and_the_snapshots_of_readers(database):
    database.run(
        "create table t as select 1 as value; create index by_value on t (value);"
        "grant select on t to public; create view v as select * from t"
    )
    with database.connect() as reader:
        reader.execute("set transaction isolation level repeatable read; select 1")
        write([2], mode="replace")
        assert [(1,)] == reader.execute("select * from v").fetchall()
    kept = "to_regclass('by_value')::text, has_table_privilege('public', 't', 'select')"
    assert [(2, "by_value", True)] == database.run(f"select value, {kept} from v")


@pytest.mark.parametrize(
    ("reference", "target"),
    [
        ("t on delete cascade", "t"),
        ("t on delete set null", "part"),
        ("part on delete set default", "t"),
        ("t", "t"),
    ],
)
def test_replace_never_changes_another_table(database, reference, target):
    database.run(
        "create table t (value int primary key) partition by list (value);"
        "create table part partition of t default; insert into t values (1);"
        f"create table child (parent int references {reference}); insert into child values (1)"
    )
    with pytest.raises(BadQuery, match=r"foreign key.*child"):
        write([2], target, mode="replace")
    assert [(1, 1)] == database.run("select * from t, child")


@pytest.mark.parametrize(
    ("rows", "options", "message"),
    [
        ([{"id": 2}, {"id": 1}], {}, r"Key \(id\)=\(1\) already exists"),
        ([{"id": 2}, {"id": -1}], {"mode": "replace"}, "violates check constraint"),
        ([{"id": 2}, {"id": 2}], {"mode": "upsert", "key": "id"}, r"2 new rows .* = \(2\)"),
        ([{"id": 2}, {"id": None}], {"mode": "upsert", "key": "id"}, "null in its key"),
        ([{"n": 2}], {"mode": "upsert", "key": "n"}, "CREATE UNIQUE INDEX"),
        ([{"id": 2, "extra": 1}], {}, "has no column 'extra'"),
        ([{"id": 2}], {"table": "v"}, "is a view"),
        ([{"id": None}], {"table": "new"}, "cannot choose a PostgreSQL type"),
        ([{"id": 2}], {"table": "typo.t"}, 'schema "typo" does not exist'),
    ],
)
def test_a_refused_write_changes_nothing(database, rows, options, message):
    database.run(
        "create table t (id int unique check (id > 0), n int); insert into t values (1, 1);"
        "create view v as select * from t"
    )
    with pytest.raises(BadQuery, match=message):
        write(rows, **options)
    assert [(1, 1)] == database.run("select * from t")
    assert [("t",)] == database.run("select tablename from pg_tables where schemaname = 'public'")


def test_replace_may_restore_the_rows_of_a_deferrable_foreign_key(database):
    database.run(
        "create table t (value int primary key); insert into t values (1);"
        "create table child (parent int references t deferrable); insert into child values (1)"
    )
    write([1, 2], mode="replace")
    assert [(1, 1), (2, 1)] == database.run("select * from t, child order by 1")


@pytest.mark.ci
def test_a_mistake_is_reported_before_any_row_is_computed(database):
    database.run("create table t (id int)")
    failing = peerdisco.from_items([0]).map(lambda n: {"typo": 1 / n}, schema={"typo": int})
    with pytest.raises(BadQuery, match="has no column 'typo'"):
        write(failing)


def test_the_documented_privileges_are_enough(database, monkeypatch):
    database.psql("create user loader password 'loader'")
    database.run(
        "create table t (id int primary key, n int); grant usage on schema public to loader;"
        "grant insert on t to loader"
    )
    monkeypatch.setenv("SHOP", database.admin_url.replace("admin", "loader:loader"))
    with pytest.raises(BadQuery, match="permission denied") as refusal:
        write([{"id": 1, "n": 1}])
    database.run(str(refusal.value).partition("to run: ")[2])
    write([{"id": 1, "n": 1}])
    database.run("grant delete on t to loader")
    write([{"id": 2, "n": 2}], mode="replace")
    database.run("revoke delete on t from loader; grant select, update on t to loader")
    write([{"id": 2, "n": 3}], mode="upsert", key="id")
    assert [(2, 3)] == database.run("select * from t")


@pytest.mark.parametrize(("mode", "count"), [("append", 4000), ("replace", 1000), ("upsert", 1000)])
def test_concurrent_writes_create_one_table_and_do_not_mix(database, mode, count):
    import pyarrow as pa

    from peerdisco.dataset.databases.postgres.loading import write_once
    from peerdisco.dataset.databases.target import Target

    target = Target(database.url, ("t",), mode, ("id",) if mode == "upsert" else ())

    def load(writer):
        table = pa.table({"id": range(1000)[:: (-1) ** writer], "writer": [writer] * 1000})
        return write_once(target, table.schema, [table], str(writer))

    with ThreadPoolExecutor(4) as pool:
        assert all(pool.map(load, range(4)))
        assert not any(pool.map(load, range(4)))
    counts = database.run("select count(*), count(distinct writer) from t")
    assert [(count, count // 1000)] == counts


@pytest.mark.parametrize("has_default_role", [False, True])
def test_a_retry_ends_an_attempt_that_is_stuck_in_the_middle_of_its_rows(
    database, has_default_role
):
    import pyarrow as pa

    from peerdisco.dataset.databases.address import DatabaseUnavailable
    from peerdisco.dataset.databases.postgres.loading import write_once
    from peerdisco.dataset.databases.target import Target

    url = database.url
    if has_default_role:
        database.psql("create user ada password 'ada' in role team; alter user ada set role = team")
        url = database.admin_url.replace("admin", "ada:ada")
    target = Target(f"{url}?options=-clock_timeout%3D20s", ("t",), "append", ())
    table = pa.table({"id": [1]})

    def stuck():
        yield table
        assert write_once(target, table.schema, [table, table], "same")
        yield table

    with pytest.raises(DatabaseUnavailable):
        write_once(target, table.schema, stuck(), "same")
    assert [(2,)] == database.run("select count(*) from t")
    assert [("team",)] == database.run("select tableowner from pg_tables where tablename = 't'")
