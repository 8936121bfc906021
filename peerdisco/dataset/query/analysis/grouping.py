"""Analysis of GROUP BY, and extraction of the aggregate calls from later clauses."""

from collections.abc import Iterator
from functools import cached_property

from peerdisco.dataset.query.analysis.aggregate_order import order_calls
from peerdisco.dataset.query.analysis.computed import ComputedColumns
from peerdisco.dataset.query.analysis.select_list import SelectList
from peerdisco.dataset.query.grammar import refuse
from peerdisco.dataset.query.relations import (
    Columns,
    Grouping,
    GroupingSets,
    Relation,
    columns_in,
    extend,
)
from peerdisco.dataset.query.trees import (
    column_name,
    find_same,
    function_of,
    is_aggregate,
    reference,
    template,
)
from peerdisco.dataset.sql.expressions import (
    Tree,
    is_random_tree,
    replace_nodes,
    walk_tree,
)


class Aggregation:
    """The group keys and the aggregate calls of one SELECT, which may have neither."""

    def __init__(self, select: Tree, outputs: SelectList, rows: Relation) -> None:
        self._names = outputs.resolver.context.names
        self._rows = rows
        self._computed_keys = ComputedColumns(self._names, rows.columns)
        self._calls = ComputedColumns(self._names)
        self._is_explicit = bool(select["group_sets"] or select["having"])
        self.keys = [self._computed_keys.find_or_add(*key) for key in _find_keys(select, outputs)]
        self._sets = [
            Columns(self.keys[index] for index in indexes) for indexes in select["group_sets"]
        ]

    def extract(self, tree: Tree, alias: str = "") -> Tree:
        """Rewrite an expression so that it reads the keys and aggregates of the groups."""

        def extract_node(node: Tree) -> Tree | None:
            if node["class"] == "TYPE":
                return node
            key = find_same(node, self._computed_keys.definitions)
            # A literal within an expression remains a literal, unless it equals a key that some
            # grouping set omits. DuckDB then reads the key, which is null in that set's rows.
            is_literal = node["class"] == "CONSTANT" and node is not tree
            if key and not (is_literal and all(key in included for included in self._sets)):
                return reference(key)
            if node["type"] == "GROUPING_FUNCTION":
                return self._grouping_bits(node)
            if is_aggregate(node):
                return reference(self._add_call(node, alias if node is tree else ""))
            return None

        return replace_nodes(tree, extract_node)

    def relation(self) -> Relation:
        """Return the groups, or the input rows if the SELECT does not aggregate."""
        calls = self._calls.definitions
        if not (self.keys or calls or self._is_explicit):
            return self._rows
        rows = extend(self._rows, self._computed_keys.definitions)
        keys = list(dict.fromkeys(self.keys))
        calls = order_calls(calls, rows, Columns(keys).intersection(*self._sets))
        if len(self._sets) > 1:
            return GroupingSets([rows], keys, calls, self._sets, self._set_column)
        return Grouping([rows], keys, calls)

    @cached_property
    def _set_column(self) -> str:
        return self._names.allocate("grouping_set")

    def _add_call(self, call: Tree, alias: str) -> str:
        used = columns_in(call)
        if used and used.isdisjoint(self._rows.columns):
            refuse(
                "an aggregate of only outer columns in a subquery",
                f"compute {function_of(call)} in a WITH query first",
            )
        return self._calls.find_or_add(call, alias)

    def _grouping_bits(self, node: Tree) -> Tree:
        """Translate `GROUPING(a, b)` to a bit mask.

        The mask has one bit set for each key that is missing from the row's grouping set.
        """
        if len(self._sets) <= 1:
            return template("0::BIGINT")
        keys = [column_name(self.extract(child)) for child in node["children"]]
        if not keys or not all(key in self.keys for key in keys):
            refuse("GROUPING with these arguments", "repeat expressions of GROUP BY in it")
        masks = [
            sum(1 << bit for bit, key in enumerate(reversed(keys)) if key not in included)
            for included in self._sets
        ]
        return template(f"({masks}[$1])::BIGINT", self._set_column)


def _find_keys(select: Tree, outputs: SelectList) -> Iterator[tuple[Tree, str]]:
    """Yield the resolved expression of each group key, and its alias or an empty string."""
    aliases = [item.name if item.has_alias else "" for item in outputs.items]
    selected = list(zip(outputs.values, aliases, strict=True))
    if select["aggregate_handling"] == "FORCE_AGGREGATES":
        yield from (key for key in selected if _is_implicit_key(key[0]))
    for term in select["group_expressions"]:
        name = column_name(term)
        is_input = name is not None and outputs.resolver.scope.find(name)
        index = None if is_input else outputs.index_of(term)
        yield (outputs.resolver.resolve(term), "") if index is None else selected[index]


def _is_implicit_key(tree: Tree) -> bool:
    """Return True if GROUP BY ALL groups by this output column."""
    if any(is_aggregate(node) or node["class"] == "WINDOW" for node in walk_tree(tree)):
        return False
    return bool(columns_in(tree)) or is_random_tree(tree)
