"""Extraction of the window functions from the clauses of a SELECT."""

from __future__ import annotations

from peerdisco.dataset.query.analysis.computed import ComputedColumns
from peerdisco.dataset.query.names import Names
from peerdisco.dataset.query.relations import Relation, Windowing, extend, subqueries_in
from peerdisco.dataset.query.trees import reference
from peerdisco.dataset.sql.expressions import Tree, is_random_tree, replace_nodes


class WindowCalls:
    """The window functions of one SELECT."""

    def __init__(self, names: Names) -> None:
        self._names = names
        self._calls = ComputedColumns(names)

    def extract(self, tree: Tree, alias: str = "") -> Tree:
        """Replace each window function in an expression with a column.

        Equal calls share a column, unless each draws its own random values.
        """

        def extract_node(node: Tree) -> Tree | None:
            if node["class"] != "WINDOW":
                return None
            add = self._calls.add if is_random_tree(node) else self._calls.find_or_add
            return reference(add(node, alias if node is tree else ""))

        extracted: Tree = replace_nodes(tree, extract_node)
        return extracted

    def add_to(self, rows: Relation) -> Relation:
        """Return `rows` with the columns of the extracted functions.

        Partition keys become columns first, because rows are shuffled by them. So do random sort
        terms, which must be evaluated only once, and sort terms with subqueries.
        """
        inputs = ComputedColumns(self._names, rows.columns)
        calls = {}
        for name, call in self._calls.definitions.items():
            partitions = [reference(inputs.find_or_add(key)) for key in call["partitions"]]
            orders = {
                clause: [_prepare_term(term, inputs) for term in call[clause]]
                for clause in ("orders", "arg_orders")
            }
            calls[name] = call | {"partitions": partitions} | orders
        return Windowing([extend(rows, inputs.definitions)], calls) if calls else rows


def _prepare_term(term: Tree, inputs: ComputedColumns) -> Tree:
    """Make a sort term read an input column if DuckDB would refuse it as volatile in a window.

    A scalar subquery is volatile because it calls `error` if it has several rows.
    """
    tree = term["expression"]
    if is_random_tree(tree):
        return term | {"expression": reference(inputs.add(tree))}
    if subqueries_in(tree):
        return term | {"expression": reference(inputs.find_or_add(tree))}
    return term
