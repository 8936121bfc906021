"""DISTINCT, ORDER BY, LIMIT and OFFSET, which DuckDB calls the modifiers of a query."""

from collections.abc import Sequence

from peerdisco.dataset.query.analysis.resolver import Resolver
from peerdisco.dataset.query.analysis.scopes import Context, Scope
from peerdisco.dataset.query.grammar import refuse
from peerdisco.dataset.query.relations import (
    Deduplication,
    Ordering,
    Origin,
    Relation,
    SortKey,
    columns_in,
    subqueries_in,
)
from peerdisco.dataset.query.row_order import row_order
from peerdisco.dataset.query.trees import template
from peerdisco.dataset.sql.engine import planning_engine
from peerdisco.dataset.sql.expressions import (
    Tree,
    check_expression,
    direction,
    reads_clock,
    walk_tree,
)
from peerdisco.errors import BadQuery

_STAR_OPTIONS = ("relation_name", "expr", "exclude_list", "qualified_exclude_list", "replace_list")


class Modifiers:
    """The modifiers of a query that has `width` output columns.

    Attributes:
        terms: The unresolved expressions of ORDER BY, followed by those of DISTINCT ON.
    """

    def __init__(self, query: Tree, width: int, context: Context) -> None:
        by_type = {modifier["type"]: modifier for modifier in query["modifiers"]}
        if len(by_type) < len(query["modifiers"]) or "LIMIT_MODIFIER" in list(by_type)[:-1]:
            refuse("ORDER BY or LIMIT after parentheses that have one", "use SELECT * FROM (...)")
        positions = range(1, width + 1)
        orders = by_type.get("ORDER_MODIFIER", {}).get("orders", [])
        if len(orders) == 1 and _is_all(orders[0]["expression"]):
            orders = [orders[0] | {"expression": template(str(number))} for number in positions]
        self._directions = list(map(direction, orders))
        self.terms: list[Tree] = [term["expression"] for term in orders]
        targets = by_type.get("DISTINCT_MODIFIER", {}).get("distinct_on_targets")
        self._has_distinct_on = bool(targets)
        if "DISTINCT_MODIFIER" in by_type:
            self.terms += targets or [template(str(number)) for number in positions]
        bounds = by_type.get("LIMIT_MODIFIER", {})
        self._limit = _evaluate_count(bounds.get("limit"), context)
        self._offset = _evaluate_count(bounds.get("offset"), context) or 0

    def apply(self, rows: Relation, columns: Sequence[str]) -> Relation:
        """Apply the modifiers, given the column that holds the value of each term."""
        order = list(map(SortKey, columns, self._directions))
        keys = list(dict.fromkeys(columns[len(order) :]))
        if keys:
            preference = [key for key in order if key.column not in keys]
            if self._has_distinct_on and not preference:
                inherited = row_order(rows)
                needed = (
                    inherited.keys if inherited.comes_from(Origin.SORT) else inherited.lost_keys
                )
                preference = [key for key in needed if key.column not in keys]
            rows = Deduplication([rows], keys, preference)
        if order or self._limit is not None or self._offset:
            return Ordering([rows], order or row_order(rows).lost_keys, self._limit, self._offset)
        return rows


def _is_all(term: Tree) -> bool:
    return term["class"] == "STAR" and term["columns"] and not any(map(term.get, _STAR_OPTIONS))


def _evaluate_count(tree: Tree | None, context: Context) -> int | None:
    if tree is None:
        return None
    if any(map(reads_clock, walk_tree(tree))):  # `resume` could not restore the earlier number.
        refuse("the current time in LIMIT or OFFSET", "pass the number as a parameter")
    tree = Resolver(context, Scope()).resolve(tree)
    if subqueries_in(tree) or columns_in(tree):
        refuse("a subquery or a column in LIMIT or OFFSET", "pass the number as a parameter")
    expression = check_expression(template("$1::BIGINT", tree), context.source)
    count: int | None = planning_engine().rows(f"SELECT {expression.text}")[0][0]
    if count is not None and count < 0:
        raise BadQuery(f"LIMIT and OFFSET cannot be negative; got {count}")
    return count
