"""The conditions of filters: their parts, the bounds they imply, and whether they can raise."""

from __future__ import annotations

import math
import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from decimal import Decimal
from functools import lru_cache
from itertools import product
from typing import Any

import pyarrow as pa
from pyarrow import types

from peerdisco.dataset.sql.engine import Query, Stream, planning_engine
from peerdisco.dataset.sql.expressions import (
    Expression,
    Tree,
    names_a_column,
    nodes_of,
    parsed,
    printed,
    uses_in,
)
from peerdisco.dataset.tables.schemas import field_of
from peerdisco.errors import BadQuery

COMPARED_COLUMNS_MAX = 8
"""With more columns, a condition counts as one that may raise: each doubles the trial's rows."""

CONJUNCTS_MAX = 32
"""A condition with more parts stays whole, since each is examined by itself."""
CONSTANTS_MAX = 256
"""How many constants stay converted, since several rules ask for the same bounds."""

_COMPARISONS = {
    "COMPARE_EQUAL": ("=", "="),
    "COMPARE_LESSTHAN": ("<", ">"),
    "COMPARE_LESSTHANOREQUALTO": ("<=", ">="),
    "COMPARE_GREATERTHAN": (">", "<"),
    "COMPARE_GREATERTHANOREQUALTO": (">=", "<="),
}
"""The operator of each comparison, and that with its sides swapped."""
_LOGIC = ("CONJUNCTION_AND", "CONJUNCTION_OR", "OPERATOR_NOT")
_TESTS = re.compile(r"COMPARE_\w+|OPERATOR_IS_(NOT_)?NULL")
_TOTAL_FUNCTIONS = re.compile(
    r"!?~~\*?|starts_with|ends_with|contains|prefix|suffix|lower|upper|length|year|month|day"
)
"""These have a value for all their arguments; the first are `like` and `ilike`."""
_DAYS_MAX = 100_000_000
"""The days from 1970 that the timestamps of SQL reach, roughly."""
_PER_SECOND = {"s": 1, "ms": 10**3, "us": 10**6, "ns": 10**9}


def conjuncts(condition: Expression) -> list[Expression]:
    """The conditions that `and` joins in one."""
    trees = list(_joined(parsed(condition.text), "CONJUNCTION_AND"))
    if not 1 < len(trees) <= CONJUNCTS_MAX:
        return [condition]
    # What is shown comes from the user's text, which has no secret values.
    shown = [f"a part of {condition.shown}"] * len(trees)
    with suppress(BadQuery):
        written = list(_joined(parsed(condition.shown), "CONJUNCTION_AND"))
        shown = list(map(printed, written)) if len(written) == len(trees) else shown
    return [_part(condition, tree, text) for tree, text in zip(trees, shown, strict=True)]


def conjunction(conditions: Sequence[Expression]) -> Expression:
    """The condition that all of these hold."""
    return Expression(
        " AND ".join(f"({one.text})" for one in conditions),
        " and ".join(f"({n.shown})" if " or " in n.shown.lower() else n.shown for n in conditions),
        tuple(name for one in conditions for name in one.columns),
        uses=tuple(use for one in conditions for use in one.uses),
    )


def is_negation(condition: Expression) -> bool:
    """Whether a condition says what its rows are not, as `<>` and `not like` do."""
    tree = parsed(condition.text)
    return "NOT" in tree["type"] or tree.get("function_name", "").startswith("!")


def _part(whole: Expression, tree: Tree, shown: str) -> Expression:
    uses = tuple(uses_in(tree, ()))
    columns = tuple(dict.fromkeys(use.column for use in uses))
    return replace(whole, text=printed(tree), shown=shown, columns=columns, uses=uses)


def _joined(node: Tree, *operators: str) -> Iterator[Tree]:
    if node["type"] in operators:
        for child in node["children"]:
            yield from _joined(child, *operators)
    else:
        yield node


def may_raise(condition: Expression, schema: pa.Schema) -> bool:
    """Whether some row of a schema might make a condition raise; True if in doubt.

    Comparisons raise only where SQL converts an operand, and a conversion that can fail at all
    fails for the extremes of a type. So each comparison is tried on these.
    """
    tests = list(_joined(parsed(condition.text), *_LOGIC))
    fields = {one.name: one for one in (field_of(schema, name) for name in condition.columns)}
    extremes = {name: _extremes(one.type) for name, one in fields.items()}
    is_known = all(one is not None for one in extremes.values())
    if not (is_known and all(map(_only_compares, tests)) and len(fields) <= COMPARED_COLUMNS_MAX):
        return True
    return _raises(tests, extremes)


def _only_compares(node: Tree) -> bool:
    inner = list(nodes_of(list(node.values())))
    if names_a_column(node) or all(map(_is_constant, (node, *inner))):
        return True
    function = "" if node.get("schema") else node.get("function_name", "")
    operands = list(_operands(list(node.values())))
    if "~~" in function and operands[1]["class"] != "CONSTANT":  # a pattern can be malformed
        return False
    is_total = _TESTS.fullmatch(node["type"]) or _TOTAL_FUNCTIONS.fullmatch(function)
    return bool(is_total) and all(map(_only_compares, operands))


def _operands(part: Any) -> Iterator[Tree]:
    if isinstance(part, dict) and "class" in part:
        yield part
    elif isinstance(part, dict | list):
        for child in part.values() if isinstance(part, dict) else part:
            yield from _operands(child)


def _extremes(kind: pa.DataType) -> pa.Array | None:
    """Two values of a type that no other type holds unless it holds all; None for other types."""
    if types.is_boolean(kind):
        return pa.array([False, True])
    if kind in (pa.string(), pa.binary()):
        return pa.array(["", "no number"], kind)
    if types.is_floating(kind):
        return pa.array([math.nan, math.inf], kind)
    if types.is_decimal128(kind):
        return pa.array([Decimal((n, (9,) * kind.precision, -kind.scale)) for n in (0, 1)], kind)
    if types.is_unsigned_integer(kind):
        return pa.array([0, (1 << kind.bit_width) - 1], kind)
    if types.is_integer(kind):
        return pa.array([-1 << kind.bit_width - 1, (1 << kind.bit_width - 1) - 1], kind)
    if types.is_date32(kind):
        return pa.array([2 - (1 << 31), (1 << 31) - 2], kind)  # the next ones are infinite
    if types.is_timestamp(kind):
        most = min(_DAYS_MAX * 86_400 * _PER_SECOND[kind.unit], (1 << 63) - (1 << 50))
        return pa.array([-most, most], kind)
    return None


def _raises(tests: Sequence[Tree], values: dict[str, Any]) -> bool:
    """Whether some tests raise for any combination of these values of their columns."""
    places = zip(*product((0, 1), repeat=len(values)), strict=True)
    table = pa.table({n: values[n].take(list(at)) for n, at in zip(values, places, strict=True)})
    names = [f"test{number}" for number in range(len(tests))]
    terms = (f"({printed(one)})::BOOLEAN AS {name}" for one, name in zip(tests, names, strict=True))
    schema = pa.schema(dict.fromkeys(names, pa.bool_()))
    query = Query(schema, f"SELECT {', '.join(terms)} FROM t", {"t": Stream(table.schema, [table])})
    try:
        list(planning_engine().run(query))
    except BadQuery:
        return True
    return False


def bounds(condition: Expression, schema: pa.Schema) -> Iterator[tuple[str, str, Any]]:
    """Yield comparisons of a column with a value that hold wherever the condition does."""
    for left, operator, right in _comparisons(parsed(condition.text)):
        if names_a_column(left) and all(map(_is_constant, nodes_of(right))):
            with suppress(BadQuery):
                field = field_of(schema, left["column_names"][0])
                if (value := _exactly_as(printed(right), field)) is not None:
                    yield field.name, operator, value


def most_of(condition: Expression, rank: str) -> int | None:
    """The greatest value of a column of integers for which a condition may hold, if it has one."""
    found = bounds(condition, pa.schema({rank: pa.int64()}))
    return min((value - (sign == "<") for _, sign, value in found if ">" not in sign), default=None)


def _comparisons(node: Tree) -> Iterator[tuple[Tree, str, Tree]]:
    if node["type"] == "CONJUNCTION_AND":
        for child in node["children"]:
            yield from _comparisons(child)
    elif node["type"] == "COMPARE_BETWEEN":
        yield from ((node["input"], ">=", node["lower"]), (node["input"], "<=", node["upper"]))
    elif operators := _COMPARISONS.get(node["type"]):
        yield node["left"], operators[0], node["right"]
        yield node["right"], operators[1], node["left"]


def _is_constant(node: Tree) -> bool:
    is_arithmetic = re.fullmatch(r"[-+*]|trunc|to_\w+s", node.get("function_name", ""))
    return node["class"] in ("CONSTANT", "CAST", "TYPE") or bool(
        is_arithmetic and not node["schema"]
    )


@lru_cache(CONSTANTS_MAX)
def _exactly_as(constant: str, field: pa.Field) -> Any:
    """A constant as a value of a column; None if the column would be converted to compare it."""
    engine, view = planning_engine(), {"t": pa.schema([field.with_name("x")])}
    kind, own = (str(one) for _, one in engine.columns(f"SELECT x, {constant} FROM t", view))
    is_rounded = own in ("FLOAT", "DOUBLE") and kind not in (own, "DOUBLE")
    is_parsed = kind == "VARCHAR" != own
    if is_rounded or is_parsed or field.type.num_fields or kind.endswith(("_NS", "INTERVAL")):
        return None
    value = f"CAST({constant} AS {kind})"
    is_finite = f"{value}::VARCHAR NOT SIMILAR TO '-?(nan|inf|infinity)'"
    return engine.rows(f"SELECT if({value} = {constant} AND {is_finite}, {value}, NULL)")[0][0]
