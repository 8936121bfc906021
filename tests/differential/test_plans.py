"""Whatever the planner does or leaves out, and tasks decide, a chain equals one query of DuckDB."""

from contextlib import ExitStack
from itertools import permutations
from random import Random
from unittest.mock import patch

import pytest
from hypothesis import strategies as st

from tests.differential.examples import MINUTES, differential

duckdb = pytest.importorskip("duckdb")
parquet = pytest.importorskip("pyarrow.parquet")

import pyarrow as pa  # noqa: E402 - after the skips

from peerdisco import read  # noqa: E402
from peerdisco.dataset.plan.rules import (  # noqa: E402
    join_order,
    optimizer,
)
from peerdisco.dataset.plan.stages import joins  # noqa: E402
from tests.differential.actions import act, reported  # noqa: E402
from tests.differential.chains import RANK, Chain  # noqa: E402
from tests.differential.shortcuts import eager_shortcuts, without_single_task  # noqa: E402

pytestmark = pytest.mark.usefixtures("one_engine")

seeds = st.integers(0, 1 << 32 if MINUTES else 3)


class JoinedChain(Chain):
    """A chain with many joins, of which the user says nothing, and with filters after them."""

    def _moves(self):
        return super()._moves() + [self.join] * 12 + [self.filter] * 8

    def _hint(self, how):
        return None if self._chance(0.8) else super()._hint(how)


def drawn(seed, database, folder):
    random = Random(f"plan {seed}")
    options = {"runner": "inline", "partitions": random.choice([2, 3, 7])}
    chain = JoinedChain(seed, database, folder, options)
    with reported(chain, seed):
        return chain, chain.grown(chain.join(first := chain.source()) or first, 4), options
    return chain, None, options


@differential(2, seed=seeds)
def test_a_chain_is_right_without_any_one_rule(database, tmp_path_factory, seed):
    chain, link, options = drawn(seed, database, tmp_path_factory.mktemp("rules"))
    for left_out in optimizer.RULES if link else ():
        others = [rule for rule in optimizer.RULES if rule is not left_out]
        action = {optimizer.push_down_top_k: "take", optimizer.simplify_counts: "count"}.get(
            left_out
        )
        chain.program.append(f"without {left_out.__name__}")
        with reported(chain, seed), patch.object(optimizer, "RULES", others):
            act(chain, chain.sort(link) if action else link, action or "collect", None, options)


@differential(2, seed=seeds)
def test_a_chain_is_right_with_sides_at_the_limits(database, tmp_path_factory, seed):
    chain, link, options = drawn(seed, database, tmp_path_factory.mktemp("limits"))
    if link is None:
        return
    with reported(chain, seed):
        sizes = {}
        for _, name, size, _ in link.dataset.collect(**options).jobs[0].status().contributions:
            sizes[name] = sizes.get(name, 0) + size
        sizes = [size for name, size in sizes.items() if name.startswith("rows")]
        for limit in [
            size - less for size in chain.random.choices(sizes or [1], k=2) for less in (0, 1)
        ]:
            limits = dict.fromkeys(["BROADCAST_BYTES", "ASKED_BROADCAST_BYTES"], limit)
            limits |= chain.random.choice(
                [
                    {},
                    {},
                    {"RUNTIME_FILTER_BYTES": 40},
                    {"LARGE_BYTES": 0, "DOUBTFUL_TASK_BYTES": 60},
                ]
            )
            chain.program.append(f"with {limits}")
            with patch.multiple(joins, **limits):
                act(chain, link, "collect", None, options)


class SqlChain(JoinedChain):
    """A chain without Python functions, which would rule out the shortcuts."""

    def _moves(self):
        return [move for move in super()._moves() if move not in (self.function, self.map_groups)]


@pytest.mark.ci
@differential(12, seed=st.integers(0, 1 << 32 if MINUTES else 11))
def test_a_chain_is_right_with_every_shortcut(database, tmp_path_factory, seed):
    options = {"runner": "inline", "single_task": True}
    chain = SqlChain(seed, database, tmp_path_factory.mktemp("shortcuts"), options)
    with reported(chain, seed), eager_shortcuts():
        link = chain.grown(chain.source(), 4)
        act(chain, link, "collect", None, options)
        chain.program.append("with inputs that are too large for a single task")
        with without_single_task():
            act(chain, link, "collect", None, options)


class CallingChain(Chain):
    """A chain with many Python functions, most of them parallel and some after `repartition`."""

    def _moves(self):
        return super()._moves() + [self.function] * 25 + [self.repartition] * 5

    def then(self, link, query, columns, method, /, *arguments, **named):
        is_function = method in ("map", "flat_map", "filter", "map_batches")
        if is_function and callable(arguments[0]) and self.random.random() < 0.8:
            named |= {"parallel": True, "task_rows": self.random.choice([None, None, 7])}
        return super().then(link, query, columns, method, *arguments, **named)

    def repartition(self, link):
        query = f"SELECT * REPLACE (0 AS {RANK}) FROM {link}"
        return self.then(link, query, link.columns, "repartition", self.random.choice([1, 3, 70]))


class JoinedCallingChain(CallingChain, JoinedChain):
    """Such a chain with more joins."""


@differential(8, seed=st.integers(0, 1 << 32 if MINUTES else 7))
def test_a_chain_is_right_wherever_its_functions_are_called(database, tmp_path_factory, seed):
    options = {"runner": "inline"}
    kind = JoinedCallingChain if seed % 2 else CallingChain
    chain = kind(seed, database, tmp_path_factory.mktemp("calls"), options)
    with reported(chain, seed), patch("peerdisco.dataset.plan.dividing.TASKS", 16):
        link = chain.grown(chain.source(), 4)
        act(chain, link, "collect", None, options)


TABLES = {
    "sale": {"shop": 30, "buyer": 60, "Amount": 9},
    "shop": {"shop": 30, "town": 6},
    "buyer": {"person": 60, "home": 6},
    "town": {"TOWN": 6, "size": 3},
}
EQUAL = [{"shop"}, {"buyer", "person"}, {"town", "home"}]
"""The keys that are equal. The joins form a cycle, in which some keys share their names."""


def written_in(order, tables):
    """The join of all tables in an order, and its columns."""
    rows, names = tables[order[0]], [*TABLES[order[0]]]
    for table in order[1:]:
        on = {}
        for keys in EQUAL:
            ours, theirs = (
                [n for n in some if n.lower() in keys] for some in (names, TABLES[table])
            )
            for other in theirs if ours else ():
                on[next((one for one in ours if one.lower() == other.lower()), ours[0])] = other
        rows = rows.join(tables[table], on)
        names += [name for name in TABLES[table] if name.lower() not in map(str.lower, names)]
    return rows.filter("size < 2 and amount > 1"), names


ORDERS = [one for one in permutations(TABLES) if {*one[:2]} != {"sale", "town"}]
"""All that need no product."""


@pytest.mark.ci("sale-shop-buyer-town")
@pytest.mark.parametrize("order", ORDERS, ids="-".join)
def test_joins_in_every_order_give_the_same_rows_and_their_own_columns(tmp_path, order):
    random, tables = Random(1), {}
    with ExitStack() as stack:
        judge = stack.enter_context(duckdb.connect())
        for (table, columns), count in zip(TABLES.items(), (900, 50, 80, 8), strict=True):
            values = {n: random.choices([None, *range(top)], k=count) for n, top in columns.items()}
            parquet.write_table(pa.table(values), path := tmp_path / f"{table}.parquet")
            judge.register(table, pa.table(values))
            tables[table] = read(path)
        rows, names = written_in(order, tables)
        expected = judge.sql(
            f"SELECT {', '.join(names)} FROM sale JOIN shop USING (shop) JOIN town USING (town) "
            "JOIN buyer ON buyer = person AND home = town WHERE size < 2 AND amount > 1"
        ).fetchall()
        stack.enter_context(patch.multiple(join_order, GAIN_MIN=0, SAVED_ROWS_MIN=0))
        found = rows.collect(runner="inline")
    assert expected
    assert (names, sorted(expected)) == (found.schema.names, sorted(found.rows()))
