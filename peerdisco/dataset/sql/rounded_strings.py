"""Rejects strings that SQL would round in order to compare or compute with them.

DuckDB converts a string constant to the type of the other operand, so `amount > '1.5'` compares
integers with 2, and `day < '2026-01-05 12:00'` compares dates with midnight.
"""

import re
from collections.abc import Callable, Iterable
from decimal import Decimal
from functools import partial

from peerdisco.dataset.sql.engine import literal
from peerdisco.dataset.sql.expressions import (
    Expression,
    Tree,
    parse_tree,
    replace_nodes,
    tree_to_sql,
    walk_tree,
)
from peerdisco.dataset.sql.time_comparisons import insert_probes
from peerdisco.errors import BadQuery

_FRACTION = r"\s*[-+]?(\d*\.\d+|\d+(?=e))(e[-+]?\d{1,3})?\s*"
_TIME = r"\s*\d{4}-\d\d?-\d\d?[T ](?![0:.]+(Z|[-+][0:]+)?\s*('|$))\d\d?:\d\d[^']*"
_CANDIDATE = re.compile(f"'({_FRACTION}|{_TIME})'", re.IGNORECASE)
_DIGITS, _TIME_OF_DAY = "peerdisco: decimal places ", "peerdisco: time of day"
"""Stand-ins for such strings. They are invalid values, so a plan keeps their casts."""
_NUMERIC_CAST = re.compile(rf"CAST\('{_DIGITS}(\d+)' AS (?:\w*INT\w*\)|DECIMAL\(\d+, ?(\d+)\))")


def check_rounded_strings(
    expressions: Iterable[Expression], explain: Callable[[Callable[[str], str]], str]
) -> None:
    """Raise BadQuery if an expression would drop digits or the time of day from a string.

    `explain` returns DuckDB's plan for the step's statement, as changed by the given function. The
    message omits the string, because a parameter may be secret.
    """
    for expression in expressions:
        if not _CANDIDATE.search(expression.text):  # Most expressions need not be parsed again.
            continue
        tree = parse_tree(expression.text)
        if tree["class"] != "CONSTANT" and any(map(_choose_stand_in, walk_tree(tree))):
            probe = tree_to_sql(replace_nodes(tree, _insert_stand_in))
            if loss := _find_loss(explain(partial(insert_probes, {expression.text: probe}))):
                raise BadQuery(f"cannot use {expression.shown!r}: {loss}")


def _find_loss(plan: str) -> str:
    if any(int(places) > int(scale or 0) for places, scale in _NUMERIC_CAST.findall(plan)):
        return (
            "a number that is given as a string would be rounded to the type of the other values. "
            "Pass a number, or cast the string or the parameter with ::double"
        )
    if f"CAST('{_TIME_OF_DAY}' AS DATE)" in plan:
        return (
            "a time that is given as a string would lose its time of day, because the other values "
            "are dates. Cast the string or the parameter with ::timestamp, or with ::date"
        )
    return ""


def _insert_stand_in(node: Tree) -> Tree | None:
    if node["class"] == "CAST" and node["child"]["class"] == "CONSTANT":
        return node  # The user has chosen the type.
    stand_in = _choose_stand_in(node)
    return parse_tree(literal(stand_in)) if stand_in else None


def _choose_stand_in(node: Tree) -> str:
    constant = node.get("literal", {})
    text = constant["text"] if constant.get("kind") == "STRING" else ""
    if re.fullmatch(_FRACTION, text, re.IGNORECASE):
        places = len(f"{Decimal(text):f}".partition(".")[2].rstrip("0"))
        return f"{_DIGITS}{places}" if places else ""
    return _TIME_OF_DAY if re.fullmatch(_TIME, text, re.IGNORECASE) else ""
