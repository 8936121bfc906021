"""Random chains of a dataset's methods, judged by one query of DuckDB on the whole data."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from functools import partial
from random import Random
from unittest.mock import patch

import pytest
from hypothesis import strategies as st

from tests.differential.dataset_functions import at_gate
from tests.differential.examples import MINUTES, SEED, differential
from tests.peerdisco.end_to_end.conftest import client, forked_daemons, wait_until

pytest.importorskip("duckdb")

from tests.differential.actions import act, reported
from tests.differential.chains import ORDERS, RANK, Chain, schema_of
from tests.differential.dataset_columns import KINDS, aggregates

PARTITIONS = ["auto", "auto", 1, 2, 3, 7, 300]
SMALL_LIMITS = {
    "plan.stages.joins.BROADCAST_BYTES": 20,
    "plan.stages.joins.ASKED_BROADCAST_BYTES": 20,
    "sql.engine.BATCH_ROWS": 7,
    "execution.tasks.SPOOL_FRACTION": 0,
}
"""With these, a few rows are shuffled after all, come in several batches, and are spilled."""
seeds = st.integers(0, 1 << 32 if MINUTES else 13)
"""A usual run takes all of a few, so that its cost is known."""


def judge(seed, database, folder, **options):
    random = Random(f"run {seed}")
    options["partitions"] = random.choice(PARTITIONS)
    with reported(Chain(seed, database, folder, options), seed) as chain, ExitStack() as limits:
        for name, value in SMALL_LIMITS.items():
            if random.random() < 0.3:
                limits.enter_context(patch(f"peerdisco.dataset.{name}", value))
        link = chain.grown(chain.source(), random.randint(1, 6))
        action = random.choice(["collect", "collect", "collect", "write", "take", "best", "count"])
        link = chain.sort(link) if action == "best" else link
        chain.program.append(f"{action} of {link} with {options}")
        act(chain, link, action, folder, options)


@differential(10, seed=seeds)
def test_a_chain_equals_one_query(database, tmp_path_factory, seed):
    judge(seed, database, tmp_path_factory.mktemp("chain"), runner="inline")


@differential(2, seed=seeds)
def test_a_chain_on_a_node_equals_one_query(site, database, tmp_path_factory, seed):
    judge(seed, database, tmp_path_factory.mktemp("chain"), peer=site.cluster)


def variants(chain, kind):
    """Each comparison, order, join and aggregate alone: in a chain, later steps hide much."""
    link = chain.source({"k": "bool", "x": kind}, [20, 20, 20], "parquet")
    for value in chain.random.sample(KINDS[kind].literals or ["null"], 1):
        for operator in ("=", "<", "<=", ">", ">="):
            for text in (f"x {operator} {value}", f"{value} {operator} x"):
                yield chain.then(link, f"FROM {link} WHERE {text}", link.columns, "filter", text)
        text = f"x < {value} or x > {value}"
        yield chain.then(link, f"FROM {link} WHERE {text}", link.columns, "filter", text)
    yield from (chain.sort(link, f"x{order}") for order in ORDERS)
    small = chain.source({"x": kind}, [6], "table")
    for how in ("inner", "left", "full", "semi", "anti"):
        joined = f"{small} {how} JOIN (SELECT k, x FROM {link}) USING (x)"
        query = f"SELECT * REPLACE (0 AS {RANK}) FROM {joined}"
        yield chain.then(small, query, {}, "join", link, "x", how)
    for text in (one.format("x", "x") for one in aggregates(kind)):
        query = f"SELECT k, {text} AS y, 0 {RANK} FROM {link} GROUP BY k"
        yield chain.then(chain.grouped(link, ["k"]), query, {}, "agg", y=text)


@differential(1, seed=seeds, kind=st.sampled_from([*KINDS]))
def test_each_variant_of_a_step_equals_its_query(database, tmp_path_factory, seed, kind):
    folder, options = tmp_path_factory.mktemp("variants"), {"runner": "inline", "partitions": 2}
    with reported(Chain(seed, database, folder, options), seed) as chain:
        for link in variants(chain, kind):
            act(chain, link, "collect", folder, options)


def held_at_gate(chain, folder):
    """Random steps, a shuffle whose tasks wait until a file exists, and more steps after it."""
    link = chain.source()
    while not chain.expected(link := chain.grown(link, 3)):
        link = chain.source()
    link = chain.then(
        link, f"SELECT * REPLACE (0 AS {RANK}) FROM {link}", link.columns, "repartition", 3
    )
    groups, function = chain.grouped(link, [*link.columns][:2]), partial(at_gate, folder)
    query, schema = f"SELECT * REPLACE (0 AS {RANK}) FROM {link}", schema_of(link.columns)
    link = chain.then(groups, query, link.columns, "map_groups", function, schema=schema)
    return chain.map_groups(chain.project(link))


@pytest.mark.slow
def test_a_chain_equals_one_query_although_a_node_is_killed(database, tmp_path):
    seed = SEED if MINUTES else 4
    with ThreadPoolExecutor(1) as pool, forked_daemons(tmp_path, 3, ("--slots", "2")) as nodes:
        cluster = client(nodes[0])
        options = {"peer": cluster, "partitions": 6, "backups": False}
        chain = Chain(seed, database, tmp_path, options, always_has_types=True)
        with closing(cluster.session), reported(chain, seed):
            link = held_at_gate(chain, tmp_path)
            result = pool.submit(link.dataset.collect, **options)
            wait_until(lambda: result.done() or any(tmp_path.glob("reached-*")), "a task waits")
            assert not result.done(), result.result()
            next(node for node in nodes if (tmp_path / f"reached-{node.name}").exists()).kill()
            (tmp_path / "open").touch()
            chain.check(link, result.result().to_arrow().to_pylist())
            job = result.result().jobs[-1]
            stages = range(len(job.status().stages))
            tasks = [task for stage in stages for task in cluster.tasks(job.name, stage).tasks]
            assert "lost" in {attempt.state for task in tasks for attempt in task.history}
