"""Reads and writes do what the plain SQL statements do, and need no more privileges."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st

import peerdisco
from peerdisco import BadQuery
from tests.peerdisco.dataset.databases.inline import read, rows_of, write
from tests.peerdisco.end_to_end.conftest import wait_until

pytestmark = pytest.mark.slow

COLUMNS = """
    id int not null, discount int, price int default 5, number serial, note text default 'new',
    check (discount <= price)
"""
TRIGGERS = """
    create table log (entry text);
    create function record() returns trigger language plpgsql set search_path from current as $$
    begin
        insert into log values (concat_ws(' ', tg_op, coalesce(new.id, old.id), new.discount));
        if tg_op = 'INSERT' then new.note := 'opened'; end if;
        if tg_op = 'UPDATE' and new.discount = 3 then return null; end if;
        return coalesce(new, old);
    end $$;
    create trigger record before insert or update or delete on t
        for each row execute function record();
"""
TABLES = {
    "triggers": f"create table t ({COLUMNS}, primary key (id)); {TRIGGERS}",
    "deferrable key": f"create table t ({COLUMNS}, unique (id) deferrable); {TRIGGERS}",
    "partitions": f"""
        create table t ({COLUMNS}, primary key (id)) partition by range (id);
        create table low partition of t for values from (0) to (3);
        create table high partition of t default; {TRIGGERS}
    """,
    "children": f"""
        create table t ({COLUMNS}, primary key (id)); create table child () inherits (t);
        insert into child (id, price) values (3, 9); {TRIGGERS}
    """,
    "row security": f"""
        create table t ({COLUMNS}, primary key (id)); {TRIGGERS}
        alter table t enable row level security, force row level security;
        create policy small on t using (id < 5);
    """,
}
WRITES = st.lists(
    st.tuples(
        st.sampled_from(["upsert", "upsert", "append", "replace"]),
        st.dictionaries(st.integers(0, 5), st.none() | st.integers(2, 7), min_size=1, max_size=3),
    ),
    min_size=1,
    max_size=3,
)


def load(url, mode, discounts, write_id):
    import pyarrow as pa

    from peerdisco.dataset.databases.postgres.loading import write_once
    from peerdisco.dataset.databases.target import Target

    ids = sorted(discounts)
    rows = pa.table({"id": ids, "discount": pa.array(map(discounts.get, ids), pa.int64())})
    target = Target(url, ("public", "t"), mode, ("id",) if mode == "upsert" else ())
    write_once(target, rows.schema, [rows], write_id)


def run_plain_statements(connection, mode, discounts):
    with connection.transaction():
        if mode == "replace":
            connection.execute("delete from reports.t")
        found = connection.execute("select id from reports.t").fetchall()
        existing = {key for (key,) in found if mode == "upsert"} & discounts.keys()
        for key in sorted(existing):
            update = "update reports.t set discount = %s where id = %s"
            connection.execute(update, [discounts[key], key])
        for key in sorted(discounts.keys() - existing):
            insert = "insert into reports.t (id, discount) values (%s, %s)"
            connection.execute(insert, [key, discounts[key]])


@pytest.fixture(params=["with temporary tables", "without temporary tables"])
def temporary_tables(request, database):
    if request.param.startswith("without"):
        database.psql("revoke temporary on database postgres from public, team")
    yield
    database.psql("grant temporary on database postgres to public, team")


@pytest.mark.ci("with temporary tables-triggers", "without temporary tables-triggers")
@pytest.mark.parametrize("definition", TABLES.values(), ids=TABLES)
def test_writes_equal_the_plain_statements(database, temporary_tables, definition):
    import psycopg

    def contents(schema):
        rows = f"select t::text, relname from {schema}.t join pg_class c on c.oid = t.tableoid"
        return sorted(database.run(rows)), sorted(database.run(f"table {schema}.log"))

    @settings(max_examples=6, suppress_health_check=list(HealthCheck))
    @given(WRITES)
    @example([("upsert", {1: 7, 2: 3, 3: 4, 4: 2})])  # The trigger skips the second update.
    def check(writes):
        for schema in ("public", "reports"):
            database.run(
                f"drop schema if exists {schema} cascade; create schema {schema};"
                f"set search_path = {schema}; {definition}"
                "insert into t (id, price) values (1, 9), (2, 9)"
            )
        for number, (mode, discounts) in enumerate(writes):
            try:
                with database.connect(autocommit=True) as connection:
                    run_plain_statements(connection, mode, discounts)
            except psycopg.Error:
                with pytest.raises(BadQuery):
                    load(database.url, mode, discounts, str(number))
                break  # A failed write may use up other values of the sequence.
            load(database.url, mode, discounts, str(number))
        assert contents("public") == contents("reports")

    check()


def run_while_locked(database, statements, action):
    """Return the result of an action that had to wait for another session's transaction."""
    with ThreadPoolExecutor(1) as pool, closing(database.connect()) as other:
        other.execute(statements)
        future = pool.submit(action)
        waiting = "select 1 from pg_locks where not granted"
        wait_until(lambda: database.run(waiting) or future.done(), "the statement waits")
        assert not future.done(), future.result()
        other.commit()
        return future.result()


@pytest.mark.ci
@pytest.mark.parametrize("source", ["t", "v", "(select * from t where value > %s) t"])
@pytest.mark.parametrize(
    "reload",
    [
        "truncate t; insert into t values (3), (4)",
        "truncate part; insert into part values (3), (4)",
        "update t set value = value + 2; alter table t alter value type numeric(9)",
        (
            "create table new as select generate_series(3, 4) as value, 0 as day; drop view v;"
            "alter table t rename to old; alter table new rename to t; create view v as table t"
        ),
    ],
)
def test_a_read_that_waits_for_a_reload_sees_the_new_rows(database, source, reload):
    database.run(
        "create table t (value int, day int) partition by list (day);"
        "create table part partition of t default; insert into t values (1), (2);"
        "create view v as select value from t"
    )
    if "alter value" in reload:
        reload = f"drop view v; {reload}; create view v as select value from t"
    parameters = [0] if "%s" in source else None
    statement = f"select value::int from {source}"
    rows = run_while_locked(database, reload, lambda: rows_of(read(statement, params=parameters)))
    assert sorted(rows) == [3, 4]


@pytest.mark.parametrize(
    "change",
    [
        "insert into t values (1, 0), (2, 0) on conflict (id) do nothing",
        "delete from t",
        "delete from t; insert into t values (1, 0), (2, 0)",
    ],
)
def test_an_upsert_survives_a_concurrent_change_of_its_keys(database, change):
    database.run("create table t (id int primary key, discount int); insert into t values (1, 1)")
    run_while_locked(database, change, lambda: load(database.url, "upsert", {1: 7, 2: 8}, "id"))
    assert database.run("table t order by id") == [(1, 7), (2, 8)]


def test_an_upsert_does_not_wait_for_an_upsert_of_other_keys(database):
    database.run("""
        create table t (id int primary key, discount int);
        create function pause() returns trigger language plpgsql
            as 'begin perform pg_advisory_xact_lock(new.id); return new; end';
        create trigger pause before insert on t for each row execute function pause()
    """)
    load(database.url, "upsert", {0: 0}, "creates the ledger")
    with ThreadPoolExecutor(1) as pool, closing(database.connect()) as other:
        other.execute("select pg_advisory_xact_lock(1)")
        first = pool.submit(load, database.url, "upsert", {1: 7}, "first")
        wait_until(lambda: database.run("select 1 from pg_locks where not granted"), "it waits")
        load(database.url, "upsert", {2: 8}, "second")
        other.commit()
        first.result()
    assert database.run("table t order by id") == [(0, 0), (1, 7), (2, 8)]


def test_keys_are_compared_by_the_operator_of_their_index(database, temporary_tables):
    database.psql(
        "create schema extras; grant usage on schema extras to team;"
        "create extension citext schema extras"
    )
    try:
        database.run("create table t (id extras.citext primary key, n int)")
        write([{"id": "Ann", "n": 1}])
        write([{"id": "ann", "n": 2}], mode="upsert", key="id")
        assert database.run("select id::text, n from t") == [("Ann", 2)]
    finally:
        database.psql("drop schema extras cascade")


def test_a_key_may_be_a_domain_over_an_enum(database, temporary_tables):
    database.run("""
        create type size as enum ('small', 'large'); create domain shirt as size;
        create table t (id shirt primary key, n int); insert into t values ('small', 0)
    """)
    write([{"id": "small", "n": 1}, {"id": "large", "n": 2}], mode="upsert", key="id")
    assert database.run("select id::text, n from t order by n") == [("small", 1), ("large", 2)]


def test_a_conflict_that_appears_only_during_the_insert_becomes_an_update(database):
    database.run("""
        create table t (id text primary key, n int); insert into t values ('a', 0);
        create function fold() returns trigger language plpgsql
            as 'begin new.id := lower(new.id); return new; end';
        create trigger fold before insert on t for each row execute function fold()
    """)
    write([{"id": "A", "n": 1}], mode="upsert", key="id")
    assert database.run("table t") == [("a", 1)]


@pytest.mark.ci
def test_an_update_can_free_a_unique_value_for_a_new_row(database):
    database.run(
        "create table t (id int primary key, discount int unique); insert into t values (2, 5)"
    )
    load(database.url, "upsert", {1: 5, 2: 6}, "first")
    with pytest.raises(BadQuery, match=r"\(discount\)=\(5\) already exists"):
        load(database.url, "upsert", {3: 5}, "second")
    assert database.run("table t order by id") == [(1, 5), (2, 6)]


def test_keys_are_compared_by_the_collation_of_their_column(database, temporary_tables):
    if not database.run("select 1 from pg_collation where collprovider = 'i'"):
        pytest.skip("needs a server with ICU")
    database.run(
        "create collation any_case (provider = icu, locale = 'und-u-ks-level2', "
        "deterministic = false); create table t (id text collate any_case primary key, n int);"
        "insert into t values ('a', 0)"
    )
    with pytest.raises(BadQuery, match="2 new rows have the key"):
        write([{"id": "a", "n": 1}, {"id": "A", "n": 2}], mode="upsert", key="id")


@pytest.mark.ci
@pytest.mark.parametrize(
    ("event", "options"),
    [
        ("insert", {}),
        ("delete", {"mode": "replace"}),
        ("update", {"mode": "upsert", "key": "value"}),
    ],
)
def test_a_rule_that_would_apply_is_refused(database, event, options):
    database.run(
        "create table t (value int primary key); insert into t values (1);"
        f"create rule ignore_it as on {event} to t do instead nothing"
    )
    with pytest.raises(BadQuery, match="rule ignore_it"):
        write([2], **options)
    database.run("alter table t disable rule ignore_it")
    write([2], **options)
    assert (2,) in database.run("table t")


@pytest.mark.ci
def test_a_partial_index_is_no_key(database):
    database.run("create table t (value int); create unique index on t (value) where value > 0")
    with pytest.raises(BadQuery, match="for all rows"):
        write([1], mode="upsert", key="value")


@pytest.fixture
def restricted_user(database, monkeypatch):
    """Makes `scorer` the user of the secret SHOP. The user has no privileges on tables."""
    database.psql(
        "create user scorer password 'scorer'; grant usage on schema public to scorer;"
        "revoke execute on function pg_terminate_backend from public"
    )
    monkeypatch.setenv("SHOP", database.admin_url.replace("admin", "scorer:scorer"))
    yield
    database.psql(
        "drop owned by scorer; drop user scorer;"
        "grant execute on function pg_terminate_backend to public"
    )


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({}, [(1, 0, 99), (2, 7, None)]),
        ({"mode": "replace"}, [(2, 7, None)]),
        ({"mode": "upsert", "key": "id"}, [(1, 0, 99), (2, 7, None)]),
    ],
)
def test_missing_privileges_are_named_early_and_suffice(
    database, restricted_user, temporary_tables, options, expected
):
    counter = "" if "key" in options else ", number serial"
    database.run(f"create table t (id int primary key, score int, salary int {counter})")
    database.run("insert into t values (1, 0, 99)")
    columns = {"id": int, "score": int}
    failing = peerdisco.from_items([0]).map(lambda zero: {"id": 1 // zero}, schema=columns)
    for _ledger_then_table in range(2):
        with pytest.raises(BadQuery, match="permission denied") as refusal:
            write(failing, **options)
        database.run(str(refusal.value).partition("to run: ")[2])
    assert database.run("select has_column_privilege('scorer', 't', 'salary', 'insert')") == [
        (False,)
    ]
    write([{"id": 2, "score": 7}], **options)
    assert database.run("select id, score, salary from t order by id") == expected


@pytest.mark.ci
def test_a_write_of_unknown_columns_needs_some_privilege_early(database, restricted_user):
    database.run("create table t (id int); grant create on schema public to scorer")
    with pytest.raises(BadQuery, match="GRANT INSERT ON"):
        write(peerdisco.from_items([0]).map(lambda zero: {"id": 1 // zero}))


def test_many_rows_without_temporary_tables_are_refused(database, monkeypatch, temporary_tables):
    limit = "peerdisco.dataset.databases.postgres.new_rows.PARAMETER_BYTES_MAX"
    monkeypatch.setattr(limit, 100)
    database.run("create table t (value int primary key)")
    ((may_create,),) = database.run("select has_database_privilege('postgres', 'temporary')")
    if may_create:
        write(range(100), mode="upsert", key="value")
    else:
        with pytest.raises(BadQuery, match="grant TEMPORARY"):
            write(range(100), mode="upsert", key="value")
    assert database.run("select count(*) from t") == [(100 if may_create else 0,)]


@pytest.mark.ci
def test_a_new_table_that_differs_only_in_case_gives_a_warning(database):
    database.run('create table "Orders" (value int)')
    with pytest.warns(UserWarning, match="although the table 'Orders' exists"):
        write([1], "orders")
