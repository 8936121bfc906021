"""Aggregates that shrink before a shuffle, and windows over all rows, agree with DuckDB."""

import pytest

duckdb = pytest.importorskip("duckdb")

from peerdisco import connect, query, read  # noqa: E402 - after the skip
from peerdisco.client.jobs import small_files  # noqa: E402
from peerdisco.dataset.plan.rules import optimizer  # noqa: E402

FILES = 4
ROWS = 300
COLUMNS = """
    i as n, if(i % 2 = 0, 0, nullif(i % 5, 3)) as shop, nullif('c' || i % 7, 'c0') as country,
    (hash(i) % 40)::int as item, (i % 13 / 4)::decimal(9, 2) as price, null::int as nothing,
    [0.0::double, -0.0::double, 'nan', 1.5, null][i % 5 + 1] as odd,
    date '2026-01-01' + (i % 9)::int as day, 4611686018427387904 + i % 11 as huge
"""
AGGREGATES = [
    "count(distinct country)",
    "count(distinct n), count(distinct odd), count(distinct nothing), count(distinct shop)",
    "count(distinct item), sum(price), count(*), avg(item), min(country), round(stddev(n), 6)",
    "sum(distinct price), avg(distinct item), max(distinct day), round(var_pop(distinct item), 6)",
    "count(distinct item) filter (price > 2), count(distinct item) filter (n < 0), count(item)",
    "count(distinct (country, item)), count(distinct (odd, day)) filter (n > 9), count(distinct 1)",
    "sum(distinct huge::decimal(30)), round(avg(distinct huge) / 1e15), round(avg(huge) / 1e15)",
    "count(distinct day), approx_count_distinct(n), bool_or(n > 1000), count_if(item > 5)",
    "approx_count_distinct(country), approx_count_distinct(n) filter (n < 0)",
    "bool_and(n < 900), bit_xor(n), bit_or(item), bit_and(huge), countif(nothing > 1)",
    "arg_max(country, n), arg_min(n, item), max_by(n, odd), min_by(day, country) filter (n > 700)",
    "any_value(country), first(country), first(n) filter (n > 700), last(n) filter (n < 5)",
]
WHOLE_GROUPS = [
    "count(distinct md5_number(country)), count(distinct to_months(item)), sum(n)",
    "count(distinct [item]), arg_max(n, item)",
    "count(distinct item), avg(day)",
    "count(distinct item), median(n)",
]
TOTALS = [
    "select n, price / sum(price) over (), count(*) over (), max(country) over () from t",
    "select n, item - avg(item) over (), count(*) filter (item > 3) over () from t where n > 500",
    "select n, min(day) over (), sum(nothing) over () from t limit 7 offset 597",
    "select n from t qualify item = max(item) over ()",
    "select sum(n) over () from t where n < 0",
    "select count(*) over () from t",
    "select shop, sum(n) / sum(sum(n)) over () from t group by shop order by shop",
    "select n, total, lag(n) over () from (select n, sum(n) over () as total from t)",
    "from (select n, sum(n) over () from t) a semi join t b on a.n = b.item order by 1",
]


@pytest.fixture(scope="module")
def folder(database, tmp_path_factory):
    folder = tmp_path_factory.mktemp("aggregates")
    for part in range(FILES):
        rows = f"select {COLUMNS} from range({part * ROWS}, {(part + 1) * ROWS}) numbers(i)"
        database.execute(f"copy ({rows}) to '{folder}/{part}.parquet'")
    database.execute(f"create or replace table t as from '{folder}/*.parquet'")
    return folder


@pytest.fixture
def check(database, folder, monkeypatch):
    monkeypatch.setattr(small_files, "choose_groups", lambda *_: None)  # Each file has a task.

    def run(text, **options):
        dataset = query(text, t=read(f"{folder}/*.parquet"))
        rows = dataset.collect(**(options or {"runner": "inline", "partitions": 3}))
        assert [tuple(row.values()) for row in rows] == database.execute(text).fetchall()
        return rows

    return run


@pytest.mark.ci
@pytest.mark.parametrize("calls", AGGREGATES + WHOLE_GROUPS)
def test_partial_aggregates_equal_those_of_duckdb(check, calls):
    check(f"select {calls} from t")
    check(f"select {calls} from t where n < 0")
    check(f"select shop, {calls} from t group by shop order by shop")


@pytest.mark.ci
@pytest.mark.parametrize("text", TOTALS)
def test_totals_equal_those_of_duckdb_and_keep_the_order(check, folder, text):
    assert "from broadcast totals" in query(text, t=read(f"{folder}/*.parquet")).explain()
    check(text)
    check(text, runner="inline")


@pytest.mark.parametrize("is_on", [True, False])
def test_the_rules_change_no_result_on_a_cluster(check, folder, nodes, monkeypatch, is_on):
    removed = () if is_on else (optimizer.stage_aggregates, optimizer.broadcast_totals)
    monkeypatch.setattr(
        optimizer, "RULES", [rule for rule in optimizer.RULES if rule not in removed]
    )
    cluster = connect(nodes[0].address)
    grouped = [f"select shop, {calls} from t group by shop order by shop" for calls in AGGREGATES]
    for text in grouped + TOTALS:
        check(text, peer=cluster, single_task=False)
    cluster.session.close()


@pytest.mark.ci
def test_distinct_values_are_the_only_rows_that_move(check, nodes):
    cluster = connect(nodes[0].address)
    text = "select count(distinct country), sum(n) from t"
    (job,) = check(text, peer=cluster, single_task=False).jobs
    assert [task.records_out for task in cluster.tasks(job.name).tasks] == [7 + 1] * FILES
    cluster.session.close()


@pytest.mark.ci
def test_rows_from_a_function_are_aggregated_after_their_types_are_known(folder):
    rows = read(f"{folder}/*.parquet").map(lambda row: {"x": 1 if row["n"] < ROWS else 1.0})
    counted = rows.group_by().agg(values="count(distinct x)")
    assert list(counted.collect(runner="inline")) == [{"values": 1}]
    totals = rows.select(total="sum(x) over ()").collect(runner="inline")
    assert list(totals) == [{"total": FILES * ROWS}] * (FILES * ROWS)


@pytest.mark.ci
def test_rows_from_a_function_keep_their_order_beside_another_shuffle(folder):
    table = read(f"{folder}/*.parquet")
    last = table.map(lambda row: {"n": row["n"]}).agg(n="last(n)")
    both = last.union(table.agg(n="count(distinct country)")).sort("n")
    assert list(both.collect(runner="inline", partitions=3).rows()) == [(6,), (FILES * ROWS - 1,)]


@pytest.mark.ci
def test_functions_that_may_keep_state_keep_their_stages(folder):
    rows = read(f"{folder}/*.parquet").select("n")
    totals = rows.select(n="sum(n) over ()")
    assert "broadcast totals" not in totals.map(dict).explain()
    assert "broadcast totals" not in rows.map(dict).union(totals).explain()
    assert "broadcast totals" in totals.map(dict, parallel=True).explain()
    assert "broadcast totals" in rows.map(dict).select(n="sum(n) over ()").explain()
