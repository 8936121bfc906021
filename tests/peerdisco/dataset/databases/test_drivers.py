"""Values that pass through Arrow equal those that the database prints, or they are refused."""

import ast
import os
import re
from functools import partial

import pytest

pytest.importorskip("duckdb")
pytest.importorskip("adbc_driver_sqlite")
pytest.importorskip("adbc_driver_postgresql")

import duckdb
import psycopg
import pyarrow as pa
from adbc_driver_duckdb import dbapi as adbc_duckdb
from adbc_driver_postgresql import dbapi as adbc_postgres
from adbc_driver_sqlite import dbapi as adbc_sqlite

from peerdisco import BadQuery
from peerdisco.dataset.databases import dbapi
from peerdisco.dataset.databases.arrow_batches import ArrowDriver
from peerdisco.dataset.databases.statement import Statement
from peerdisco.dataset.sources.declared import arrow_type
from peerdisco.dataset.tables.schemas import conformed

both_paths = pytest.mark.parametrize("arrow", [True, False], ids=["arrow", "rows"])


def fetch(statement, connect, arrow, **schema):
    """Return the last column as the task of `read_sql` stores it, without the cost of a job."""
    declared = {name: arrow_type(name, kind) for name, kind in schema.items()}
    read_rows = ArrowDriver(connect).read_rows if arrow else partial(dbapi.read_rows, connect)
    tables = []
    final = read_rows(Statement(statement, None, declared), tables.append)
    return pa.concat_tables(conformed(table, final) for table in tables).columns[-1]


def follow_advice(value, connect, arrow):
    """Return a value that is refused at first, after making the changes that the error suggests."""
    with pytest.raises(BadQuery, match="column 'x'") as raised:
        fetch(f"select {value} as x", connect, arrow)
    advice = str(raised.value)
    schema = re.search(r"schema=(\{.*\})", advice)
    cast = re.search(r'"x"::\w+' if schema else r'"x"::\w+|to_json\("x"\)', advice)
    statement = f"select {cast[0] if cast else 'x'} as x from (select {value} as x) t"
    return fetch(statement, connect, arrow, **ast.literal_eval(schema[1] if schema else "{}"))[0]


def connect_to_shop():
    return adbc_postgres.connect(os.environ["SHOP"])


class Disguised:
    """Wraps a connection or a cursor, to imitate a driver that we have not installed."""

    def __init__(self, wrapped, **overrides):
        self._wrapped = wrapped
        vars(self).update(overrides)

    def __getattr__(self, name):
        return getattr(self._wrapped, name)


def connect_with_old_driver():
    """In version 1.11, the driver's fields have no metadata for the types that it converts."""
    connection = connect_to_shop()
    cursor = connection.cursor()

    def strip(field):
        kind = field.type
        if pa.types.is_struct(kind):
            kind = pa.struct(map(strip, kind))
        return pa.field(field.name, pa.list_(kind.value_type) if pa.types.is_list(kind) else kind)

    def fetch_record_batch():
        table = cursor.fetch_arrow_table()
        return table.cast(pa.schema(map(strip, table.schema))).to_reader()

    old_cursor = Disguised(cursor, fetch_record_batch=fetch_record_batch, _results=None)
    return Disguised(connection, cursor=lambda: old_cursor)


@pytest.fixture
def shop(database):
    database.run(
        "create type mood as enum ('sad'); create domain cash as money;"
        "create type visit as (n bigint, m mood, day date); create type bill as (total money);"
        "create type sale as (price cash, n int); create type item as (id uuid, price numeric)"
    )
    return database


@both_paths
def test_exact_types_of_postgres_are_accepted(shop, arrow):
    for value in (
        *("true", "32767::int2", "2147483647", "9007199254740993", "7::oid", "0.5::float4"),
        *("0.1::float8", "'é'", "'a'::char(3)", "'a'::varchar", "'a'::name", "'\\x00'::bytea"),
        *("date '0001-01-01'", "time '23:59:59.999999'", "timestamp '9999-12-31 01:02:03.000004'"),
        *("timestamptz '2026-01-01 12:00+02'", "interval '-1 day 2 seconds'"),
    ):
        with psycopg.connect(shop.url) as judge:
            ((expected,),) = judge.execute(f"select {value}", binary=True)
        assert fetch(f"select {value} as x", connect_to_shop, arrow)[0].as_py() == expected
    for value in ("'sad'::mood", "'[1.10]'::json", "'[1.10]'::jsonb", "md5('')::uuid"):
        expected = [shop.psql(f"select {value}")]
        assert fetch(f"select {value} as x", connect_to_shop, arrow).to_pylist() == expected
    visit = fetch("select row(1, 'sad', null)::visit as x", connect_to_shop, arrow)
    assert visit.to_pylist() == [{"n": 1, "m": "sad", "day": None}]
    declared = {"x": "struct(id varchar, price varchar)"} if arrow else {}
    item = fetch("select row(md5(''), 1.5)::item as x", connect_to_shop, arrow, **declared)
    assert item.to_pylist() == [{"id": shop.psql("select md5('')::uuid"), "price": "1.5"}]


@pytest.mark.ci
def test_money_is_refused_without_arrow_too(shop):
    with pytest.raises(BadQuery, match="decimal point"):
        fetch("select row(12.34)::bill as x", connect_to_shop, False)


@both_paths
def test_the_advice_for_other_types_of_postgres_works(shop, arrow):
    for value in (
        *("inet '10.0.0.1/8'", "timetz '01:00+02'", "B'101'", "int4range(1, 5)", "'now'::regproc"),
        *("xml '<a/>'", "4294967295::oid", "time '24:00'", "date 'infinity'"),
        *("row(12.34)::bill", "array[12.34::cash]", "array[row(12.34)::bill]"),
    ):
        assert follow_advice(value, connect_to_shop, arrow).as_py() == shop.psql(f"select {value}")
    for value, expected in (
        ("12.34::money", "Decimal('12.34')"),
        ("array['sad'::mood]", "['sad']"),
        ("array[1.50]", "['1.50']"),
        ("array[row(1, 'sad', null)::visit]", "[{'n': 1, 'm': 'sad', 'day': None}]"),
        ("row(1)", """'{"f1":1}'"""),
    ):
        assert repr(follow_advice(value, connect_to_shop, arrow).as_py()) == expected


@both_paths
def test_schema_accepts_a_doubtful_type_but_cannot_reinterpret_it(shop, arrow):
    def fetch_as(value, kind):
        return fetch(f"select {value} as x", connect_to_shop, arrow, x=kind)[0].as_py()

    assert fetch_as("macaddr '41:41:41:41:41:41'", bytes) == b"AAAAAA"
    assert fetch_as("xml '<a/>'", str) == "<a/>"
    assert fetch_as("row(12.34, 1)::sale", "struct(price int, n int)") == {"price": 1234, "n": 1}
    for value, kind in (
        ("row(12.34, 1)::sale", "struct(price decimal(9, 2), n int)"),
        ("array[row(12.34, 1)::sale]", "struct(price double, n int)[]"),
        ("macaddr '41:41:41:41:41:41'", str),
        ("12.34::money", "decimal(9, 2)"),
        ("array[12.34::cash]", "decimal(9, 2)[]"),
    ):
        with pytest.raises(BadQuery, match="column 'x'"):
            fetch_as(value, kind)


@pytest.mark.ci
def test_money_from_an_old_driver_is_refused(shop):
    with pytest.raises(BadQuery, match="too old"):
        fetch("select 12.34::money as x", connect_with_old_driver, True)


@both_paths
def test_an_old_driver_needs_schema_only_for_bigints_and_lists(shop, arrow):
    assert fetch("select 'a' as s, 1 as x", connect_with_old_driver, arrow).to_pylist() == [1]
    assert follow_advice("1::bigint", connect_with_old_driver, arrow).as_py() == 1
    assert follow_advice("array[1]", connect_with_old_driver, arrow).as_py() == [1]
    for value in ("row(12.34)::bill", "date 'infinity'"):
        with pytest.raises(BadQuery, match="column 'x'"):
            fetch(f"select {value} as x", connect_with_old_driver, arrow)


def test_only_a_mismatch_of_postgres_is_kept_from_being_retried(shop):
    late = "select case when n > 5000 then {} end as x from generate_series(1, 6000) n"
    for value in ("('x' || n)::int", "interval '3000000 hours'"):
        with pytest.raises(BadQuery, match="convert a value"):
            fetch(late.format(value), connect_to_shop, True)
    with pytest.raises(BadQuery, match="column 'x'"):
        fetch(late.format("interval '3000000 hours'"), connect_to_shop, False)
    for arrow, kind in ((True, OSError), (False, adbc_postgres.OperationalError)):
        with pytest.raises(kind):
            fetch(late.format("pg_terminate_backend(pg_backend_pid())"), connect_to_shop, arrow)


@pytest.mark.parametrize("connect", [duckdb.connect, adbc_duckdb.connect], ids=["own", "adbc"])
def test_every_type_of_duckdb_is_exact_or_refused(connect):
    refused = set()
    with duckdb.connect() as judge:
        for name in judge.sql("from test_all_types()").columns:
            statement = f'select "{name}" as x from test_all_types()'
            try:
                fetched = pa.table({"x": fetch(statement, connect, True)})
            except BadQuery:
                refused.add(name)
                continue
            judge.register("fetched", fetched)
            kind = judge.sql(statement).types[0]
            restored = f"select x::{kind}" if name != "geometry" else "select st_geomfromwkb(x)"
            expected = judge.sql(statement).select("x::varchar").fetchall()
            assert judge.sql(f"{restored}::varchar from fetched").fetchall() == expected, name
    by_value = {"hugeint", "time", "time_ns", "interval"}
    assert refused == {"uhugeint", "bignum", "bit", "time_tz"} | by_value


@pytest.mark.ci
@pytest.mark.parametrize(
    ("connect", "arrow"),
    [(duckdb.connect, True), (adbc_duckdb.connect, True), (adbc_duckdb.connect, False)],
    ids=["own", "adbc-arrow", "adbc-rows"],
)
def test_the_advice_for_types_that_duckdb_changes_works(connect, arrow):
    for value, expected in (
        ("[{city: 'Oslo'}::variant]", '[{"city":"Oslo"}]'),
        ("~0::uhugeint", str(2**128 - 1)),
        ("union_value(a := '101'::bit)", "101"),
        ("'infinity'::timestamp_ns", "infinity"),
    ):
        assert follow_advice(value, connect, arrow).as_py() == expected


@both_paths
def test_duckdb_names_its_types_through_adbc(arrow):
    read = partial(fetch, connect=adbc_duckdb.connect, arrow=arrow)
    prepared = "create temp table t as select 'é;' a, 1::bit b, 2 n; select {} x from t; -- end"
    assert read(prepared.format("sum(n)")).to_pylist() == [2]
    assert read("select map {1: 0.5::double}").to_pylist() == [[(1, 0.5)]]
    assert read("call range(1)").to_pylist() == [0]
    for statement in (prepared.format("b"), "call repeat_row(1::bit, num_rows = 1)"):
        with pytest.raises(BadQuery, match="the column"):
            read(statement)


def test_values_of_duckdb_that_do_not_convert_are_errors():
    for statement, schema in (
        ("select interval 3000000 hours as x", {}),  # Its nanoseconds wrap around.
        ("select date 'infinity' as x", {"x": str}),
        ("select 'a'::int as x", {}),
    ):
        with pytest.raises(BadQuery, match=r"column 'x'|failed to convert"):
            fetch(statement, adbc_duckdb.connect, True, **schema)


@pytest.mark.ci
@pytest.mark.parametrize("connect", [duckdb.connect, adbc_duckdb.connect], ids=["own", "adbc"])
def test_intervals_of_duckdb_that_wrap_around_to_valid_values_are_refused(connect):
    largest = f"to_microseconds({2**63 - 1})"
    late = f"if(range = 300_000, to_microseconds({-(2**61)}), to_seconds(1))"
    for value in (largest, f"[{{a: {largest}}}]", late):
        statement = f"select interval 1 day, {value} as x from range(300_001); -- end"
        with pytest.raises(BadQuery, match="'x' has an interval with too many hours"):
            fetch(statement, connect, True)
    assert follow_advice(largest, connect, True).as_py() == "2562047788:00:54.775807"
    ordered = fetch("select to_days(range) x from range(5000) order by x desc;", connect, True)
    assert [value.days for value in ordered.to_pylist()] == list(range(4999, -1, -1))
    with pytest.raises(BadQuery, match="the column"):
        fetch(f"call repeat_row({largest}, num_rows = 1)", connect, True)


@pytest.mark.ci
@pytest.mark.parametrize("connect", [duckdb.connect, adbc_duckdb.connect], ids=["own", "adbc"])
def test_a_column_named_like_a_change_does_not_hide_the_types_of_duckdb(connect):
    statement = "select to_days(t.update) from (select 3 as update) t"
    assert fetch(statement, connect, True)[0].as_py().days == 3


@pytest.mark.ci
def test_describing_a_query_does_not_consume_a_registered_stream():
    def connect():
        connection = duckdb.connect()
        connection.register("numbers", pa.table({"n": [1, 2]}).to_reader())
        return connection

    assert len(fetch("select to_days(n::int) from numbers", connect, True)) == 2


@pytest.mark.ci
@both_paths
def test_a_mixed_column_of_sqlite_is_refused_unless_schema_names_it(arrow):
    numbers = "with recursive t(n) as (select 1 union all select n + 1 from t where n < 1100) "
    read = partial(fetch, connect=adbc_sqlite.connect, arrow=arrow)
    for value in ("iif(n = 2, 7, ';')", "iif(n = 1100, 0.1, 'a')", "iif(n = 9, 'a', x'61')"):
        with pytest.raises(BadQuery, match="'x' may mix several types"):
            read(f"{numbers} select 'a', {value} as x from t; -- the end;")
    assert read(numbers + "select iif(n = 2, 7, 'a') x from t", x=str)[1].as_py() == "7"
    assert read(numbers + "select iif(n = 2, null, '7') x from t")[0].as_py() == "7"
    assert "BINARY" in read("pragma collation_list").to_pylist()

    def connect():
        connection = adbc_sqlite.connect()
        with connection.cursor() as cursor:
            cursor.execute("create table t(x)")
        return connection

    with pytest.raises(BadQuery, match="cannot be checked"):
        fetch("insert into t values ('a'), (7) returning x", connect, arrow)


@pytest.mark.ci
@both_paths
def test_sqlite_is_checked_but_an_unknown_driver_is_not(arrow):
    numbers = "with recursive t(n) as (select 1 union all select n + 1 from t where n < 1100) "
    rounded = numbers + "select iif(n = 1, 0.5, 9007199254740993) as x from t"
    with pytest.raises(BadQuery, match="'x' may mix"):
        fetch(rounded, adbc_sqlite.connect, arrow)
    with pytest.raises(BadQuery, match="column 'x' does not fit"):
        fetch(numbers + "select n, iif(n < 1100, null, 'a') x from t", adbc_sqlite.connect, arrow)
    with pytest.raises(BadQuery, match=r"'x' has a value that is invalid.*Connect with sqlite3"):
        fetch(
            numbers + "select iif(n < 1100, 'a', x'ff') x from t", adbc_sqlite.connect, arrow, x=str
        )
    info = {"vendor_name": "SQLite", "driver_name": "ADBC Flight SQL Driver"}
    connection = Disguised(adbc_sqlite.connect(), adbc_get_info=lambda: info)
    assert len(fetch(rounded, lambda: connection, arrow)) == 1100
