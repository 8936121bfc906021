"""A long list of constants gives the results of plain DuckDB, without comparing each pair."""

import sqlite3
from contextlib import closing, contextmanager
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from functools import partial
from random import Random
from unittest.mock import Mock
from uuid import UUID

import pytest

duckdb = pytest.importorskip("duckdb")
pa = pytest.importorskip("pyarrow")
parquet = pytest.importorskip("pyarrow.parquet")

from peerdisco import BadQuery, from_items, query, read, sql  # noqa: E402 - after the skips
from peerdisco.dataset.sql import list_lookups  # noqa: E402
from peerdisco.dataset.sql.bare_dates import remove_quoted_text  # noqa: E402
from peerdisco.dataset.sql.conditions import count_listed_values  # noqa: E402
from peerdisco.dataset.sql.engine import Engine, Query  # noqa: E402
from peerdisco.dataset.sql.expressions import expression, parse_tree, walk_tree  # noqa: E402
from peerdisco.dataset.sql.list_lookups import ListLookups  # noqa: E402
from peerdisco.dataset.sql.long_lists import ITEMS_MIN  # noqa: E402
from tests.differential.two_plans import OPTIONS, by_stages, collect, compare_plans  # noqa: E402
from tests.statements import without_statements  # noqa: E402

pytestmark = pytest.mark.usefixtures("one_engine")


def listed(items):
    return ", ".join(map(str, items))


def constants(values):
    return str(duckdb.ConstantExpression(list(values)))[1:-1]


LONG = range(ITEMS_MIN)
EVEN = listed(2 * n for n in LONG)
NAMES = listed(f"'n{2 * n}'" for n in LONG)
DAYS = [date(2020, 1, 1) + timedelta(3 * n) for n in LONG]
FLOATS = [Random(n).uniform(-1, 1) * 10 ** (n % 40 - 20) for n in LONG]

NUMBERS = {
    "small integers": listed(n % 100 for n in LONG),
    "wide integers": listed([*LONG, 2**24 + 1, 2**53 + 1, -(2**63), 2**64 - 1, 5]),
    "decimals": listed(n / 8 - 2 for n in LONG),
    "typed decimals": constants(Decimal(n) / 8 - 2 for n in LONG),
    "floats": listed(FLOATS),
    "typed floats": constants([*FLOATS, float("nan"), -0.0]),
    "digits": listed(f"'{n}'" for n in LONG),
}
TIMES = {
    "dates": constants(DAYS),
    "date literals": listed(f"date '{day}'" for day in DAYS),
    "date strings": listed(f"'{day}'" for day in DAYS),
    "zoned times": constants(datetime(2020, 1, 1, tzinfo=UTC) + timedelta(n / 2) for n in LONG),
}
OTHERS = {
    "strings": constants(["", *(f"it's {n}, (\\é" for n in LONG)]),
    "UUIDs": constants(UUID(int=n) for n in LONG),
    "bytes": constants(bytes([n]) for n in LONG),
    "intervals": constants(map(timedelta, LONG)),
    "nulls": listed("null" for _ in LONG),
}
MOMENTS = ["2020-01-02", "2020-01-04", "2020-01-04 01:00"]
COLUMNS = {
    "TINYINT": ([-2, 0, 7, 127], NUMBERS),
    "BIGINT": ([7, 2**53, 2**53 + 1, -(2**63)], NUMBERS),
    "UBIGINT": ([7, 2**64 - 1], NUMBERS),
    "DECIMAL(18, 3)": ([7, -1.125, 1.126], NUMBERS),
    "FLOAT": ([*FLOATS[::9], 2**24, 0.125, "nan", "-0.0"], NUMBERS),
    "DOUBLE": ([*FLOATS, 2**53, 0.125, "nan", "-0.0"], NUMBERS),
    "TEXT": ([7, "07", 1000], NUMBERS),
    "DATE": ([*MOMENTS, "5000000-01-01", "infinity"], TIMES),
    "TIMESTAMP": (MOMENTS, TIMES),
    "TIMESTAMP_NS": (MOMENTS, TIMES),
    "TIMESTAMPTZ": (MOMENTS, TIMES),
    "VARCHAR": (["", "it's 3, (\\é", "2020-01-04"], OTHERS | TIMES),
    "BLOB": (["a", "aa"], OTHERS),
    "UUID": ([UUID(int=3), UUID(int=999)], OTHERS),
    "INTERVAL": (["24 hours", "1 hour"], OTHERS),
}
"""For each type, some values of a column, and the lists in which they are searched."""
SEARCHES = ("x in ({})", "x not in ({}, null)", "x in [null, {}]", "x in array[{}]::double[]")


@pytest.fixture(scope="module", autouse=True)
def _without_shortcuts():
    """Replace the fixture that turns statements off."""


@pytest.fixture
def statements(monkeypatch):
    """The statements that DuckDB has run."""
    texts = []
    using = ListLookups.using

    @contextmanager
    def recording(*arguments):
        with using(*arguments) as text:
            texts.append(text)
            yield text

    monkeypatch.setattr(ListLookups, "using", recording)
    return texts


def assert_looked_up(statements):
    assert any("peerdisco_look_up" in text for text in statements)
    assert max(remove_quoted_text(text).count(",") for text in statements) < ITEMS_MIN


@pytest.fixture(scope="module")
def orders(tmp_path_factory):
    numbers = [None if n % 50 == 7 else n * 7919 % 600 for n in range(600)]
    names = [None if n is None else f"n{n}" for n in numbers]
    table = pa.table({"id": range(600), "n": numbers, "s": names})
    path = tmp_path_factory.mktemp("lists") / "orders.parquet"
    parquet.write_table(table, path, row_group_size=100)
    return read(path), table


def outcome(compute):
    try:
        return compute()
    except (duckdb.Error, BadQuery) as error:
        return str(error).partition(":")[0]


@pytest.mark.ci("FLOAT", "VARCHAR")
@pytest.mark.parametrize("sql_type", COLUMNS)
def test_results_and_errors_are_those_of_duckdb(sql_type, statements):
    values, lists = COLUMNS[sql_type]
    rows = f"(SELECT unnest([{constants(map(str, values))}, NULL]::{sql_type}[]) AS x)"
    engine = Engine()
    schema = pa.schema({"found": pa.bool_()})

    def run(search):
        text = f"SELECT {expression(search).text} AS found FROM {rows}"
        return pa.concat_tables(engine.run(Query(schema, text, {})))["found"].to_pylist()

    with duckdb.connect() as judge:
        judge.execute("SET TimeZone = 'UTC'; SET disabled_optimizers = 'in_clause'")

        def expect(search):
            return [found for (found,) in judge.sql(f"SELECT {search} FROM {rows}").fetchall()]

        for name, items in lists.items():
            for form in SEARCHES:
                search = form.format(items)
                assert outcome(partial(run, search)) == outcome(partial(expect, search)), (
                    name,
                    form,
                )
    assert any("peerdisco_look_up" in text for text in statements) == (sql_type != "INTERVAL")


QUERIES = {
    "filter": f"select id from t where n in ({EVEN})",
    "negation": f"select id from t where s not in ({NAMES})",
    "null item": f"select id, n in ({EVEN}, null), s not in (null, {NAMES}) from t",
    "or": f"select id from t where n + 1 in ({EVEN}) or upper(s) = 'N4' or s in ({NAMES})",
    "chain": f"select id from t where id = 7 or n = {EVEN.replace(',', ' or n =')} or s = 'n5'",
    "negated chain": f"select id from t where not (s = {NAMES.replace(',', ' or s =')})",
    "case": f"select id, case when n in ({EVEN}) then 1 when s in ({NAMES}) then 2 end from t",
    "nested": f"select id from t where (case when s in ({NAMES}) then n + 2 end) in ({EVEN})",
    "aggregate": f"select id % 7, count(*) filter (where s in ({NAMES})) from t group by 1",
    "having": f"select id % 99 from t group by 1 having min(n) in ({EVEN})",
    "group": f"select n in ({EVEN}), count(*) from t group by n in ({EVEN})",
    "window": f"select id, sum(id) over (partition by n in ({EVEN})) from t",
    "join": f"select a.id, b.id from t a left join t b on a.n = b.id and a.id - b.n in ({EVEN})",
}


@pytest.mark.quick("filter")
@pytest.mark.ci
@pytest.mark.parametrize("name", QUERIES)
def test_a_query_returns_the_rows_of_sqlite_in_all_plans(orders, name, statements):
    dataset, table = orders
    text = f"{QUERIES[name]} order by 1 nulls first"
    with closing(sqlite3.connect(":memory:")) as judge:
        judge.execute("create table t (id, n, s)")
        judge.executemany("insert into t values (:id, :n, :s)", table.to_pylist())
        expected = judge.execute(text).fetchall()
    result = query(text, t=dataset)
    assert compare_plans(result, is_ordered=True).threads
    assert [tuple(row.values()) for row in collect(result).to_pylist()] == expected
    assert_looked_up(statements)


@pytest.mark.ci
@pytest.mark.parametrize("container", [list, tuple, set])
@pytest.mark.parametrize(
    "condition",
    [
        "n in $wanted",
        "list_contains($wanted::int[], n)",
        "list_transform([n], lambda v: v in $wanted)[1]",
    ],
)
def test_a_parameter_keeps_the_order_of_the_rows(orders, condition, container, statements):
    dataset, table = orders
    wanted = container(range(600, 0, -2))
    expected = [row for row in table.to_pylist() if row["n"] in wanted]
    kept = dataset.filter(sql(condition, wanted=wanted))
    with without_statements():
        assert list(kept.collect(**OPTIONS)) == expected
    assert by_stages(kept).to_pylist() == collect(kept).to_pylist() == expected
    assert_looked_up(statements)


def test_threads_keep_the_order_of_the_rows(tmp_path, statements):
    numbers = [n * 7919 % 400 for n in range(400_000)]
    table = pa.table({"id": range(len(numbers)), "n": numbers})
    parquet.write_table(table, tmp_path / "t.parquet", row_group_size=10_000)
    kept = read(tmp_path / "t.parquet").filter(f"n in ({EVEN})").select("id")
    assert max(compare_plans(kept, is_ordered=True, repeats=3).threads) > 1
    assert_looked_up(statements)


@pytest.mark.ci
def test_a_scan_receives_the_bounds_of_the_list(orders, statements):
    collect(orders[0].filter(f"id in ({listed(n + 150 for n in LONG)})"))
    assert f">= '150'::BIGINT AND CAST(id AS BIGINT) <= '{149 + ITEMS_MIN}'" in statements[-1]


@pytest.mark.ci
def test_a_guard_still_protects_the_operand(statements):
    texts = from_items({"s": ["2", "none", "3"]})
    found = texts.select(found=f"case when s <> 'none' then s::int in ({EVEN}) end")
    assert by_stages(found)["found"].to_pylist() == [True, None, False]
    assert_looked_up(statements)


@pytest.mark.ci
@pytest.mark.parametrize(
    ("column", "item", "message"),
    [
        ("n", "'15.5'", "would be rounded"),
        ("n", "'15x'", "Could not convert string '15x'"),
        ("day", "'2020-02-02 12:00'", "lose its time of day"),
        ("day::timestamp", "'2020-02-02 00:00+01:00'", "offset would be ignored"),
        ("n", "5 5", 'syntax error at or near "5"'),
    ],
)
def test_a_wrong_item_in_the_middle_is_refused(column, item, message):
    items = [f"'{value}'" for value in (LONG if column == "n" else DAYS)]
    items.insert(ITEMS_MIN // 2, item)
    rows = from_items({"n": [-1], "day": [date(2019, 1, 1)]})
    with pytest.raises(Exception, match=message):
        by_stages(rows.filter(f"{column} in ({listed(items)})"))


@pytest.mark.ci
def test_a_list_keeps_its_items_and_its_name_and_a_string_is_no_list(orders):
    values = [n * 7919 % 1000 for n in range(1000)]
    text = f"select {values} as items, $$ in ({EVEN})$$ as text, n in ({EVEN}) from t limit 1"
    (row,) = by_stages(query(text, t=orders[0])).to_pylist()
    assert row == {"items": values, "text": f" in ({EVEN})", f"(n IN ({EVEN}))": True}


@pytest.mark.quick
def test_the_syntax_tree_of_a_list_stays_small():
    condition = expression(f"n in ({listed(range(10_000))})")
    assert len(list(walk_tree(parse_tree(condition.text)))) < 30
    assert count_listed_values(condition) == 10_000


def test_an_interrupt_during_a_lookup_is_no_error_of_the_query(monkeypatch):
    monkeypatch.setattr(list_lookups, "repeat", Mock(side_effect=KeyboardInterrupt))
    text = f"SELECT (n IN ({EVEN})) AS found FROM range(9) t(n)"
    with pytest.raises(KeyboardInterrupt):
        list(Engine().run(Query(pa.schema({"found": pa.bool_()}), text, {})))
