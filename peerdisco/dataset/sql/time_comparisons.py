"""Rejects time comparisons that would silently select the wrong rows.

SQL drops the offset of `'2026-03-05 02:30+01:00'` if it converts the string to a type without a
zone. And the condition of a run's interval is exact only for timestamps.
"""

import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from functools import partial

import pyarrow as pa

from peerdisco.client.runs.interval_condition import BOUNDED, UNBOUNDED
from peerdisco.dataset.sql.engine import literal, quoted
from peerdisco.dataset.sql.expressions import (
    Expression,
    Tree,
    find_uses,
    parse_tree,
    replace_nodes,
    tree_to_sql,
    walk_tree,
)
from peerdisco.dataset.tables.schemas import lowercase_names
from peerdisco.errors import BadQuery

_TIME_WITH_OFFSET = re.compile(
    r"""\s*\d{4}-\d\d?-\d\d?[T ]\s*\d\d?:\d\d(:\d\d(\.\d*)?)?+\s*+
    (?!([+-][0:]+|Z|[AP]M|(Etc/)?(UTC|GMT))\s*$) ([+-]\d[\d:]*|[A-Z][\w/+-]*)\s*""",
    re.VERBOSE | re.IGNORECASE,
)
_TIME_OF_DAY = re.compile(r"\d:\d\d")
_ORDERING = re.compile(r"COMPARE_(LESS|GREATER|BETWEEN|NOT_BETWEEN).*")
_ORDERED, _OTHER = "peerdisco: ordered offset", "peerdisco: other offset"
"""Stand-ins for strings with an offset. They are invalid times, so a plan keeps their casts."""
_LOST_OFFSET = re.compile(
    rf"CAST\('({_ORDERED}|{_OTHER})' AS (DATE|TIMESTAMP(_[MN]?S)?)\)"
    rf"|CAST\('{_ORDERED}' AS VARCHAR\)"
)


def check_offsets(
    expressions: Iterable[Expression],
    fields: Sequence[pa.Field],
    explain: Callable[[Callable[[str], str]], str],
) -> None:
    """Raise BadQuery if an expression would ignore the UTC offset in a timestamp string.

    `explain` returns DuckDB's plan for the step's statement, as changed by the given function.
    """
    untyped = lowercase_names(field.name for field in fields if field.type == pa.null())
    probes = {}
    for expression in expressions:
        if _TIME_OF_DAY.search(expression.text):  # Most expressions need not be parsed again.
            tree = parse_tree(expression.text)
            if tree["class"] != "CONSTANT" and any(map(_has_offset, walk_tree(tree))):
                probed = replace_nodes(tree, partial(_insert_stand_ins, untyped, False))
                probes[expression.text] = tree_to_sql(probed)
    if probes and _LOST_OFFSET.search(explain(partial(insert_probes, probes))):
        raise BadQuery(
            "the string's UTC offset would be ignored, because the other values have no time zone. "
            "Use run_interval().contains(COLUMN), or pass a datetime, as in "
            "sql('created < $end', end=end), which treats those values as UTC"
        )


def insert_probes(probes: Mapping[str, str], statement: str) -> str:
    """Replace the SQL of some expressions in a statement with SQL whose plan is to be seen."""

    def replace(match: re.Match[str]) -> str:
        # A plan shows only the name of a named result, so add the probe as an unnamed result.
        return f"{probes[match[1]]}, {match[0]}" if match[2] else probes[match[1]]

    longest_first = sorted(probes, key=len, reverse=True)
    return re.sub(f'({"|".join(map(re.escape, longest_first))})( AS ")?', replace, statement)


def _has_offset(node: Tree) -> bool:
    constant = node.get("literal", {})
    return constant.get("kind") == "STRING" and bool(_TIME_WITH_OFFSET.fullmatch(constant["text"]))


def _insert_stand_ins(untyped: Collection[str], is_compared: bool, node: Tree) -> Tree | None:
    """Replace each timestamp string whose UTC offset matters with a marker string."""
    if _has_offset(node):
        return parse_tree(literal(_OTHER))
    if node["class"] == "CAST" and _has_offset(node["child"]):
        # An explicit cast may be meant to drop the offset, but hardly that of a comparison's bound.
        is_timestamp = node["type_expr"]["type_name"].upper().startswith(("TIMESTAMP", "DATETIME"))
        return None if is_compared and is_timestamp else node
    if not node["type"].startswith("COMPARE_"):
        return None
    # A column without values is compared as a string, although it may stand for any type.
    is_typed = all(use.column.lower() not in untyped for use in find_uses(node, ()))
    is_ordering = is_typed and _ORDERING.fullmatch(node["type"])
    return {
        key: parse_tree(literal(_ORDERED))
        if is_ordering and isinstance(part, dict) and _has_offset(part)
        else replace_nodes(part, partial(_insert_stand_ins, untyped, True))
        for key, part in node.items()
    }


def check_interval_columns(expressions: Iterable[Expression], fields: Sequence[pa.Field]) -> None:
    """Raise BadQuery if `run_interval().contains` names a column that has no timestamps."""
    names = lowercase_names(name for each in expressions for name, _ in _interval_markers(each))
    for field in fields if names else ():
        is_suitable = pa.types.is_timestamp(field.type) or field.type == pa.null()
        if field.name.lower() in names and not is_suitable:
            raise BadQuery(
                f"filtering by run_interval() needs a column of timestamps, but {field.name!r} is "
                f"{field.type}. {_advise_conversion(field)}"
            )


def is_unbounded_interval(condition: Expression) -> bool:
    """Return True if a condition filters by a run's interval, and that interval has no start."""
    return any(marker == UNBOUNDED for _, marker in _interval_markers(condition))


def find_interval_column(condition: Expression | None) -> str | None:
    """Return the column that a condition compares with a run's interval, if there is one."""
    markers = _interval_markers(condition) if condition else ()
    return next((column for column, _ in markers), None)


def _interval_markers(expression: Expression) -> Iterator[tuple[str, str]]:
    """Yield the column and the marker of each interval condition in an expression."""
    for node in walk_tree(parse_tree(expression.text)) if BOUNDED in expression.text else ():
        if node["type"] == "COMPARE_NOTEQUAL" and node["left"].get("function_name") == "typeof":
            marker = node["right"].get("literal", {}).get("text")
            if marker in (BOUNDED, UNBOUNDED):
                yield from ((use.column, marker) for use in find_uses(node["left"], ()))


def _advise_conversion(field: pa.Field) -> str:
    if pa.types.is_date(field.type):
        return (
            "An interval can split a day, so use a column that includes the time of day. To load "
            f"whole days, compare the column with dates, as in sql('{quoted(field.name)} < $day', "
            "day=end.date()), where start, end = peerdisco.run_interval()"
        )
    if field.type != pa.string():
        return "Compute such a column with with_columns, for example by to_timestamp(seconds)"
    name = field.name if field.name.isidentifier() else "COLUMN"
    return (
        f"Convert the strings first with with_columns({name}='{name}::timestamptz'), which reads "
        "times without an offset as UTC. For local times, cast to timestamp and pass zone="
    )
