"""Extraction of the window functions from the clauses of a SELECT."""

from peerdisco.dataset.query.analysis.computed import ComputedColumns
from peerdisco.dataset.query.names import Names
from peerdisco.dataset.query.relations import (
    Extension,
    Relation,
    columns_in,
    extend,
    subqueries_in,
)
from peerdisco.dataset.query.row_order import order_windows, row_order
from peerdisco.dataset.query.trees import reference, template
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

        return replace_nodes(tree, extract_node)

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
        if not calls:
            return rows
        rows = extend(rows, inputs.definitions)
        trees = list(calls.values())
        order = row_order(rows)
        if subqueries_in(trees) or not columns_in(trees) <= rows.columns:
            order = order.after_shuffle()
        return order_windows(rows, order, calls)


def _prepare_term(term: Tree, inputs: ComputedColumns) -> Tree:
    """Rewrite a window's sort term if DuckDB would reject it as volatile.

    The term is computed as an input column instead.

    A scalar subquery is volatile because it calls `error` if it has several rows.
    """
    tree = term["expression"]
    if is_random_tree(tree):
        return term | {"expression": reference(inputs.add(tree))}
    if _is_constant_subquery(tree):  # The idiom for "in any order" keeps the order of the rows.
        return term | {"expression": template("NULL")}
    if subqueries_in(tree):
        return term | {"expression": reference(inputs.find_or_add(tree))}
    return term


def _is_constant_subquery(tree: Tree) -> bool:
    """Return True for a subquery such as `(SELECT NULL)` or `(SELECT 1)`."""
    if tree.get("subquery_type") != "SCALAR":
        return False
    relation = tree["subquery_plan"].relation
    is_literal = all(value["class"] == "CONSTANT" for value in relation.expressions)
    return (
        type(relation) is Extension
        and is_literal
        and not relation.inputs[0].inputs
        and not relation.input_columns
    )
