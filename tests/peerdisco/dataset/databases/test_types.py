"""Values cross between PostgreSQL and datasets unchanged, or the error names them."""

from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal

import pytest
from hypothesis import HealthCheck, given, settings

import peerdisco
from peerdisco import BadQuery
from tests.peerdisco.dataset.databases.inline import read, rows_of, write
from tests.peerdisco.dataset.databases.values import (
    AWKWARD,
    COLUMNS,
    CREATE_TYPES,
    DEFINITION,
    PLACEHOLDERS,
    ROWS,
    comparable,
)

pytestmark = pytest.mark.slow


@pytest.mark.ci
@pytest.mark.filterwarnings("ignore:.* has an interval such as")  # Only lengths are compared.
def test_every_type_crosses_in_both_directions(database):
    compared = ", ".join(map(comparable, COLUMNS))
    database.run(
        f"{CREATE_TYPES}; create table original ({DEFINITION}); create table copied (like original)"
    )

    @settings(max_examples=15, suppress_health_check=list(HealthCheck))
    @given(ROWS)
    def check(rows):
        database.run("truncate original; drop table if exists created")
        for row in rows:
            database.run(f"insert into original values ({PLACEHOLDERS})", row)
        dataset = read("select * from original")
        for row, found in zip(rows, rows_of(dataset), strict=True):
            for name, value in zip(COLUMNS, row, strict=True):
                if "json" not in name:
                    assert value == found[name] or repr(value) == repr(found[name]), name
        for table in ("copied", "created"):
            write(dataset, table, mode="replace")
            missing = f"select {compared} from original except all select {compared} from {table}"
            assert [(0,)] == database.run(f"select count(*) from ({missing}) missing")
            assert [(len(rows),)] == database.run(f"select count(*) from {table}")
        write(read("table original", schema=dict.fromkeys(COLUMNS, str)), "copied", mode="replace")
        printed = "select t::text from {} t order by 1"
        assert database.run(printed.format("copied")) == database.run(printed.format("original"))

    check()


def test_an_array_read_as_text_keeps_unicode_spaces(database):
    elements = ["a\x85", "\xa0b", "\u2003", "\x1c"]
    database.run("create table original (value text[]); create table t (like original)")
    database.run("insert into original values (%s)", [elements])
    write(read("table original", schema={"value": str}))
    assert database.run("table t") == [(elements,)]


def test_a_single_text_column_keeps_nulls_and_awkward_strings(database):
    values = [*reversed(AWKWARD), None, None]
    write(values)
    assert values == [value for (value,) in database.run("select * from t")]
    assert values == rows_of(read("select * from t"))


def test_the_scale_of_a_numeric_column_comes_from_all_batches(database, monkeypatch):
    monkeypatch.setattr("peerdisco.dataset.databases.postgres.exporting.BATCH_BYTES", 1)
    numbers = read("select unnest('{NULL,1,-0.125,20.5}'::numeric[]) as value")
    assert [Decimal("21.375")] == rows_of(numbers.group_by().agg(value="sum(value)"))
    write(numbers)
    write([Decimal("0.00001")])  # The created column must not have that scale.
    assert [(Decimal("21.37501"),)] == database.run("select sum(value) from t")


@pytest.mark.ci
def test_json_keeps_all_its_digits(database):
    digits = "0.12345678901234567891"
    database.run("create table t (text text, nested jsonb)")
    rows = read(f"select '[{digits}]'::jsonb as j, {digits} as n")
    write(rows.select(text="j", nested="{j: j, n: [n], m: map {'k': date '2026-01-02'}}"))
    nested = f'{{"j": [{digits}], "m": {{"k": "2026-01-02"}}, "n": [{digits}]}}'
    assert [(f"[{digits}]", nested)] == database.run("select text, nested::text from t")


def test_the_last_instant_of_the_year_9999_is_read_in_any_time_zone(database):
    for moment in (datetime.max.replace(tzinfo=UTC), datetime.min.replace(tzinfo=UTC)):
        assert [moment] == rows_of(read("select %s as value", params=[moment]))


@pytest.mark.ci("infinity-date", "-infinity-timestamptz")
@pytest.mark.parametrize(
    ("text", "sql_type"),
    [
        ("infinity", "date"),
        ("-infinity", "timestamptz"),
        ("0044-03-15 BC", "date"),
        ("0044-03-15 12:00:00 BC", "timestamp"),
        ("24:00:00", "time"),
        ("0-1", "interval"),
        ("1-0", "interval year"),
        ("+1-1 +2 +3:00:00.5", "interval(1)"),
        ("12000-01-01", "date"),
        ("{infinity,NULL,2026-01-02}", "date[]"),
        ('{{"a b",NULL},{"NULL","\\""}}', "text[]"),
        ("NaN", "numeric"),
        ("NaN", "numeric(5,2)"),
        ("1" * 39, "numeric"),
        ("{{1,2},{3,4}}", "int[]"),
        ("[0:1]={1,2}", "int[]"),
    ],
)
def test_a_value_that_a_dataset_cannot_hold_is_refused_or_read_as_text(database, text, sql_type):
    statement = f"select '{text}'::{sql_type} as odd"
    with pytest.raises(BadQuery, match="the column 'odd'") as refusal:
        read(statement)
    assert text in str(refusal.value) or sql_type.endswith(("date[]", "text[]"))
    as_text = read(statement, schema={"odd": str})
    assert [{"odd": text}] == rows_of(as_text)
    database.run(f"create table t (odd {sql_type})")
    write(as_text)
    assert [(True,)] == database.run(f"select odd = '{text}' from t")


@pytest.mark.ci
@pytest.mark.parametrize(
    ("value", "sql_type", "shown"),
    [
        (1.005, "numeric(9,2)", "1.005"),
        ([1.005], "numeric(9,2)[]", "1.005"),
        (1.005, "numeric(60,2)", "1.005"),
        (1.005, "money", "1.005"),
        ("1.005", "money", "1.005"),
        ("01:02:03.7+00", "timetz(0)", "03.7"),
        ("{{1.005}}", "numeric(9,2)[]", "1.005"),
        ("2026-01-02 03:04:05.6", "timestamp(0)", "05.6"),
        ("1 year 2 mons", "interval year", "2 mons"),
        (150, "numeric(5,-2)", "150"),
        (5.5, "bigint", "5.5"),
        (40_000, "smallint", "40000"),
        (2**53 + 1, "float8", "9007199254740993"),
        (0.123456789012, "real", "0.123456789012"),
        (Decimal("0.12345678901234567891"), "float8", "0.12345678901234567891"),
        ({"a": float("nan")}, "jsonb", "nan"),
        (2, "bool", "2"),
        (datetime(2026, 1, 2, 3, tzinfo=UTC), "date", "2026"),
        (datetime(2026, 1, 2, 3, 4, 5, 600, UTC), "timestamptz(3)", "05.000600"),
        (time(1, 2, 3, 4), "time(0)", "03.000004"),
        (timedelta(seconds=90), "interval day to minute", "0:01:30"),
        ("ab  ", "varchar(2)", "'ab  '"),
        ("a\0b", "text", r"a\x00b"),
        ([["a"]], "text[]", "[['a']]"),
    ],
)
def test_a_value_that_the_server_would_change_is_refused(database, value, sql_type, shown):
    database.run(f"create table t (odd {sql_type})")
    with pytest.raises(BadQuery, match="the column 'odd'") as refusal:
        write([{"odd": None}, {"odd": value}])
    assert shown in str(refusal.value)
    assert [] == database.run("select 1 from t")


def test_values_of_other_types_are_converted_if_nothing_is_lost(database):
    cases = {
        "float8": (5, "5"),
        "bigint": (5.0, "5"),
        "real": (0.1, "0.1"),
        "numeric(9,2)": (0.1, "0.10"),
        "date": ("2026-03-04", "2026-03-04"),
        "timestamp": (date(2026, 3, 4), "2026-03-04 00:00"),
        "timestamptz": (datetime.fromisoformat("2026-03-04 05:00"), "2026-03-04 05:00Z"),
        "interval": ("0-1", "0-1"),
        "jsonb": ({"a": [1, None]}, '{"a": [1, null]}'),
    }
    columns = ", ".join(f'"{name}" {name}' for name in cases)
    database.run(f"create table t ({columns})")
    write([{name: value for name, (value, _) in cases.items()}])
    for name, (_, text) in cases.items():
        assert [(True,)] == database.run(f'select "{name}" = %s from t', [text]), name


@pytest.mark.ci
@pytest.mark.parametrize(
    ("value", "text"),
    [
        (1e15, "1000000000000000"),
        (-2.5e21, "-2500000000000000000000"),
        (Decimal("0.00000010"), "0.00000010"),
        (Decimal("0E-10"), "0.0000000000"),
        (2**63 - 1, "9223372036854775807"),
    ],
)
def test_whole_numbers_and_decimals_are_written_without_an_exponent(database, value, text):
    database.run("create table t (plain text, listed text[], document json)")
    write([{"plain": value, "listed": [value], "document": {"n": value}}])
    ((plain, listed, number),) = database.run("select plain, listed, document ->> 'n' from t")
    assert (plain, listed, number.removesuffix(".0")) == (text, [text], text)


@pytest.mark.ci
def test_a_text_column_receives_the_text_of_a_csv_file_or_nothing(database, tmp_path):
    rows = [("1.10", "2026-01-02T03:04:05+02:00", 1), ("2.5", "2026-01-03T03:04:05+01:00", 2)]
    lines = ["Edition,announced,n", *(",".join(map(str, row)) for row in rows)]
    (tmp_path / "releases.csv").write_text("\n".join(lines))
    database.run("create table t (edition varchar(9), announced text, n int)")
    releases = peerdisco.read((tmp_path / "releases.csv").as_uri())
    with pytest.raises(BadQuery, match=r"'Edition'.*may have lost its text"):
        write(releases.filter("edition > 1"))
    write(releases.filter("n > 0"))
    assert database.run("table t order by n") == rows


@pytest.mark.ci
def test_a_text_column_accepts_numbers_that_are_not_from_the_csv_file(database, tmp_path):
    (tmp_path / "orders.csv").write_text("id,price\n1,1.10\n")
    database.run("create table t (id text, batch text, shop text, tags text[])")
    orders = peerdisco.read((tmp_path / "orders.csv").as_uri(), schema={"id": int})
    joined = orders.join(peerdisco.from_items([{"id": 1, "shop": 3}]), on="id")
    swapped = orders.select(price="id", id="price").select(batch="id")
    with pytest.raises(BadQuery, match="may have lost its text"):
        write(orders.select(tags="[price]"))
    write(joined.select("id", "shop", batch="7"))
    write(joined.select("id", batch="price"))
    write(swapped)
    assert database.run("table t order by batch, id") == [
        ("1", "1.10", None, None),
        (None, "1.10", None, None),
        ("1", "7", "3", None),
    ]


@pytest.mark.parametrize(("kind", "zone"), [("timestamp", ""), ("timestamptz", "+00")])
def test_a_leap_second_is_refused(database, kind, zone):
    database.run(f"create table t (value {kind})")
    with pytest.raises(BadQuery):
        write([f"2026-01-01 23:59:60{zone}"])
