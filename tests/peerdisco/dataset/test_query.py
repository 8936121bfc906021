"""The arguments, errors and plans of `query`. `tests/differential/test_sql.py` checks its rows."""

import copy
import datetime as dt
import os
import re
import subprocess
import sys

import pytest

duckdb = pytest.importorskip("duckdb")
pa = pytest.importorskip("pyarrow")
parquet = pytest.importorskip("pyarrow.parquet")

from peerdisco import BadQuery, from_items, query, read  # noqa: E402 - after the skips
from peerdisco.dataset.plan.join_step import Join  # noqa: E402
from peerdisco.dataset.plan.nodes import walk  # noqa: E402
from peerdisco.dataset.plan.python_steps import Read  # noqa: E402
from peerdisco.dataset.plan.sql_steps import Aggregate, Distinct, Filter  # noqa: E402
from peerdisco.dataset.plan.windows import Numbering  # noqa: E402
from peerdisco.dataset.query import (  # noqa: E402
    aggregates,
    grammar,
    parsing,
)
from peerdisco.dataset.sources.csv import source as csv_source  # noqa: E402
from peerdisco.dataset.sql.expressions import function_names  # noqa: E402
from tests.differential.sql_generator import make_tables  # noqa: E402


@pytest.fixture(scope="module")
def tables(tmp_path_factory):
    folder = tmp_path_factory.mktemp("tables")
    for name, table in make_tables(1).items():
        parquet.write_table(table, folder / f"{name}.parquet")
    return {name: read(str(folder / f"{name}.parquet")) for name in "tue"}


def run(dataset):
    return list(dataset.collect(runner="inline").rows())


def nodes_with(kind, dataset):
    return [node for node in walk(dataset._table) if isinstance(node.step, kind)]


@pytest.mark.ci
def test_parameters_are_values_and_stay_out_of_names_and_plans():
    secret = "x' or '1' = '1"
    words = from_items([secret, "x"])
    text = "select value = $text, $day + 1 as day from words where value in $known limit $count"
    day = dt.date(2026, 1, 31)
    result = query(text, words=words, text=secret, day=day, known=[secret], count=5)
    assert [(True, dt.date(2026, 2, 1))] == run(result)
    assert ['("value" = $text)', "day"] == result.columns
    assert "$text" in result.explain()
    assert "x'" not in result.explain()
    with pytest.raises(BadQuery, match="missing") as failure:
        query("select $text, missing", text=secret)
    assert "x'" not in str(failure.value)


@pytest.mark.ci
def test_a_function_needs_a_schema_and_is_called_once_per_row(tmp_path):
    log = tmp_path / "calls"

    def double(number):
        with log.open("a") as file:
            file.write(".")
        return {"n": 2 * number}

    numbers = from_items([1, 2, 3])
    text = "select n from t where n > (select min(n) from t) order by n"
    with pytest.raises(BadQuery, match=r"table 't' .* schema=.* persist\(\)"):
        query(text, t=numbers.map(double))
    result = query(text, t=numbers.map(double, schema={"n": int}))
    assert not log.exists()
    assert [(5,), (7,)] == run(result.map(lambda row: row["n"] + 1))
    assert "..." == log.read_text()


def test_a_guessed_type_is_widened_and_not_rounded(tmp_path, monkeypatch):
    monkeypatch.setattr(csv_source, "SAMPLE_ROWS", 10)
    monkeypatch.setattr(csv_source, "SAMPLE_BYTES", 100)
    (tmp_path / "a.csv").write_text("k,n\n" + "a,0\n" * 70_000 + "b,0.25\n" + "a,0\n" * 30_000)
    guessed = read(str(tmp_path / "a.csv"))
    assert "int64" == guessed.schema.field("n").type
    for text in (
        "select sum(n) * 1 from t",
        "select max(n) from (select n from t union all select 0::hugeint)",
        "select n from t join (select 0.25::float as x) on n = x",
        "select avg(n) from t group by rollup (k) having k = 'b'",
    ):
        assert [(0.25,)] == run(query(text, t=guessed)), text
    with pytest.raises(BadQuery, match="whose type is guessed"):
        query("from t join (select '0.25' as x) on n = x", t=guessed)
    with pytest.raises(BadQuery, match="an ENUM within 'x'"):
        query("select max(x) from (select {e: k::enum('b', 'a')} x from t)", t=guessed)


@pytest.mark.quick
def test_a_column_without_sampled_values_is_not_rounded(tmp_path, monkeypatch):
    monkeypatch.setattr(csv_source, "SAMPLE_ROWS", 10)
    monkeypatch.setattr(csv_source, "SAMPLE_BYTES", 100)
    (tmp_path / "a.csv").write_text("k,n\n" + "a,\n" * 70_000 + "b,0.25\n" + "a,\n" * 30_000)
    sparse = read(str(tmp_path / "a.csv"))
    with pytest.raises(BadQuery, match=r"joining the string 'n' .* no values in the sample"):
        query("from t join range(2) on n = range", t=sparse)
    assert [] == run(query("from t join range(2) on n::double = range", t=sparse))
    assert [(0.25,)] == run(query("select sum(n) from t", t=sparse))


def test_json_files_are_typed_by_a_job(tmp_path, nodes):
    path = tmp_path / "Events.jsonl"
    path.write_text('{"n": 1, "home": {"city": "Oslo"}}\n{"n": 2.5}\n{"n": 3}\n')
    text = f"select home.city, sum(n) from '{path}' where n < (select max(n) from '{path}')"
    result = query(f"{text} group by 1 order by 1", peer=nodes[0].address)
    assert [("Oslo", 1.0), (None, 2.5)] == list(result.collect().rows())


def test_a_scalar_subquery_with_several_rows_is_an_error(tables):
    for subquery in ("select id from u", "select id from u where u.b = t.b"):
        with pytest.raises(BadQuery, match="more than one row"):
            run(query(f"select ({subquery}) from t", **tables))


def test_a_semi_join_on_a_range_and_another_condition_keeps_nulls(tables):
    """DuckDB itself gets this wrong, so the expected rows come from an inner join."""
    condition = "t.id < u.id + 9 and t.id >= u.a and t.id + u.b in (1, 2, 5, 8, 9, 12)"
    expected = run(query(f"select distinct t.* from t join u on {condition} order by id", **tables))
    assert any(None in row for row in expected)
    assert expected == run(query(f"from t semi join u on {condition} order by id", **tables))


ERRORS = {
    "selec 1": "syntax error",
    "": "but the text has 0",
    "select 1; select 2": "but the text has 2",
    "select '\0'": "NUL character",
    "select nothing_here from t": '"nothing_here" not found',
    "from orders": "no table 'orders'. The tables are: t, u, e.",
    "select $day": "needs a value for $day",
    "select ?": "positional parameters",
    "from t where a > 2026-01-05": "looks like a date",
    "from t limit -1": "cannot be negative",
    "delete from t": "DELETE statements",
    "from (summarize t)": "write SUMMARIZE, DESCRIBE or SHOW TABLES by itself",
    "from (describe t)": "DESCRIBE within a query",
    "from read_text('a.csv')": "the table function read_text",
    "with recursive r as (select 1 n union select n from r) from r": "WITH RECURSIVE",
    "pivot t on s using sum(a)": "PIVOT without a list of values",
    "from (pivot t on s using sum(a)) limit 1": "PIVOT without a list of values",
    "pivot t on a in (1 + 1) using sum(b)": "write each as a literal",
    "pivot t on a in (1) using sum(list_filter([b], lambda id: id > 0)[1])": "a lambda in PIVOT",
    "select 1 + 2 from (pivot t on a in (1, 2) using sum(b))": '"1" in double quotes',
    "unpivot t on (a, b) into name n value x, y": "several value columns",
    "unpivot t on columns('a|b')": "this form of COLUMNS",
    "from (t join u using (id)) unpivot (v for k in (t.a))": "a join with equal column names",
    "from t asof join u on t.a > u.a": "left.t >= right.t",
    "from t asof join u on t.a <= u.a": "left.t >= right.t",
    "from t asof join u on t.a >= u.a and u.b = 1": "left.t >= right.t",
    "from t asof full join u using (a)": "inner or left join",
    "from e where exists (from t asof join u on t.a + e.a >= u.a)": "ASOF JOIN",
    "from t positional join u": "POSITIONAL JOIN",
    "from t using sample 3 (reservoir, 1)": "a sample with a seed",
    "from t, u using sample 10% (bernoulli, 1)": "a sample with a seed",
    "from t using sample reservoir(10%)": "USING SAMPLE 10% or 100 ROWS",
    "from t limit 10%": "LIMIT with a percentage",
    "from t limit (select 1)": "a subquery or a column in LIMIT",
    "from t order by s collate nocase": "COLLATE",
    "select columns('a') from t": "COLUMNS",
    "select max(columns(*)) from t": "COLUMNS",
    "select array(select a from t)": "ARRAY(SELECT",
    "select #1 from t": "positions like #1",
    "select h.* from (select {x: 1} h)": "h.* for a struct",
    "select unnest({x: a, y: b}) from t": "unnest of a struct",
    "select pg_postmaster_start_time()": "use now()",
    "from t limit day(today())": "the current time in LIMIT",
    "select current_query()": "current_query()",
    'select 1 as "É", 2 as "é"': "both 'É' and 'é'",
    "select (select sum(t.a)) from t": "an aggregate of only outer columns",
    "select (select id from u where u.a = t.a order by random() limit 1) from t": "random",
    "from t where exists (select 1 from u where u.a = t.a group by rollup (b))": "ROLLUP",
    "select json_group_array(a) from (from t order by id)": "to_json",
    "select map()": "an empty map has no key type",
}


@pytest.mark.quick
@pytest.mark.parametrize("text", ERRORS, ids=lambda text: text[:40])
def test_an_error_names_its_cause(tables, text):
    with pytest.raises(BadQuery, match=re.escape(ERRORS[text])):
        query(text, **tables)


@pytest.mark.quick
def test_the_order_of_a_sorted_table_is_not_lost_silently(tables):
    with pytest.raises(BadQuery, match=r"list\(x ORDER BY y\)"):
        query("select list(id) from t group by a", t=tables["t"].sort("id"))


@pytest.mark.ci
@pytest.mark.parametrize("name", ["peerdisco: key", "Peerdisco: Key"])
def test_a_column_with_an_internal_name_is_kept_or_refused(name):
    rows = [{"n": 2, name: "a"}, {"n": 1, name: "b"}]
    table = from_items(rows, tasks=2)
    assert [(1, "b"), (2, "a")] == run(query("from t order by n", t=table))
    for build in (
        lambda: table.sort("n"),
        lambda: table.map(dict).sort("n"),
        lambda: table.map(dict).sort("n").select(name),
        lambda: table.group_by("n").map_groups(lambda group: group),
    ):
        with pytest.raises(BadQuery, match=f"(needs the name|no column) '{name}'"):
            run(build())


def test_a_query_with_too_many_steps_is_refused(tables):
    with pytest.raises(BadQuery, match="split the query"):
        query("from " + "(select a + 1 as a from " * 101 + "t" + ")" * 101, **tables)


@pytest.mark.ci
def test_an_unknown_field_is_refused_in_every_part_of_the_tree():
    statement = parsing.parse_statement(
        "with w as (values (1)) select distinct * rename (a as b), sum(a::int) over (order by a) "
        "from w join range(3) on case when a in (from w) then $p end union from w limit 1"
    ).tree
    count = len(list(grammar.walk_syntax(statement)))
    assert count > 50
    for number in range(count):
        changed = copy.deepcopy(statement)
        list(grammar.walk_syntax(changed))[number]["novelty"] = None
        with pytest.raises(BadQuery, match="the field 'novelty'"):
            grammar.check_syntax(changed)


@pytest.mark.quick
def test_binding_cannot_open_files(tmp_path):
    (tmp_path / "a.csv").write_text("n\n1\n")
    text = f"from '{tmp_path}/a.csv'"
    with pytest.raises(BadQuery, match="disabled"):
        parsing.bind_statement(parsing.parse_statement(text), {}, parsing.Namespace({}))


def test_the_values_of_aggregates_without_rows_are_known():
    values = {}
    with duckdb.connect(config={"threads": 1}) as database:
        for function in function_names("aggregate"):
            for arguments in ("n", "n, n", "n > 0", "n, 0.5", "n, 2", "n::varchar", ""):
                try:
                    text = f"select {function}({arguments}) from range(0) t(n)"
                    values[function] = database.execute(text).fetchall()[0][0]
                except duckdb.Error:
                    continue
                break
    not_null = {function: value for function, value in values.items() if value is not None}
    assert dict.fromkeys(aggregates.ZERO_WITHOUT_ROWS, 0) == not_null


JOINS = {
    "from t, u, e where t.a = e.a and u.b = e.b": [
        "inner join on a = e.a",
        "inner join on e.b = u.b",
    ],
    "from t, u where (t.a = u.a and t.b = 1) or (t.a = u.a and u.b = 2)": ["inner join on a = u.a"],
    "from t left join u on t.a = u.a where u.b > 0": ["inner join on a = u.a"],
    "from t left join u on t.a = u.a, e where e.b = t.b": [
        "inner join on b = e.b",
        "left join on a = u.a",
    ],
    "from t, u where t.a = u.a and u.b in (select b from e)": [
        "semi join on u.b = e.b",
        "inner join on a = u.a",
    ],
    "from t where not exists (from u where u.a = t.a and u.b < t.b)": [
        'anti join on a = u.a where ("u.b" < b)'
    ],
    "from t where b < (select 2 * avg(b) from u where u.a = t.a)": ["inner join on a = u.a"],
    "from t where b = (select count(*) from u where u.a = t.a)": ["left join on a = u.a"],
}


@pytest.mark.quick
@pytest.mark.parametrize("text", JOINS)
def test_common_queries_become_plain_joins(tables, text):
    result = query(text, **tables)
    assert JOINS[text] == [str(node.step) for node in nodes_with(Join, result)]
    assert [] == nodes_with(Distinct, result)


@pytest.mark.quick
def test_conditions_reach_the_scans_of_their_tables(tables):
    text = """
        from t join u on t.id = u.id left join e on e.id = t.id and e.s = 'x'
        where (t.a = 1 and u.b = 2) or (t.a = 3 and u.b = 4)
    """
    filters = nodes_with(Filter, query(text, **tables))
    on_scans = [node.step.condition.shown for node in filters if node.inputs[0].source]
    assert ["((a = 1) OR (a = 3))", "((b = 2) OR (b = 4))", "(s = 'x')"] == on_scans


UNNESTED = "(select unnest([1, 2]) a from t limit 2)"
BOTH_SORTED = (
    "(select distinct 1 a, 7 x order by x) join (select distinct 1 a from t order by a) using (a)"
)
BOTH_UNNESTED = f"{UNNESTED} join (select unnest([a, 9]) a, 7 x from (select 1 a)) using (a)"


@pytest.mark.quick("text0-7", "text1-7", "text2-7", "text4-expected4", "text5-7", "text6-7")
@pytest.mark.ci
@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (f"select first(x) from {BOTH_SORTED}", 7),
        (f"select distinct on (a) x from {BOTH_SORTED}", 7),
        (f"select x from {BOTH_UNNESTED} limit 3", 7),
        (f"select list(x) from {BOTH_UNNESTED}", [7]),
        (f"select list(x) over (partition by a) from {BOTH_UNNESTED}", [7]),
        (f"select y from {BOTH_UNNESTED}, unnest([x, 8]) l(y) limit 1", 7),
        (f"select (select x from {BOTH_UNNESTED} where x > n limit 1) from range(1) r(n)", 7),
        (f"select json_group_array(a) from {UNNESTED} where a in (from range(2))", "[1]"),
    ],
)
def test_an_order_that_cannot_be_followed_causes_a_warning(tables, text, expected):
    with pytest.warns(UserWarning, match="order of rows .*after a join"):
        result = query(text, **tables)
    assert [(expected,)] == run(result)


NUMBERS = "(from facts join measures using (attribute))"
GUARDED = [
    f"with n as materialized {NUMBERS} select text from n where text::int > 5",
    f"select text from {NUMBERS} where text::int = least + 7",
    f"select text from {NUMBERS} where trim(text) = 12",
    "select text from measures m left join facts f on f.attribute = m.attribute and text::int > 5",
    """select text from facts left join (select 'colour' word) on attribute = word
    where word is null and text::int > 5""",
    """select text from facts
    where (attribute = 'weight' and text::int > 5) or (text = '3' and text::int > 5)""",
    "select text from facts where list_filter([text], lambda x: x < 'a') <> [] and text::int > 5",
    f"select text from {NUMBERS} where text = 12",
    f"select text from {NUMBERS} where if(text = 'red', error('no number'), text = '12')",
    f"select text from {NUMBERS} where text::int in (select 12)",
    f"select text from range(12, 13) join {NUMBERS} on text::int = range",
    f"select text from {NUMBERS} where (text = 12 and least = 5) or (text = 1 and least = 0)",
    "select text from facts semi join measures using (attribute) where text::int > 5",
    "select text from facts where attribute in (select attribute from measures) and text::int > 5",
    """select text from facts f, range(12, 13)
    where exists (from measures m where m.attribute = f.attribute) and text::int = range""",
    "select text from facts, range(12, 13) where trim(text) in (select '12') and text::int = range",
    "select text from facts, range(12, 13) where text ~ '[0-9]+' and text::int = range",
    "select (select max(text::int) from facts where attribute = m.attribute)::text from measures m",
    """select (select text from facts where attribute = m.attribute and text::int > 5)
    from measures m""",
]


@pytest.fixture(scope="module")
def attributes(tmp_path_factory):
    path = tmp_path_factory.mktemp("attributes") / "facts.parquet"
    rows = "values ('weight', '12'), ('weight', '3'), ('colour', 'red')"
    duckdb.sql(f"from ({rows}) facts(attribute, text)").write_parquet(str(path))
    return {"facts": read(str(path)), "measures": from_items([{"attribute": "weight", "least": 5}])}


@pytest.mark.quick("1", "2", "4", "5", "8", "14")
@pytest.mark.ci
@pytest.mark.parametrize("text", GUARDED, ids=range(len(GUARDED)))
def test_a_condition_that_can_fail_waits_for_its_guard(attributes, text):
    assert [("12",)] == run(query(text, **attributes))


@pytest.mark.quick
def test_a_condition_that_can_fail_still_filters_early_and_still_fails(attributes):
    result = query("from facts, measures where text::int > 5", **attributes)
    assert [True, False] == [bool(node.inputs[0].source) for node in nodes_with(Filter, result)]
    with pytest.raises(BadQuery, match="Could not convert string 'red'"):
        run(result)


@pytest.mark.ci
@pytest.mark.parametrize("key", ["t.a + 1", "t.s::int"])
def test_a_key_that_can_fail_remains_a_key(tables, key):
    text = f"from t join u on {key} = u.id semi join u v on v.a = t.b"
    assert all(node.step.keys[0] for node in nodes_with(Join, query(text, **tables)))


@pytest.mark.quick
def test_arithmetic_does_not_delay_a_join(tables):
    text = "from t, u, u v where u.a = v.a and t.a + 1 = u.id"
    first, _ = nodes_with(Join, query(text, **tables))
    assert ("u.id",) == first.step.keys[1]


@pytest.mark.quick
@pytest.mark.parametrize(
    ("text", "keys"),
    [
        ("select sum(x), (select count(*) from w) from w join u using (id)", []),
        ("select x, list(id) from w join u using (id) group by x", []),
        ("select row_number() over (order by x) from w join u using (id)", []),
        ("select list(x) from w join u using (id) group by id", [1]),
        ("from w join u using (id) limit 2", [0]),
    ],
)
def test_rows_are_numbered_only_as_far_as_their_order_is_observed(tables, text, keys):
    result = query(f"with w as (select id, unnest([b, a]) x from t) {text}", **tables)
    assert keys == [len(node.step.keys) for node in nodes_with(Numbering, result)]


@pytest.mark.ci
@pytest.mark.parametrize(
    "value",
    [
        "time '24:00:00'",
        "{a: [time '24:00:00']}",
        f"[{(1 << 127) - 1}::hugeint]",
        f"[{{a: {(1 << 128) - 1}::uhugeint}}]",
    ],
)
def test_a_value_beyond_the_range_of_arrow_is_refused(value):
    with pytest.raises(BadQuery, match="the column 'x' has a value that a dataset cannot store"):
        run(query(f"select {value} x"))


@pytest.mark.quick
def test_nested_integers_within_the_range_of_arrow_are_kept():
    assert [({"a": [1, None], "b": -1},)] == run(
        query("select {a: [1::uhugeint, null], b: -1::hugeint}")
    )


@pytest.mark.quick("infinity-value::timestamp_ns")
@pytest.mark.ci
@pytest.mark.parametrize("result", ["value::timestamp_ns", "[value::timestamp_ns]"])
@pytest.mark.parametrize("text", ["infinity", "-infinity"])
def test_an_infinite_timestamp_in_nanoseconds_causes_a_warning(result, text):
    statement = f"select {result} x from t"
    query(statement, t=from_items(["2262-01-01", None])).collect(runner="inline")
    with pytest.warns(UserWarning, match="the column 'x' .* the year 2262"):
        query(statement, t=from_items([text])).collect(runner="inline")


@pytest.mark.parametrize(
    ("select", "observer"),
    [
        ("g, list(id{}) from {} group by rollup(g)", " order by id desc"),
        ("id, list(id) over ({} rows 1 preceding), rank() over (order by h) from {}", None),
        (
            "rank() over (partition by g order by h), list(id) over ({} rows 1 preceding) from {}",
            None,
        ),
    ],
)
@pytest.mark.parametrize("join", ["", "join (values (0), (1)) v(g) using (g)"])
def test_totals_and_frames_follow_a_sorted_subquery(select, observer, join):
    t = pa.table({"id": [3, 7, 1, 8, 5, 2], "g": [1, 0, 0, 1, 1, 0], "h": [5, 3, 8, 1, 2, 7]})
    rows = f"(select * from t order by id desc) {join}"
    explicit = duckdb.sql("select " + select.format(observer or "order by id desc", rows))
    implicit = query("select " + select.format("", rows), t=from_items(t, tasks=3))
    assert sorted(run(implicit), key=repr) == sorted(explicit.fetchall(), key=repr)


def test_an_infinite_date_within_a_shuffle_key_is_refused():
    result = query("select distinct ['infinity'::date] x from range(2)")
    with pytest.raises(BadQuery, match="the key 'x' contains a value that Python cannot hold"):
        result.collect(runner="inline", single_task=False, partitions=2)


@pytest.mark.ci
def test_a_with_query_is_shared_and_a_single_row_is_broadcast(tables):
    text = """
        with w as (select a, count(*) n from t group by a)
        from w join t using (a) where n = (select max(n) from w)
    """
    result = query(text, **tables)
    assert [("a",), ()] == [node.step.keys for node in nodes_with(Aggregate, result)]
    assert [True, None] == [node.step.broadcast for node in nodes_with(Join, result)]
    assert 2 == len(nodes_with(Read, result))


@pytest.mark.quick
def test_a_rollup_starts_from_the_finest_groups(tables):
    result = query("select avg(d), count(*) from t group by rollup (a, b, s)", **tables)
    finest, *merges = nodes_with(Aggregate, result)
    assert ("a", "b", "s") == finest.step.keys
    assert [True, True] == [finest in walk(merge) for merge in merges]


PRINT_PLANS = """
from peerdisco import from_items, query
from peerdisco.dataset.plan.nodes import walk  # noqa: E402
from tests.differential.sql_generator import Generator, make_tables

tables = {name: from_items(table) for name, table in make_tables(1).items()}
for seed in range(5):
    plan = query(Generator(seed).statement(), **tables)._table
    print([node.step for node in walk(plan) if node.inputs])
"""


def test_plans_do_not_depend_on_the_hash_seed(pytestconfig):
    first, second = (
        subprocess.check_output(
            [sys.executable, "-c", PRINT_PLANS],
            cwd=pytestconfig.rootpath,
            env=os.environ | {"PYTHONHASHSEED": seed},
        )
        for seed in "12"
    )
    assert b"Join(" in first
    assert first == second


@pytest.mark.quick
@pytest.mark.parametrize("rest", ["order by 2", "union all select 1, 2 order by 2"])
def test_the_position_of_an_unnested_field_is_refused(rest):
    with pytest.raises(BadQuery, match=r"unnest (of|turns) a struct"):
        query(f"select unnest({{'a': 1, 'b': 2}}) {rest}")


@pytest.mark.ci
def test_a_malformed_pattern_does_not_fail_in_a_row_that_a_join_drops():
    rules = from_items({"id": [1, 2, 3], "pattern": ["a.", "(", "b"]})
    text = "select id from rules join used using (id) where regexp_matches('ax', pattern)"
    assert [(1,)] == run(query(text, rules=rules, used=from_items({"id": [1, 3]})))


@pytest.mark.ci
def test_an_arrow_column_is_a_table_with_the_column_value():
    column = pa.array([1, None, 3], pa.int16())
    for items in (column, pa.chunked_array([column[:1], column[1:]])):
        assert pa.table({"value": column}) == from_items(items).to_arrow(runner="inline")
        assert [(4,)] == run(query("select sum(value) from t", t=items))
    assert ["a", "b"] == from_items(pa.array([{"a": 1, "b": 2}])).columns


def test_a_matched_row_of_nulls_counts_in_a_lateral_join():
    """DuckDB 2.0 returns 0 here, although it counts such a row in an ordinary join."""
    rows = from_items({"id": [1, 2], "n": [None, 5]})
    text = "select count(x.*) from t left join (select n from u where u.id = t.id - 1) x on true"
    assert [(1,)] == run(query(text, t=rows, u=rows))
