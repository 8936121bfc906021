"""The rule that orders adjacent inner joins, so that few rows pass between them.

Keys that joins make equal form a *class*. Any two sets of tables that have a class in common can be
joined, and of all such trees the cheapest is found by dynamic programming.

Footers do not count distinct values, and a join on a key with few of them explodes. So a class is
*trusted* to reduce a join only if it has the primary key of one of the joined tables, or if the
user has joined no more than these tables by it.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from itertools import combinations
from typing import NamedTuple

from pyarrow import types

from peerdisco.dataset.plan.binding import node_of
from peerdisco.dataset.plan.estimates import Estimate, Estimates, joined
from peerdisco.dataset.plan.join_step import Join
from peerdisco.dataset.plan.nodes import Node, readers_in, rewritten
from peerdisco.dataset.plan.sql_steps import Arrange
from peerdisco.dataset.tables.schemas import UNKNOWN, field_of, lowered, names_of

TABLES_MAX = 9
"""More tables stay in the user's order; the work triples with each."""
GAIN_MIN, SAVED_ROWS_MIN = 2, 10_000
"""The user's order stays unless it costs so many times as much, and so many rows more."""
SMALL_SIDE_COST = 4
"""What a row of a join's smaller side costs, which is sent and hashed, in rows of its result."""

Class = frozenset[str]
Tables = frozenset[int]
"""Some of the joined tables, by their numbers."""


class _Tree(NamedTuple):
    """A table, or a join of two trees, with the names of its keys."""

    cost: float
    estimate: Estimate
    keys: frozenset[str]
    top: Node | Join
    sides: tuple[_Tree, ...] = ()

    def node(self) -> Node:
        if isinstance(self.top, Node):
            return self.top
        return node_of(self.top, *(side.node() for side in self.sides))


def order_joins(root: Node) -> Node:
    """Give each tree of inner joins a clearly cheaper order, if there is one."""
    readers, estimates = readers_in(root), Estimates()
    inner: set[Node] = set()

    def rewrite(node: Node, inputs: tuple[Node, ...]) -> Node:
        made = node.over(*inputs)
        if not _is_free(node):
            return made
        if len(readers[node]) == 1 and _is_free(readers[node][0]):
            inner.add(made)
            return made
        return _reordered(made, inner, estimates)

    return rewritten(root, rewrite)


def _is_free(node: Node) -> bool:
    """Whether a node is an inner join with known columns, of which the user has said nothing."""
    is_known = node.schema is not None and UNKNOWN not in node.names
    step = node.step
    if not (is_known and isinstance(step, Join)):
        return False
    return step.how == "inner" and step.is_plain and step.broadcast is None


def _reordered(top: Node, inner: Container[Node], estimates: Estimates) -> Node:
    if not any(one in inner for one in top.inputs) or not estimates.of(top).is_counted:
        return top
    written = _as_written(top, inner, estimates)
    trees = list(_within(written))
    tables = [tree.top for tree in trees if isinstance(tree.top, Node)]
    classes = _classes([tree.top for tree in trees if isinstance(tree.top, Join)])
    if len(tables) > TABLES_MAX or not all(_is_transitive(one, tables) for one in classes):
        return top
    keys = frozenset().union(*classes)
    leaves = [_Tree(0, estimates.of(one), keys & one.names, one) for one in tables]
    best = _cheapest(leaves, {one: _trusting(one, trees, leaves) for one in classes})
    if written.cost < max(best.cost * GAIN_MIN, best.cost + SAVED_ROWS_MIN):
        return top
    return Node(Arrange(tuple(names_of(top.schema))), (best.node(),), top.schema)


def _as_written(join: Node, inner: Container[Node], estimates: Estimates) -> _Tree:
    assert isinstance(join.step, Join)
    left, right = (
        _as_written(one, inner, estimates)
        if one in inner
        else _Tree(0, estimates.of(one), frozenset(), one)
        for one in join.inputs
    )
    return _joined(join.step, left, right, join.step)


def _within(tree: _Tree) -> Iterator[_Tree]:
    yield tree
    for side in tree.sides:
        yield from _within(side)


def _classes(joins: Sequence[Join]) -> list[Class]:
    """The classes of keys, by their names: tables can only share the names of equal keys."""
    classes: list[Class] = []
    for join in joins:
        for pair in map(lowered, zip(*join.keys, strict=True)):
            merged = pair.union(*(one for one in classes if one & pair))
            classes = [*(one for one in classes if not one & pair), merged]
    return classes


def _is_transitive(names: Class, tables: Sequence[Node]) -> bool:
    """Whether any key of a class may stand for any other, in a comparison and in the result."""
    owned = [names & table.names for table in tables]
    kinds = [field_of(t.schema, n).type for t, own in zip(tables, owned, strict=True) for n in own]
    if any(len(own) > 1 for own in owned):
        return False
    if all(map(types.is_signed_integer, kinds)) and len(kinds) == len(names):
        return True
    is_exact = types.is_integer, types.is_string, types.is_date, types.is_decimal, types.is_binary
    return len(set(kinds)) == 1 and any(check(kinds[0]) for check in is_exact)


def _trusting(names: Class, written: Sequence[_Tree], leaves: Sequence[_Tree]) -> list[Tables]:
    """The sets of tables of which a join needs one, for a class to be trusted."""
    last = next(
        tree for tree in written if isinstance(tree.top, Join) and names & lowered(tree.top.keys[0])
    )
    below = [tree.top for tree in _within(last)]
    numbered = (
        frozenset([number])
        for number, leaf in enumerate(leaves)
        if any(map(leaf.estimate.is_numbered_by, names & leaf.keys))
    )
    return [frozenset(n for n, leaf in enumerate(leaves) if leaf.top in below), *numbered]


def _cheapest(leaves: Sequence[_Tree], classes: Mapping[Class, list[Tables]]) -> _Tree:
    """`classes` has for each what `_trusting` returns."""
    best = {frozenset([number]): leaf for number, leaf in enumerate(leaves)}
    numbers = range(len(leaves))
    for count in range(2, len(leaves) + 1):
        for some in map(frozenset, combinations(numbers, count)):
            trusted = [one for one, sets in classes.items() if any(map(some.issuperset, sets))]
            parts = (frozenset(one) for n in range(1, count) for one in combinations(some, n))
            halves = ((part, some - part) for part in parts if min(some) in part)
            trees = (
                _joined(
                    step, best[left], best[right], _join_between(best[left], best[right], trusted)
                )
                for left, right in halves
                if left in best and right in best
                if (step := _join_between(best[left], best[right], classes)).keys[0]
            )
            if tree := min(trees, key=lambda one: one.cost, default=None):
                best[some] = tree
    return best[frozenset(numbers)]


def _join_between(left: _Tree, right: _Tree, classes: Iterable[Class]) -> Join:
    """The join on all classes that two trees have in common. Shared names must be keys."""
    pairs: list[tuple[str, str]] = []
    for names in classes:
        if (ours := names & left.keys) and (theirs := names & right.keys):
            pairs += [(name, name) for name in sorted(ours & theirs)] or [(min(ours), min(theirs))]
    return Join((tuple(one for one, _ in pairs), tuple(one for _, one in pairs)), "inner", None)


def _joined(step: Join, left: _Tree, right: _Tree, trusted: Join) -> _Tree:
    """Join two trees, and estimate that as the join on only the `trusted` keys."""
    estimate = joined(trusted, left.estimate, right.estimate)
    own = estimate.rows + SMALL_SIDE_COST * min(left.estimate.rows, right.estimate.rows)
    return _Tree(
        left.cost + right.cost + own, estimate, left.keys | right.keys, step, (left, right)
    )
