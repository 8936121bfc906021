"""Detects column names such as `2020` and `8/1/20` that SQL would read as numbers or arithmetic."""

import re
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from typing import Any

from peerdisco.dataset.sql.bare_dates import remove_quoted_text
from peerdisco.dataset.sql.engine import quoted
from peerdisco.dataset.sql.expressions import Tree, function_names, walk_tree
from peerdisco.errors import BadQuery

type Names = Callable[[], Mapping[str, str]]
"""Returns the names of the columns by their lowercase form. This may have to read a file."""

POSITION_MAX = 1000
"""With `*` in the select list, a larger number in ORDER BY or GROUP BY counts as no position."""

_ARITHMETIC = re.compile(r"\d\s*[-+*/%]|\w[-+*/%]\w")
_FORMULA = re.compile(r"[\w. ]*\w *[-+*/%][-+*/%\w. ]*")
_COUNTING_FUNCTIONS = re.compile(r"ntile|range|generate_series|struct_pack|to_[a-z]+s")
"""The functions whose first argument is normally a number. `INTERVAL 1 DAY` calls `to_days`."""
_NUMERIC_PARTS = frozenset(
    {"then_expr", "else_expr", "start_expr", "end_expr", "limit", "offset", "values", "type_expr"}
)
"""The fields of a syntax tree in which a plain number is a number."""

type _Place = tuple[Any, bool]
"""A part of a syntax tree, and whether a plain number in that place is clearly a number."""


def check_names_are_quoted(text: str, tree: Tree | None, find_names: Names) -> None:
    """Raise BadQuery if SQL has the name of a column where it would compute a constant instead.

    `tree` is the syntax tree of `text`, or None if the text is invalid.
    """
    code = remove_quoted_text(text).lower()
    for lowercase in find_names() if _ARITHMETIC.search(code) else ():
        is_formula = lowercase in code and _FORMULA.fullmatch(lowercase)
        if is_formula and re.search(rf"(?<![\w.$]){re.escape(lowercase)}(?![\w.])", code):
            name = find_names()[lowercase]
            raise _refusal(name, "arithmetic", "change the spaces around the operators")
    for number in _find_lone_numbers(tree):
        for name in (number, number.removeprefix("-")):
            if name in find_names():
                raise _refusal(name, "a number", f"write +{name}")


def may_have_bare_names(text: str, tree: Tree) -> bool:
    """Return False if SQL passes `check_names_are_quoted`, whatever its columns are called."""
    return bool(_ARITHMETIC.search(remove_quoted_text(text)) or any(_find_lone_numbers(tree)))


def _refusal(name: str, meaning: str, remedy: str) -> BadQuery:
    return BadQuery(
        f"{name} is the name of a column, but without quotes SQL reads it as {meaning}. Write "
        f"{quoted(name)} in double quotes for the column. For {meaning}, {remedy}"
    )


def _find_lone_numbers(tree: Tree | None) -> Iterator[str]:
    """Yield the numbers that stand where a column would be at least as likely."""
    pending: list[_Place] = [(tree, False)]
    while pending:
        part, is_number = pending.pop()
        if isinstance(part, list):
            pending += ((item, is_number) for item in reversed(part))
        elif isinstance(part, dict) and part.get("class") == "CONSTANT":
            literal = part["literal"]
            is_numeric = literal["kind"] in ("INTEGER", "NUMERIC")
            if is_numeric and not is_number and part["alias"] != literal["text"]:
                yield literal["text"]
        elif isinstance(part, dict):
            pending += reversed(list(_list_places(part, is_number)))


def _list_places(node: Tree, is_number: bool) -> Iterator[_Place]:
    if node.get("class") == "CAST":
        yield node["child"], is_number
        return
    if node.get("subquery_type") == "EXISTS":  # Nothing reads the result of `SELECT 1`.
        yield node["subquery"]["node"] | {"select_list": []}, False
        return
    if node.get("type") == "SELECT_NODE":
        node = _without_positions(node)
    if node.get("pivot_expressions"):  # The entries of a PIVOT are values, and never columns.
        node = node | {"entries": []}
    operand_fields = ("arguments", "children", "left", "right", "input", "lower", "upper")
    if "class" in node:
        yield from _list_operands(node, operand_fields, is_number)
    for field, part in node.items():
        if "class" not in node or field not in operand_fields:
            yield part, field in _NUMERIC_PARTS


def _list_operands(node: Tree, fields: Collection[str], is_number: bool) -> Iterator[_Place]:
    operands: list[Tree] = []
    for part in filter(None, map(node.get, fields)):
        parts = part if isinstance(part, list) else [part]
        operands += (each.get("expression", each) for each in parts)
    function = node.get("function_name", "").lower()
    if _COUNTING_FUNCTIONS.fullmatch(function) or (function == "+" and len(operands) == 1):
        return
    if function == "list_value":
        are_numbers = is_number or _has_variable(operands)
        yield from ((operand, are_numbers) for operand in operands)
        return
    texts = [operand.get("literal", {}).get("text") for operand in operands]
    if _counts_rows(node) or (node["class"], texts) == ("COMPARISON", ["1", "1"]):
        return
    is_call = (function and not node.get("is_operator")) or node["class"] == "OPERATOR"
    is_aggregate = node["class"] == "WINDOW" or function in function_names("aggregate")
    is_beside_column = not is_aggregate and _has_variable(operands)
    for position, operand in enumerate(operands):
        yield operand, is_beside_column or bool(is_call and position)


def _counts_rows(node: Tree) -> bool:
    """Return True for `count(1)`."""
    texts = [
        each["expression"].get("literal", {}).get("text") for each in node.get("arguments", ())
    ]
    return bool(node.get("function_name", "").lower() == "count" and texts == ["1"])


def _has_variable(operands: Sequence[Tree]) -> bool:
    """Return True if an operand differs between rows or groups, as `x` and `count(*)` do."""
    return any(
        node["class"] in ("COLUMN_REF", "SUBQUERY", "WINDOW")
        or (node["class"] == "FUNCTION" and (not node["arguments"] or _counts_rows(node)))
        for node in walk_tree(list(operands))
    )


def _without_positions(select: Tree) -> Tree:
    """Remove the numbers that are positions in a select list, as in `ORDER BY 1`."""
    has_star = any(item["class"] == "STAR" for item in select["select_list"])
    last = POSITION_MAX if has_star else len(select["select_list"])

    def keep(terms: Sequence[Tree]) -> list[Tree]:
        texts = (term.get("expression", term).get("literal", {}).get("text", "") for term in terms)
        pairs = zip(terms, texts, strict=True)
        return [term for term, text in pairs if not (text.isdecimal() and int(text) <= last)]

    modifiers = [
        modifier
        | {field: keep(modifier.get(field, ())) for field in ("orders", "distinct_on_targets")}
        for modifier in select["modifiers"]
    ]
    return select | {"modifiers": modifiers, "group_expressions": keep(select["group_expressions"])}
