"""Join reordering: choosing the order of adjacent inner joins that produces the fewest rows.

For example, a selective join runs first:

    before                                    after
    join on shop                              join on customer
      join on customer                          join on shop
        read sales                                read sales
        read customers                            filter city = 'Oslo'
      filter city = 'Oslo'                          read shops
        read shops                              read customers

Key columns that the joins make equal form an equivalence *class*. Any two sets of tables that share
a class can be joined. Dynamic programming finds the cheapest such join tree, or a greedy search
finds a cheap one if there are many tables.

Parquet footers have no distinct counts, and a join on a key with few values can produce a huge
result. A class is therefore *trusted* to be selective only if the join includes a table whose
primary key is in the class, or all the tables that the user's own join on that class includes.
"""

from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from itertools import combinations
from operator import itemgetter
from typing import NamedTuple

from pyarrow import types

from peerdisco.dataset.plan.binding import build_node
from peerdisco.dataset.plan.join_step import Join
from peerdisco.dataset.plan.nodes import Node, find_consumers, rewrite_plan
from peerdisco.dataset.plan.rules.estimates import Estimate, Estimates, estimate_join
from peerdisco.dataset.plan.sql_steps import Arrange
from peerdisco.dataset.tables.schemas import UNKNOWN, find_field, lowercase_names, visible_names

EXHAUSTIVE_TABLES_MAX = 8
"""With more tables, joins are chosen greedily. Each table triples the time of a full search."""
TABLES_MAX = 24
"""The maximum number of tables to reorder."""
GAIN_MIN = 1.25
SAVED_ROWS_MIN = 10_000
"""Joins are reordered only if that cuts the cost by this factor and by this many rows."""
SMALL_SIDE_COST = 4
"""The cost of sending and hashing a row of a join's smaller side, relative to an output row."""

type KeyClass = frozenset[str]
type Tables = frozenset[int]
"""A set of joined tables, identified by their indexes."""


class _Tree(NamedTuple):
    """A candidate join tree, with its estimated cost and the names of its key columns."""

    cost: float
    estimate: Estimate
    keys: frozenset[str]
    top: Node | Join
    sides: tuple[_Tree, ...] = ()

    def node(self) -> Node:
        if isinstance(self.top, Node):
            return self.top
        return build_node(self.top, *(side.node() for side in self.sides))


def order_joins(root: Node) -> Node:
    """Reorder each group of adjacent inner joins if another order is clearly cheaper."""
    readers = find_consumers(root)
    estimates = Estimates()
    inner: set[Node] = set()

    def rewrite(node: Node, inputs: tuple[Node, ...]) -> Node:
        new_node = node.over(*inputs)
        if not _is_reorderable(node):
            return new_node
        if len(readers[node]) == 1 and _is_reorderable(readers[node][0]):
            inner.add(new_node)
            return new_node
        return _reorder(new_node, inner, estimates)

    return rewrite_plan(root, rewrite)


def _is_reorderable(node: Node) -> bool:
    """Return True for an inner equi-join with known columns and no explicit join options."""
    is_known = node.schema is not None and UNKNOWN not in node.names
    step = node.step
    if not (is_known and isinstance(step, Join)):
        return False
    return step.how == "inner" and step.is_plain and step.broadcast is None


def _reorder(top: Node, inner: Container[Node], estimates: Estimates) -> Node:
    if not any(child in inner for child in top.inputs) or not estimates.of(top).is_counted:
        return top
    written = _as_written(top, inner, estimates)
    trees = list(_subtrees(written))
    tables = [tree.top for tree in trees if isinstance(tree.top, Node)]
    classes = _key_classes([tree.top for tree in trees if isinstance(tree.top, Join)])
    if len(tables) > TABLES_MAX or not all(
        _is_transitive(key_class, tables) for key_class in classes
    ):
        return top
    keys = frozenset().union(*classes)
    leaves = [_Tree(0, estimates.of(table), keys & table.names, table) for table in tables]
    search = _find_cheapest_tree if len(leaves) <= EXHAUSTIVE_TABLES_MAX else _find_greedy_tree
    best = search(
        leaves, {key_class: _trusted_table_sets(key_class, trees, leaves) for key_class in classes}
    )
    if written.cost < max(best.cost * GAIN_MIN, best.cost + SAVED_ROWS_MIN):
        return top
    return Node(Arrange(tuple(visible_names(top.schema))), (best.node(),), top.schema)


def _as_written(join: Node, inner: Container[Node], estimates: Estimates) -> _Tree:
    assert isinstance(join.step, Join)
    left, right = (
        _as_written(child, inner, estimates)
        if child in inner
        else _Tree(0, estimates.of(child), frozenset(), child)
        for child in join.inputs
    )
    return _join_trees(join.step, left, right, join.step)


def _subtrees(tree: _Tree) -> Iterator[_Tree]:
    yield tree
    for side in tree.sides:
        yield from _subtrees(side)


def _key_classes(joins: Sequence[Join]) -> list[KeyClass]:
    """Group the names of join keys into equivalence classes of columns that must be equal.

    Names are unambiguous here, because joined tables can share only the names of equal keys.
    """
    classes: list[KeyClass] = []
    for join in joins:
        for pair in map(lowercase_names, zip(*join.keys, strict=True)):
            merged = pair.union(*(key_class for key_class in classes if key_class & pair))
            classes = [*(key_class for key_class in classes if not key_class & pair), merged]
    return classes


def _is_transitive(names: KeyClass, tables: Sequence[Node]) -> bool:
    """Return True if these join key columns can replace each other when joins are reordered.

    Equal keys must be interchangeable both in comparisons and in the result.
    """
    table_keys = [names & table.names for table in tables]
    key_types = [
        find_field(table.schema, name).type
        for table, keys in zip(tables, table_keys, strict=True)
        for name in keys
    ]
    if any(len(keys) > 1 for keys in table_keys):
        return False
    if all(map(types.is_signed_integer, key_types)) and len(key_types) == len(names):
        return True
    is_exact = types.is_integer, types.is_string, types.is_date, types.is_decimal, types.is_binary
    return len(set(key_types)) == 1 and any(check(key_types[0]) for check in is_exact)


def _trusted_table_sets(
    names: KeyClass, written: Sequence[_Tree], leaves: Sequence[_Tree]
) -> list[Tables]:
    """Return the sets of tables that are assumed to join on these keys without a row explosion.

    The assumption holds for any join that includes all the tables of at least one set.
    """
    last = next(
        tree
        for tree in written
        if isinstance(tree.top, Join) and names & lowercase_names(tree.top.keys[0])
    )
    below = [tree.top for tree in _subtrees(last)]
    numbered = (
        frozenset([number])
        for number, leaf in enumerate(leaves)
        if any(map(leaf.estimate.is_numbered_by, names & leaf.keys))
    )
    return [frozenset(n for n, leaf in enumerate(leaves) if leaf.top in below), *numbered]


def _find_cheapest_tree(leaves: Sequence[_Tree], classes: Mapping[KeyClass, list[Tables]]) -> _Tree:
    """Find the cheapest join tree by dynamic programming over subsets of the tables.

    `classes` maps each class of equal keys to the result of `_trusted_table_sets`.
    """
    best = {frozenset([number]): leaf for number, leaf in enumerate(leaves)}
    numbers = range(len(leaves))
    for count in range(2, len(leaves) + 1):
        for subset in map(frozenset, combinations(numbers, count)):
            trusted = _trusted_classes(subset, classes)
            parts = (frozenset(part) for n in range(1, count) for part in combinations(subset, n))
            halves = ((part, subset - part) for part in parts if min(subset) in part)
            trees = (
                _join_trees(
                    step, best[left], best[right], _join_between(best[left], best[right], trusted)
                )
                for left, right in halves
                if left in best and right in best
                if (step := _join_between(best[left], best[right], classes)).keys[0]
            )
            tree = min(trees, key=lambda candidate: candidate.cost, default=None)
            if tree:
                best[subset] = tree
    return best[frozenset(numbers)]


def _find_greedy_tree(leaves: Sequence[_Tree], classes: Mapping[KeyClass, list[Tables]]) -> _Tree:
    """Build a join tree by repeatedly choosing the join that shrinks its larger side the most."""
    trees = {frozenset([number]): leaf for number, leaf in enumerate(leaves)}

    def candidates() -> Iterator[tuple[tuple[float, float], Tables, Tables, _Tree]]:
        for (ours, left), (theirs, right) in combinations(trees.items(), 2):
            step = _join_between(left, right, classes)
            if step.keys[0]:
                trusted = _join_between(left, right, _trusted_classes(ours | theirs, classes))
                tree = _join_trees(step, left, right, trusted)
                cost = tree.cost - left.cost - right.cost
                larger = max(1, left.estimate.rows, right.estimate.rows)
                yield (cost / larger, cost), ours, theirs, tree

    while len(trees) > 1:
        _, ours, theirs, tree = min(candidates(), key=itemgetter(0))
        del trees[ours], trees[theirs]
        trees[ours | theirs] = tree
    return next(iter(trees.values()))


def _trusted_classes(tables: Tables, classes: Mapping[KeyClass, list[Tables]]) -> list[KeyClass]:
    return [key_class for key_class, sets in classes.items() if any(map(tables.issuperset, sets))]


def _join_between(left: _Tree, right: _Tree, classes: Iterable[KeyClass]) -> Join:
    """Build the inner join of two join trees on all the keys that they have in common."""
    pairs: list[tuple[str, str]] = []
    for names in classes:
        ours = names & left.keys
        theirs = names & right.keys
        if ours and theirs:
            pairs += [(name, name) for name in sorted(ours & theirs)] or [(min(ours), min(theirs))]
    left_keys = tuple(key for key, _ in pairs)
    right_keys = tuple(key for _, key in pairs)
    return Join((left_keys, right_keys), how="inner", broadcast=None)


def _join_trees(step: Join, left: _Tree, right: _Tree, trusted: Join) -> _Tree:
    """Combine two join trees, estimating the result's size from the `trusted` keys only."""
    estimate = estimate_join(trusted, left.estimate, right.estimate)
    cost = estimate.rows + SMALL_SIDE_COST * min(left.estimate.rows, right.estimate.rows)
    return _Tree(
        left.cost + right.cost + cost, estimate, left.keys | right.keys, step, (left, right)
    )
