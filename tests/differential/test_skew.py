"""Joins of tables with frequent keys and null keys agree with DuckDB, however they are divided."""

from collections import Counter
from itertools import product
from unittest.mock import patch

import pytest

duckdb = pytest.importorskip("duckdb")
parquet = pytest.importorskip("pyarrow.parquet")

import numpy as np  # noqa: E402 - after the skips
import pyarrow as pa  # noqa: E402

from peerdisco import connect, query, read  # noqa: E402
from peerdisco.dataset.plan.join_step import Join  # noqa: E402
from peerdisco.dataset.plan.stages import (  # noqa: E402
    fragments,
    joins,
    lowering,
)
from peerdisco.dataset.sources import statistics  # noqa: E402
from peerdisco.node.coordination.state import partitions  # noqa: E402
from tests.differential.actions import act, reported  # noqa: E402
from tests.differential.chains import Chain  # noqa: E402

FILES = 9
ROWS = 1500
KINDS = ["inner", "left", "right", "full", "semi", "anti"]


def make_table(keys, is_null, name, first=0):
    key = pa.array(keys, mask=is_null)
    return pa.table({"k": key, "text": key.cast("string"), name: first + np.arange(len(keys))})


@pytest.fixture(scope="module")
def tables(database, tmp_path_factory):
    """Shops, and sales in several forms. Each side has keys that the other side lacks."""
    folder = tmp_path_factory.mktemp("skew")
    random = np.random.default_rng(1)
    keys = np.array([7, *range(3, 1500)])
    parquet.write_table(make_table(keys, keys % 100 == 0, "rate"), folder / "shops.parquet")
    for part in range(FILES):
        even = random.integers(0, 1000, ROWS) * 2
        draws = random.random(ROWS)
        forms = {
            "even": (even, None),
            "hot": (np.where(draws < 0.6, 7, even), draws > 0.98),
            "absent": (even, draws < 0.6),
            "zipf": (random.zipf(1.3, ROWS) % 5000 + 1, draws < 0.2),
        }
        for name, (keys, is_null) in forms.items():
            table = make_table(keys, is_null, "n", part * ROWS)
            parquet.write_table(table, folder / f"{name}{part}.parquet")
    for name in ("shops", *forms):
        database.execute(f"create table {name} as from '{folder}/{name}*.parquet'")
    return {name: read(f"{folder}/{name}*.parquet") for name in ("shops", *forms)}


@pytest.fixture
def cluster(nodes, monkeypatch):
    """A cluster on which the small tables count as large."""
    monkeypatch.setattr(partitions, "TASK_RECORDS", 1500)
    monkeypatch.setattr(statistics, "SKEWED_ROWS_MIN", 0)
    monkeypatch.setattr(joins, "BROADCAST_BYTES", 0)
    monkeypatch.setattr(joins, "RUNTIME_FILTER_ROWS", 0)
    cluster = connect(nodes[0].address)
    yield cluster
    cluster.session.close()


@pytest.fixture
def check(database, tables, cluster):
    def run(text, **options):
        rows = query(text, **tables).collect(peer=cluster, **options)
        assert Counter(rows.rows()) == Counter(database.sql(text).fetchall())
        return rows.jobs[0]

    return run


def assert_balanced(cluster, job):
    number = next(n for n, stage in enumerate(job.status().stages) if stage.name.startswith("join"))
    sizes = [task.records_in for task in cluster.tasks(job.name, number).tasks]
    assert max(sizes) < FILES * ROWS / 4
    assert sum(sizes) < 1.1 * (FILES + 1) * ROWS


@pytest.mark.ci("hot-full", "hot-anti", "absent-left")
@pytest.mark.parametrize("how", KINDS)
@pytest.mark.parametrize("form", ["hot", "absent", "zipf"])
def test_the_heavy_side_of_any_join_is_divided(check, cluster, form, how):
    assert_balanced(cluster, check(f"from {form} a {how} join shops b using (k, text)"))
    assert_balanced(cluster, check(f"select a.* from shops a {how} join {form} b on a.k = b.k"))


@pytest.mark.ci("left")
@pytest.mark.parametrize("how", KINDS)
def test_a_further_condition_decides_which_rows_are_unmatched(check, how):
    for left, right in (("hot", "shops"), ("shops", "hot")):
        check(f"select a.* from {left} a {how} join {right} b on a.k = b.k and n % 5000 < rate")


@pytest.mark.parametrize(
    "text",
    [
        "select count(*), sum(a.n), sum(b.n) from hot a full join zipf b using (k)",
        "select n, rate from shops a full join hot b on [a.k] = [b.k]",
        # These keys differ, but they have the same hash.
        f"select n, rate from shops a left join hot b on a.k + {1 << 62} = b.k + {1 << 62}",
        "select k, count(*) from absent anti join shops using (k) group by k",
        "from (select k, max(rate) r from shops group by k) full join zipf using (k)",
        (
            "select k, n from hot full join shops using (k) union all "
            "select k, n from shops left join zipf using (k) union all "
            "select k, max(n) from even group by k"
        ),
    ],
    ids=["both", "nested", "collisions", "anti", "in place", "union"],
)
def test_joins_are_right_with_each_rule_on_and_off(check, text):
    check(text)
    check(text, partitions=3)
    for rule_off in (
        patch.object(lowering, "list_sides", lambda *_, **__: ()),
        patch.object(fragments, "has_frequent_key", lambda _: False),
    ):
        with rule_off:
            check(text)


@pytest.mark.ci("left", "anti")
@pytest.mark.parametrize("how", KINDS)
def test_a_join_is_right_whichever_side_it_builds_on(database, tables, how):
    conditions = ["a.k = b.k", "a.text = b.text and n % 5000 < rate", "a.k > b.k + 1490"]
    for condition, is_mirrored in product(conditions, (False, True)):
        text = f"select a.* from shops a {how} join (from hot where n < 900) b on {condition}"
        with patch.object(Join, "builds_on_left", return_value=is_mirrored):
            rows = query(text, **tables).collect(runner="inline", single_task=True)
        assert Counter(rows.rows()) == Counter(database.sql(text).fetchall())


@pytest.mark.ci
def test_only_a_frequent_key_adds_a_stage_before_an_aggregate_by_that_key(check, cluster):
    text = "select k, sum(n * rate) from {} join shops using (k) group by k"
    assert len(check(text.format("even")).status().stages) == 2
    assert_balanced(cluster, check(text.format("hot")))


def test_an_asof_join_divides_only_its_left_side(database, tables, cluster):
    hot, shops = tables["hot"].select("k", t="n", n="n"), tables["shops"].select("k", t="rate")
    for left, right in ((hot, shops), (shops, hot)):
        joined = left.join(right, on="k", asof="t", how="left", suffix="_r").select("t", "t_r")
        for name, side in (("a", left), ("b", right)):
            database.register(name, side.to_arrow(runner="inline"))
        expected = database.sql("select a.t, b.t from a asof left join b using (k, t)").fetchall()
        assert Counter(joined.collect(peer=cluster).rows()) == Counter(expected)


def test_null_keys_are_spread_over_a_given_number_of_partitions(check, cluster):
    assert_balanced(cluster, check("from absent full join shops using (k, text)", partitions=6))


@pytest.mark.ci
def test_cached_outputs_of_one_kind_of_join_do_not_spoil_another_kind(check):
    for how in ("semi", "inner", "left", "left"):
        job = check(f"select rate from shops {how} join hot using (k)", cache=True)
    assert all(stage.reused == stage.done for stage in job.status().stages)


def test_a_function_that_may_keep_state_keeps_its_tasks(tables, cluster):
    joined = tables["absent"].join(tables["shops"], on=["k", "text"], how="full")
    rows = joined.map(lambda row: {"n": row["n"]}, schema={"n": int}).collect(peer=cluster)
    tasks = cluster.tasks(rows.jobs[0].name, 1).tasks
    assert max(task.records_in for task in tasks) > FILES * ROWS / 2


@pytest.mark.ci
def test_a_sort_of_periodic_rows_is_balanced(cluster, tmp_path):
    parquet.write_table(pa.table({"sensor": np.arange(16_384) % 8}), tmp_path / "readings.parquet")
    rows = read(tmp_path / "readings.parquet").sort("sensor").collect(peer=cluster)
    assert list(rows.rows()) == [(number // 2048,) for number in range(16_384)]
    assert max(task.records_in for task in cluster.tasks(rows.jobs[0].name, 2).tasks) < 4096


@pytest.mark.ci
@pytest.mark.parametrize("order", ["k desc", "text", "repeat(text, n % 90) desc", "-k / 7"])
def test_a_sort_with_frequent_keys_and_nulls_has_the_right_order(database, tables, order):
    text = f"from zipf order by {order}, n"
    rows = query(text, **tables).collect(runner="inline", partitions=16)
    assert list(rows.rows()) == database.sql(text).fetchall()


class JoinChain(Chain):
    def _moves(self):
        return super()._moves() + [self.join] * 15


@pytest.mark.parametrize("seed", range(24))
def test_a_random_chain_is_right_if_tiny_partitions_are_divided(database, cluster, tmp_path, seed):
    options = {"peer": cluster}
    chain = JoinChain(seed, database, tmp_path, options)
    with reported(chain, seed), patch.object(partitions, "TASK_RECORDS", 100):
        link = chain.grown(chain.join(first := chain.source()) or first, 3)
        act(chain, link, "collect", None, options)
