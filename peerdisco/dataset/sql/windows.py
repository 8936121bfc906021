"""Extraction of window functions from SQL expressions.

A window needs a shuffle first, so `plan/windows.py` turns each extracted call into a plan step.
"""

from dataclasses import dataclass, replace
from typing import Any

from peerdisco.dataset.sql.engine import quoted
from peerdisco.dataset.sql.expressions import (
    Expression,
    Sql,
    Tree,
    as_sql,
    check_expression,
    direction,
    names_a_column,
    parse_tree,
    replace_nodes,
    tree_to_sql,
)
from peerdisco.dataset.tables.schemas import HIDDEN, lowercase_names

RANKS = ("row_number", "rank", "dense_rank", "rank_dense")
_BY_PEERS = ("rank", "dense_rank", "rank_dense", "percent_rank", "cume_dist")
_COMMUTATIVE = ("count", "count_star", "sum", "avg", "mean", "min", "max", "bool_and", "bool_or")
_NEIGHBOURS = ("lag", "lead", "first_value", "last_value", "nth_value", "first", "last")
_LISTING = ("row_number", "ntile", "list", "array_agg", "string_agg", "group_concat", "listagg")


@dataclass(frozen=True)
class WindowCall:
    """One window function call, such as `sum(x) over (partition by shop)`.

    Attributes:
        name: The hidden column that holds the result.
        keys: The `partition by` columns.
        order: The `order by` terms.
        sees_ties: Whether the result depends on the order of tied rows.
        takes_order: Whether the call has no `order by`, but its result depends on the row order.
        needs_order: Whether such a call is meaningless on unordered rows, as `lag` is.
        is_rank: Whether the function is `row_number`, `rank` or `dense_rank`.
    """

    name: str
    expression: Expression
    keys: tuple[str, ...]
    order: tuple[Expression, ...]
    sees_ties: bool
    takes_order: bool
    needs_order: bool
    is_rank: bool


def sees_ties(call: Tree) -> bool:
    """Return True if the result of a window function depends on the order of tied rows."""
    function = call["function_name"].lower()
    return function not in _BY_PEERS and (_counts_rows(call) or function not in _COMMUTATIVE)


def takes_order(call: Tree) -> bool:
    """Return True if a window function has no `order by`, but depends on the order of the rows."""
    return _needs_order(call) or (_is_unordered(call) and call["function_name"].lower() in _LISTING)


def _needs_order(call: Tree) -> bool:
    is_positional = _counts_rows(call) or call["function_name"].lower() in _NEIGHBOURS
    return _is_unordered(call) and is_positional


def _is_unordered(call: Tree) -> bool:
    return not (call["orders"] or call["arg_orders"])


def _counts_rows(call: Tree) -> bool:
    return any(call[bound].endswith("_ROWS") for bound in ("start", "end"))


class Windows:
    """Collects the window functions from the expressions of one `Dataset` method call.

    Attributes:
        calls: The window function calls found so far.
        terms: Columns to compute before the windows: computed keys and random sort terms.
    """

    def __init__(self) -> None:
        self.calls: list[WindowCall] = []
        self.terms: dict[str, Expression] = {}

    def list_columns(self, first_call: int) -> frozenset[str]:
        """Return the lowercase names of the columns that the calls from `first_call` on read."""
        calls = [call.expression for call in self.calls[first_call:]]
        names = (name for call in calls for name in call.columns)
        expressions = (*calls, *(self.terms[name] for name in names if name in self.terms))
        return lowercase_names(name for expression in expressions for name in expression.columns)

    def extract(self, source: str | Sql) -> Expression:
        """Parse SQL, recording each window function and replacing it with a column reference."""
        whole = as_sql(source)

        def extract_call(node: Tree) -> Tree | None:
            if node["class"] != "WINDOW":
                return None
            self.calls.append(self._call(node, whole))
            return parse_tree(quoted(self.calls[-1].name))

        return check_expression(replace_nodes(parse_tree(whole.text), extract_call), whole)

    def add(self, name: str, node: Tree, source: Sql) -> None:
        """Record a parsed window function whose result becomes the column `name`."""
        self.calls.append(replace(self._call(node, source), name=name))

    def _call(self, node: Tree, source: Sql) -> WindowCall:
        keys = [
            key if names_a_column(key) else self._term(key, source) for key in node["partitions"]
        ]
        orders = [
            term | {"expression": self._term(term["expression"], source)}
            if check_expression(term["expression"], source).is_random
            else term
            for term in node["orders"]
        ]
        function = node["function_name"].lower()
        return WindowCall(
            f"{HIDDEN}window {len(self.calls)}",
            check_expression(node | {"partitions": keys, "orders": orders}, source, is_window=True),
            tuple(
                {key["column_names"][0].lower(): key["column_names"][0] for key in keys}.values()
            ),
            tuple(self._order_term(order, source) for order in orders),
            sees_ties=sees_ties(node),
            takes_order=takes_order(node),
            needs_order=_needs_order(node),
            is_rank=function in RANKS and not node["arg_orders"],
        )

    @staticmethod
    def _order_term(term: dict[str, Any], source: Sql) -> Expression:
        expression = check_expression(term["expression"], source, order=direction(term))
        return replace(expression, shown=tree_to_sql(term["expression"]))

    def _term(self, node: Tree, source: Sql) -> Tree:
        term = replace(check_expression(node, source), shown=tree_to_sql(node))
        known = (name for name, existing in self.terms.items() if existing.text == term.text)
        name = "" if term.is_random else next(known, "")
        if not name:
            name = HIDDEN + term.shown
            while name.lower() in lowercase_names(self.terms):
                name += "'"
            self.terms[name] = term
        return parse_tree(quoted(name))
