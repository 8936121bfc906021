"""Analysis of filter conditions: splitting them, deriving bounds, and checking for errors."""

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

from peerdisco.dataset.sql.engine import Query, Stream, planning_engine, quoted
from peerdisco.dataset.sql.expressions import (
    Expression,
    Tree,
    find_uses,
    names_a_column,
    parse_tree,
    replace_nodes,
    tree_to_sql,
    walk_tree,
)
from peerdisco.dataset.sql.functions import Fails, find_properties
from peerdisco.dataset.sql.long_lists import count_items
from peerdisco.dataset.tables.schemas import find_field, lowercase_names
from peerdisco.errors import BadQuery

COMPARED_COLUMNS_MAX = 8
"""A condition on more columns is assumed to be able to fail. Each column doubles the test rows."""

CONJUNCTS_MAX = 32
"""A condition with more `and` operands than this is not split, to limit planning time."""
CONSTANTS_MAX = 256
"""The number of converted constants to cache, since several rules derive the same bounds."""

_COMPARISONS = {
    "COMPARE_EQUAL": ("=", "="),
    "COMPARE_LESSTHAN": ("<", ">"),
    "COMPARE_LESSTHANOREQUALTO": ("<=", ">="),
    "COMPARE_GREATERTHAN": (">", "<"),
    "COMPARE_GREATERTHANOREQUALTO": (">=", "<="),
}
"""The SQL operator of each comparison, and the operator to use if its operands are swapped."""
_LOGIC = ("CONJUNCTION_AND", "CONJUNCTION_OR", "OPERATOR_NOT")
_TESTS = re.compile(r"COMPARE_\w+|OPERATOR_IS_(NOT_)?NULL")
_DAYS_MAX = 100_000_000
"""The approximate range of SQL timestamps, in days before and after 1970."""
_PER_SECOND = {"s": 1, "ms": 10**3, "us": 10**6, "ns": 10**9}


def conjuncts(condition: Expression) -> list[Expression]:
    """Split a condition into the operands of its top-level `and`."""
    trees = list(_flatten(parse_tree(condition.text), "CONJUNCTION_AND"))
    if not 1 < len(trees) <= CONJUNCTS_MAX:
        return [condition]
    # Derive the display text from the user's SQL, which omits secret parameter values.
    shown = [f"a part of {condition.shown}"] * len(trees)
    with suppress(BadQuery):
        written = list(_flatten(parse_tree(condition.shown), "CONJUNCTION_AND"))
        shown = list(map(tree_to_sql, written)) if len(written) == len(trees) else shown
    return [_part(condition, tree, text) for tree, text in zip(trees, shown, strict=True)]


def conjunction(conditions: Sequence[Expression]) -> Expression:
    """Combine conditions into one expression with `and`."""
    return Expression(
        " AND ".join(f"({condition.text})" for condition in conditions),
        " and ".join(
            f"({part.shown})" if " or " in part.shown.lower() else part.shown for part in conditions
        ),
        tuple(name for condition in conditions for name in condition.columns),
        uses=tuple(use for condition in conditions for use in condition.uses),
    )


def disjunction(conditions: Sequence[Expression]) -> Expression:
    """Combine conditions into one expression with `or`, omitting repeated conditions."""
    distinct = list({condition.text: condition for condition in conditions}.values())
    return replace(
        conjunction(distinct),
        text=" OR ".join(f"({condition.text})" for condition in distinct),
        shown=" or ".join(condition.shown for condition in distinct),
    )


def rename_column(condition: Expression, name: str) -> Expression:
    """Rewrite a condition on a single column so that it refers to the column `name` instead."""
    if lowercase_names(condition.columns) == {name.lower()}:
        return condition
    column = parse_tree(quoted(name))

    def rename(text: str) -> Tree:
        return replace_nodes(
            parse_tree(text), lambda node: column if names_a_column(node) else None
        )

    shown = condition.shown
    with suppress(BadQuery):
        shown = tree_to_sql(rename(shown))
    return replace(_part(condition, rename(condition.text), shown), columns=(name,))


def is_negation(condition: Expression) -> bool:
    """Return True if the condition is a negation, such as `<>` or `not like`."""
    tree = parse_tree(condition.text)
    return "NOT" in tree["type"] or tree.get("function_name", "").startswith("!")


def is_range(condition: Expression) -> bool:
    """Return True if the condition is one `between`, or at most two comparisons."""
    classes = [part["class"] for part in _flatten(parse_tree(condition.text), "CONJUNCTION_AND")]
    return classes in (["BETWEEN"], ["COMPARISON"], ["COMPARISON", "COMPARISON"])


def count_listed_values(condition: Expression) -> int:
    """Return the length of the list in a condition like `x in (1, 2)`, or 0 for other forms."""
    tree = parse_tree(condition.text)
    is_list = tree["type"] == "COMPARE_IN" and names_a_column(tree["children"][0])
    items = tree["children"][1:] if is_list else ()
    return sum(count_items(item.get("literal", {}).get("text", "")) for item in items)


def _part(whole: Expression, tree: Tree, shown: str) -> Expression:
    uses = tuple(find_uses(tree, ()))
    columns = tuple(dict.fromkeys(use.column for use in uses))
    return replace(whole, text=tree_to_sql(tree), shown=shown, columns=columns, uses=uses)


def _flatten(node: Tree, *operators: str) -> Iterator[Tree]:
    if node["type"] in operators:
        for child in node["children"]:
            yield from _flatten(child, *operators)
    else:
        yield node


def may_raise(condition: Expression, schema: pa.Schema) -> bool:
    """Return True if a condition could raise an error for some row with this schema.

    The result is also True if that is unknown.

    A comparison can fail only when SQL casts an operand, and a cast that can fail at all fails for
    the extreme values of its type. Each comparison is therefore tested on those values.
    """
    tests = list(_flatten(parse_tree(condition.text), *_LOGIC))
    fields = {
        field.name: field for field in (find_field(schema, name) for name in condition.columns)
    }
    extremes = {name: _extremes(field.type) for name, field in fields.items()}
    is_known = all(extreme is not None for extreme in extremes.values())
    if not (is_known and all(map(_only_compares, tests)) and len(fields) <= COMPARED_COLUMNS_MAX):
        return True
    return _raises(tests, extremes)


def _only_compares(node: Tree) -> bool:
    inner = list(walk_tree(list(node.values())))
    if names_a_column(node) or all(map(_is_constant, (node, *inner))):
        return True
    is_safe_call = not node.get("schema") and find_properties(node).fails is Fails.NEVER
    is_safe = is_safe_call or bool(_TESTS.fullmatch(node["type"]))
    return is_safe and all(map(_only_compares, _operands(list(node.values()))))


def _operands(part: Any) -> Iterator[Tree]:
    if isinstance(part, dict) and "class" in part:
        yield part
    elif isinstance(part, dict | list):
        for child in part.values() if isinstance(part, dict) else part:
            yield from _operands(child)


def _extremes(data_type: pa.DataType) -> pa.Array | None:
    """Return two extreme values of an Arrow type, for testing whether a cast can fail.

    Returns None for an unsupported type.
    """
    if types.is_boolean(data_type):
        return pa.array([False, True])
    if data_type in (pa.string(), pa.binary()):
        return pa.array(["", "no number"], data_type)
    if types.is_floating(data_type):
        return pa.array([math.nan, math.inf], data_type)
    if types.is_decimal128(data_type):
        return pa.array(
            [Decimal((sign, (9,) * data_type.precision, -data_type.scale)) for sign in (0, 1)],
            data_type,
        )
    if types.is_unsigned_integer(data_type):
        return pa.array([0, (1 << data_type.bit_width) - 1], data_type)
    if types.is_integer(data_type):
        return pa.array(
            [-1 << data_type.bit_width - 1, (1 << data_type.bit_width - 1) - 1], data_type
        )
    if types.is_date32(data_type):
        return pa.array([2 - (1 << 31), (1 << 31) - 2], data_type)  # The next values mean infinity.
    if types.is_timestamp(data_type):
        maximum = min(_DAYS_MAX * 86_400 * _PER_SECOND[data_type.unit], (1 << 63) - (1 << 50))
        return pa.array([-maximum, maximum], data_type)
    return None


def _raises(tests: Sequence[Tree], values: dict[str, Any]) -> bool:
    """Return True if any test raises an error for some combination of the column values."""
    combinations = zip(*product((0, 1), repeat=len(values)), strict=True)
    table = pa.table(
        {
            name: values[name].take(list(indexes))
            for name, indexes in zip(values, combinations, strict=True)
        }
    )
    names = [f"test{number}" for number in range(len(tests))]
    terms = (
        f"({tree_to_sql(test)})::BOOLEAN AS {name}" for test, name in zip(tests, names, strict=True)
    )
    schema = pa.schema(dict.fromkeys(names, pa.bool_()))
    query = Query(schema, f"SELECT {', '.join(terms)} FROM t", {"t": Stream(table.schema, [table])})
    try:
        list(planning_engine().run(query))
    except BadQuery:
        return True
    return False


def implied_bounds(condition: Expression, schema: pa.Schema) -> Iterator[tuple[str, str, Any]]:
    """Yield the `(column, operator, constant)` comparisons that a condition implies."""
    for left, operator, right in _comparisons(parse_tree(condition.text)):
        if names_a_column(left) and all(map(_is_constant, walk_tree(right))):
            with suppress(BadQuery):
                field = find_field(schema, left["column_names"][0])
                value = _cast_exactly(tree_to_sql(right), field)
                if value is not None:
                    yield field.name, operator, value


def upper_bound(condition: Expression, rank: str) -> int | None:
    """Return the largest value of the integer column `rank` that a condition allows, if any."""
    maxima = (
        value - 1 if operator == "<" else value
        for _, operator, value in implied_bounds(condition, pa.schema({rank: pa.int64()}))
        if ">" not in operator
    )
    return min(maxima, default=None)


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
def _cast_exactly(constant: str, field: pa.Field) -> Any:
    """Convert a SQL constant to a column's type, or return None if the conversion is inexact."""
    engine = planning_engine()
    view = {"t": pa.schema([field.with_name("x")])}
    column_type, constant_type = (
        str(sql_type) for _, sql_type in engine.columns(f"SELECT x, {constant} FROM t", view)
    )
    is_rounded = constant_type in ("FLOAT", "DOUBLE") and column_type not in (
        constant_type,
        "DOUBLE",
    )
    is_parsed = column_type == "VARCHAR" != constant_type
    if (
        is_rounded
        or is_parsed
        or field.type.num_fields
        or column_type.endswith(("_NS", "INTERVAL"))
    ):
        return None
    value = f"CAST({constant} AS {column_type})"
    is_finite = f"{value}::VARCHAR NOT SIMILAR TO '-?(nan|inf|infinity)'"
    return engine.rows(f"SELECT if({value} = {constant} AND {is_finite}, {value}, NULL)")[0][0]
