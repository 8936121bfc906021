"""Whole SQL queries have DuckDB's names, types and values, however they are distributed."""

from contextlib import nullcontext
from datetime import timedelta
from unittest.mock import patch

import pytest
from hypothesis import strategies as st

from tests.differential.examples import differential

pytest.importorskip("duckdb")
pa = pytest.importorskip("pyarrow")
parquet = pytest.importorskip("pyarrow.parquet")

from peerdisco import from_items, read  # noqa: E402 - after the skips
from peerdisco.dataset.plan.stages import joins  # noqa: E402
from peerdisco.dataset.query.api import query  # noqa: E402
from peerdisco.errors import BadQuery  # noqa: E402
from tests.differential.sql_generator import Generator, make_tables  # noqa: E402
from tests.differential.sql_judge import assert_same_table, expected_table, read_topics  # noqa: E402

CORNERS = read_topics("sql_corners.sql")

pytestmark = [
    pytest.mark.filterwarnings("ignore:.*each action that computes it draws anew"),
    pytest.mark.usefixtures("one_engine"),
]


def load_tables(database, folder, seed):
    """Create the same tables in DuckDB and as datasets, of which `t` is two Parquet files."""
    tables = make_tables(seed)
    for name, table in tables.items():
        database.register("incoming", table)
        database.execute(f"CREATE OR REPLACE TABLE {name} AS FROM incoming")
    parquet.write_table(tables["t"][:6], folder / "0.parquet")
    parquet.write_table(tables["t"][6:], folder / "1.parquet")
    datasets = {name: from_items(table, tasks=2) for name, table in tables.items()}
    return datasets | {"t": read(str(folder / "*.parquet"))}


def check_query(database, datasets, text, ways):
    try:
        expected = expected_table(database, text)
        dataset = query(text, **datasets)
        for way in ways:
            options = {"single_task": way == "single task"}
            if way != "single task":
                options["partitions"] = 3
            with patch.object(joins, "BROADCAST_BYTES", 0) if way == "shuffled" else nullcontext():
                actual = dataset.collect(runner="inline", **options).to_arrow()
            assert_same_table(actual, expected, is_ordered=text.endswith("-- ordered"))
    except Exception as error:
        error.add_note(text)
        raise


@pytest.mark.ci(
    "grouping",
    "set operations",
    "windows and limits",
    "random values",
    "pivots",
    "as-of joins and samples",
)
@pytest.mark.parametrize("topic", CORNERS)
def test_a_difficult_query_equals_duckdb(database, tmp_path, topic):
    datasets = load_tables(database, tmp_path, 1)
    for text in CORNERS[topic]:
        check_query(database, datasets, text, ["single task", "shuffled"])


def test_the_first_query_of_each_topic_equals_duckdb(database, tmp_path):
    datasets = load_tables(database, tmp_path, 1)
    for texts in CORNERS.values():
        check_query(database, datasets, texts[0], ["broadcast"])


SPANS = """with spans as (
    select range as n, to_hours(n * 20) as span, timestamp '2020-01-01' as start,
        (start + to_hours(n * 20)) - start as difference
    from range(4)
) """


@pytest.mark.quick
@pytest.mark.parametrize(
    "text",
    [
        "select hour(span) from spans",
        "select max(span)::varchar from spans",
        "select n from spans where extract(day from span * 2) = 1",
        "select concat(lag(span) over (order by n), '') from spans",
        "select a.n from spans a left join spans b on hour(a.span + b.span) > 30",
        "select (select count(*) from range(50) where range < hour(span)) from spans",
        "select hour(x) from (select span x from spans union all select difference from spans)",
        "select hour(span) from spans group by rollup (span)",
        "select list_transform(list(difference), lambda x: hour(x)) from spans",
        "select x::struct(a varchar, b interval) from (select {a: span, b: span} x from spans)",
        "select time_bucket(span, start::timestamptz, 'Europe/Oslo') from spans",
    ],
)
def test_the_parts_of_an_interval_from_an_earlier_step_are_refused(text):
    with pytest.raises(BadQuery, match=r"of the interval .* measure it with epoch"):
        query(SPANS + text)


@pytest.mark.parametrize(
    "text",
    [
        "select round(epoch(span)), extract(epoch from span), hour(start + span) from spans",
        "select hour(difference), to_hours(n * 20)::varchar from spans where span > '1 day'",
        "select max(difference)::varchar, epoch(avg(span)), count(span)::varchar from spans",
        "select hour(lag(difference) over (order by span)) from spans",
    ],
)
def test_other_uses_of_an_interval_equal_duckdb(database, text):
    check_query(database, {}, SPANS + text, ["single task", "shuffled"])


@pytest.fixture(params=["s", "ns"])
def waits(request, database, tmp_path):
    """A table with durations, as a dataset from Parquet and as an Arrow table in DuckDB."""
    values = [None, *(timedelta(hours=hours, seconds=1) for hours in (1, 24, 40, -40, 1001, 77))]
    table = pa.table(
        {
            "id": range(len(values)),
            "wait": pa.array(values, pa.duration(request.param)),
            "step": [{"name": "a", "wait": value} for value in values],
        }
    )
    database.register("waits", table)
    parquet.write_table(table, tmp_path / "waits.parquet")
    return {"waits": read(str(tmp_path / "waits.parquet"))}


@pytest.mark.quick
def test_the_parts_of_a_duration_from_a_table_are_refused(waits):
    for text in (
        "select hour(wait) from waits",
        "select id from waits where day(wait) = 1",
        "select b.id from waits a, waits b where b.wait::varchar < '2' and a.id = b.id",
        "select hour(max(wait)) from waits",
        "select to_json(waits) from waits",
        "select hour(x) from (select step.wait x from waits)",
        "select id from waits order by date_trunc('day', wait)",
    ):
        with pytest.raises(BadQuery, match=r"of the interval .* measure it with epoch"):
            query(text, **waits)


def test_other_uses_of_a_duration_from_a_table_equal_duckdb(database, waits):
    for text in (
        "select epoch(wait), hour(to_microseconds(epoch_us(wait))), upper(step.name) from waits",
        "select id, date '2026-01-31' + wait from waits where wait > interval 1 day",
        "select epoch_us(x / 7), epoch_us(x * 0.0123457) from (select distinct wait x from waits)",
        "select b.id from waits a join waits b using (id) where epoch_us(b.wait / 7) % 2 = 0",
        "select epoch_us(avg(wait)), epoch(max(wait)) from waits group by rollup (id > 3)",
        "select id, epoch_us(avg(wait) over (order by id)) from waits",
        "select id, (select max(epoch(wait) + range) from range(3)) from waits",
    ):
        check_query(database, waits, text, ["single task", "shuffled"])


@pytest.mark.ci
@pytest.mark.parametrize("table", ["range(3)", "'{folder}/numbers.csv'"])
def test_a_tuple_from_an_earlier_step_has_no_field_names(database, tmp_path, table):
    (tmp_path / "numbers.csv").write_text("range\n0\n1\n2\n")
    pairs = f"select if(range > 0, (range, 'a'), null) x from {table.format(folder=tmp_path)}"
    text = f"select x::varchar, x[1], x = (1, 'a') from ({pairs}) group by x"
    check_query(database, {}, text, ["single task", "shuffled"])


@pytest.mark.quick
@pytest.mark.parametrize(
    "text",
    [
        "select (select orders.a from {file}) as a from (select 7 as a) orders",
        "select ORDERS.*, orders, orders.s.upper() from {file} where orders.a > 0",
        "select * exclude (orders.a) from {file}",
        "select orders.a from {file} as other, (select 7 as a) orders",
        "select (select count(*) from {file})",
    ],
)
def test_a_file_is_a_table_with_its_base_name(database, tmp_path, text):
    path = tmp_path / "Orders.v1.csv"
    path.write_text("a,s\n1,x\n")
    check_query(database, {}, text.format(file=f"'{path}'"), ["single task"])


SMALL_TABLES = {
    "t": """select id, 1 g, l, n from (values
        (3, ['b', 'a'], [[5, 1], [3]]), (3, ['b', 'a'], [[4], [2, 6]]), (1, ['c'], [[0]])
    ) t(id, l, n)""",
    "u": "from (values (1, 30), (2, 10), (3, 20)) u(id, w)",
    "big": "select range % 3 + 1 id, range v from range(300)",
    "a": "from (values ('num ', '1'), ('txt', 'abc'), ('num', '3')) a(kind, s)",
    "k": "select 'num' k",
}
LETTERS = "(select g, id, unnest(l) x from t)"
NUMBERS = "(select id, unnest(n, recursive := true) x from t) join u using (id)"
DESCENDING = "(from big order by v desc)"


@pytest.mark.quick("text15", "text17")
@pytest.mark.ci
@pytest.mark.parametrize(
    "text",
    [
        f"select string_agg(x, '') from {LETTERS} where id in (select id from u)",
        f"select g, list(x), list(w) from {LETTERS} join u using (id) group by g",
        f"select v from u join {DESCENDING} using (id) limit 3 -- ordered",
        f"select distinct on (id) id, v from u join {DESCENDING} using (id)",
        f"from u join {DESCENDING} using (id) qualify row_number() over (partition by id) = 1",
        f"select v from {DESCENDING} join u using (id) -- ordered",
        "select 0 v union all (select v from big order by v desc) -- ordered",
        f"select id, list(x) from (from {LETTERS} union all select 0, 3, 'c') group by id",
        f"select x, last_value(x) over (partition by id) from {LETTERS} join u using (id)",
        f"with w as {LETTERS} select list(x), (select count(*) from w) from w join u using (id)",
        "select list(x) from (select unnest(l) x from (from t order by id, n))",
        f"select sum(v), any_value(id // 9) from (from u order by w) join {DESCENDING} using (id)",
        "select id from (select id from u order by id desc) union all select 9 limit 2 -- ordered",
        f"select id, x from {NUMBERS} limit 4 -- ordered",
        f"select id, any_value(w), sum(x) from {NUMBERS} group by id",
        f"select x, row_number() over (partition by id order by x) from {NUMBERS}",
        f"select distinct on (id) id, x from {NUMBERS} order by id, x -- ordered",
        """select id from t
        where exists (select 1 from (select unnest(n, recursive := true) x) where x > 3 limit 1)""",
        "select w from a join u on s::int = id where trim(kind) in (select k from k)",
        "select w from a join u on s::int = id where trim(kind) = (select max(k) from k)",
        "select s from a semi join u on s::int = id where trim(kind) in (select k from k)",
    ],
)
def test_row_order_and_guards_equal_duckdb(database, text):
    datasets = {}
    for name, rows in SMALL_TABLES.items():
        database.execute(f"CREATE OR REPLACE TABLE {name} AS {rows}")
        datasets[name] = from_items(database.table(name).to_arrow_table(), tasks=2)
    check_query(database, datasets, text, ["shuffled"])


@pytest.mark.parametrize("tasks", [1, 3])
def test_an_order_does_not_depend_on_the_sizes_of_tables_or_tasks(tasks):
    """DuckDB would follow the larger side here, so it cannot be the judge."""
    tables = {
        "big": from_items([{"id": number % 3} for number in range(30)], tasks=tasks),
        "t": from_items([{"id": 1, "l": ["b", "a"]}] * 2 + [{"id": 0, "l": ["c"]}], tasks=tasks),
    }
    for text, expected in {
        "select id from big join (from t order by id desc) using (id) limit 3": [1, 1, 1],
        "select x from t semi join big using (id), unnest(l) p(x) limit 4": ["b", "a", "b", "a"],
        "select x from t left join unnest(l) p(x) on true limit 4": ["b", "a", "b", "a"],
    }.items():
        result = query(text, **tables).collect(runner="inline", single_task=False, partitions=tasks)
        assert expected == result.to_arrow().column(0).to_pylist(), text


@pytest.mark.quick
def test_a_union_column_is_refused():
    with pytest.raises(BadQuery, match="the UNION column 'x'"):
        query("select union_tag(x) from (select distinct union_value(k := null::int) x)")


@pytest.mark.ci
def test_a_variant_column_is_refused():
    with pytest.raises(BadQuery, match="the VARIANT column 'x'"):
        query("select variant_typeof(x) from (select 1::variant x)")


@pytest.mark.ci
def test_a_geometry_column_is_refused(database):
    point = "'POINT(1 2)'::geometry"
    for value in (point, f"[{point}]"):
        with pytest.raises(BadQuery, match="the GEOMETRY column 'x'"):
            query(f"select x::varchar from (select distinct {value} x)")
    check_query(database, {}, f"select st_astext({point}), st_aswkb({point})", ["single task"])


@differential(20, seed=st.integers(0, 1 << 32))
def test_a_generated_query_equals_duckdb(database, tmp_path_factory, seed):
    datasets = load_tables(database, tmp_path_factory.mktemp("sql"), seed)
    ways = ["single task", "shuffled" if seed % 2 else "broadcast"]
    check_query(database, datasets, Generator(seed).statement(), ways)
