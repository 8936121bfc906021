"""Takes the window functions out of expressions, since their rows must first be brought together.

Next: `plan/windows.py`, which makes steps of them.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Any

from peerdisco.dataset.sql.engine import quoted
from peerdisco.dataset.sql.expressions import (
    Expression,
    Sql,
    Tree,
    as_sql,
    checked,
    direction,
    names_a_column,
    parsed,
    printed,
    replaced,
)
from peerdisco.dataset.tables.schemas import HIDDEN, lowered

RANKS = ("row_number", "rank", "dense_rank", "rank_dense")
_BY_PEERS = ("rank", "dense_rank", "rank_dense", "percent_rank", "cume_dist")
_COMMUTATIVE = ("count", "count_star", "sum", "avg", "mean", "min", "max", "bool_and", "bool_or")
_NEIGHBOURS = ("lag", "lead", "first_value", "last_value", "nth_value", "first", "last")
_LISTING = ("row_number", "ntile", "list", "array_agg", "string_agg", "group_concat", "listagg")


@dataclass(frozen=True)
class WindowCall:
    """One `function(…) over (…)`.

    Attributes:
        name: The column that stands for it.
        keys: The columns of its `partition by`.
        order: The terms of its `order by`.
        sees_ties: Whether its result depends on the order of rows that tie.
        takes_order: Whether it names no order, and its result shows that of its rows.
        needs_order: Whether it even means nothing unless they have one.
        is_rank: Whether it only counts what comes before a row.
    """

    name: str
    expression: Expression
    keys: tuple[str, ...]
    order: tuple[Expression, ...]
    sees_ties: bool
    takes_order: bool
    needs_order: bool
    is_rank: bool


class Windows:
    """The window functions of the expressions of one method's call.

    Attributes:
        terms: The columns to make first: keys that are expressions, and random terms of orders.
    """

    def __init__(self) -> None:
        self.calls: list[WindowCall] = []
        self.terms: dict[str, Expression] = {}

    @property
    def columns(self) -> frozenset[str]:
        """Those that the windows read, in lower case."""
        every = (*self.terms.values(), *(one.expression for one in self.calls))
        return lowered(name for one in every for name in one.columns)

    def without(self, given: str | Sql) -> Expression:
        """An expression in which a column stands for each window. Raises BadQuery and TypeError."""
        whole = as_sql(given)

        def taken(node: Tree) -> Tree | None:
            if node["class"] != "WINDOW":
                return None
            self.calls.append(self._call(node, whole))
            return parsed(quoted(self.calls[-1].name))

        return checked(replaced(parsed(whole.text), taken), whole)

    def _call(self, node: Tree, given: Sql) -> WindowCall:
        keys = [
            one if names_a_column(one) else self._term(one, given) for one in node["partitions"]
        ]
        orders = [
            one | {"expression": self._term(one["expression"], given)}
            if checked(one["expression"], given).is_random
            else one
            for one in node["orders"]
        ]
        function, bounds = node["function_name"].lower(), (node["start"], node["end"])
        counts_rows = any(bound.endswith("_ROWS") for bound in bounds)
        is_unordered = not (orders or node["arg_orders"])
        needs_order = is_unordered and (counts_rows or function in _NEIGHBOURS)
        return WindowCall(
            f"{HIDDEN}window {len(self.calls)}",
            checked(node | {"partitions": keys, "orders": orders}, given, is_window=True),
            tuple(
                {one["column_names"][0].lower(): one["column_names"][0] for one in keys}.values()
            ),
            tuple(self._order_term(one, given) for one in orders),
            sees_ties=function not in _BY_PEERS and (counts_rows or function not in _COMMUTATIVE),
            takes_order=needs_order or (is_unordered and function in _LISTING),
            needs_order=needs_order,
            is_rank=function in RANKS and not node["arg_orders"],
        )

    @staticmethod
    def _order_term(term: dict[str, Any], given: Sql) -> Expression:
        made = checked(term["expression"], given, order=direction(term))
        return replace(made, shown=printed(term["expression"]))

    def _term(self, node: Tree, given: Sql) -> Tree:
        term = replace(checked(node, given), shown=printed(node))
        known = (name for name, one in self.terms.items() if one.text == term.text)
        if term.is_random or (name := next(known, "")) == "":
            name = HIDDEN + term.shown
            while name.lower() in lowered(self.terms):
                name += "'"
            self.terms[name] = term
        return parsed(quoted(name))
