"""Warnings about dates in partition folders and in JSON that are compared as strings.

DuckDB reads such columns as dates or timestamps, but `read` returns strings. Both select the same
rows if the operands are written in one format. Otherwise, `day >= '2026-01-05 00:00:00'` would
silently lose a day.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, NamedTuple

import pyarrow as pa

from peerdisco.client.warnings import warn
from peerdisco.dataset.plan.join_step import Join
from peerdisco.dataset.plan.nodes import Node, walk
from peerdisco.dataset.plan.python_steps import Function
from peerdisco.dataset.plan.sql_steps import SqlStep
from peerdisco.dataset.sources.source import Source
from peerdisco.dataset.sql.expressions import Tree, Use, find_uses, parse_tree, walk_tree
from peerdisco.dataset.tables.schemas import find_field

_DATE = re.compile(
    r"(?P<local>(\d{4}[-/]\d\d?[-/]\d\d?|\d\d?[-/]\d\d?[-/]\d{4})"
    r"([T ]\d\d?:\d\d(:\d\d(\.\d+)?)?)?)(?P<zone> ?(Z|UTC|[+-]\d\d(:?\d\d)?))?"
)
_UTC = re.compile(r" ?(Z|UTC|[+-][0:]+)?")
_COMPARES = re.compile(r"[<>=]|\b(IN|BETWEEN|DISTINCT)\b")
_CHOOSING = frozenset({"min", "max", "first", "last", "any_value", "operator_coalesce", "unnest"})
"""The operations whose result is one of their input values."""
_LOWER_BOUNDS = {
    "COMPARE_GREATERTHANOREQUALTO": "right",
    "COMPARE_LESSTHAN": "right",
    "COMPARE_LESSTHANOREQUALTO": "left",
    "COMPARE_GREATERTHAN": "left",
}
"""The operand at which a range of the other operand starts inclusively, or ends exclusively."""

_Path = tuple[str | None, ...]
_Examples = dict[tuple[str, str], str]
"""An example of each date format."""


class _Comparison(NamedTuple):
    """A column, and the string or column that it is compared with.

    `is_start` is True for `column >= other` and `column < other`, which need no time of day.
    """

    column: Use
    other: Use | str
    is_start: bool = False


class _Samples:
    """The samples of a plan's sources, each of which is read at most once."""

    def __init__(self) -> None:
        self._rows: dict[Callable[[], Sequence[Any]], Sequence[Any]] = {}

    def find_dates(self, node: Node, use: Use) -> _Examples:
        """Return the date formats in the sources of one of a step's input columns."""
        examples: _Examples = {}
        for source, path in _find_origins(node, use):
            values = [value for value in _values_at(self._read(source), path) if value is not None]
            if all(isinstance(value, str) and _DATE.fullmatch(value) for value in values):
                examples |= {_format_of(value): value for value in reversed(values)}
        return examples

    def _read(self, source: Source) -> Iterable[Any]:
        if source.sample_rows is None:
            return source.folders.values()
        if source.sample_rows not in self._rows:
            self._rows[source.sample_rows] = source.sample_rows()
        return self._rows[source.sample_rows]


def warn_of_text_dates(nodes: Iterable[Node]) -> None:
    """Warn if these steps compare date strings that have different formats.

    There is one warning for each affected column.
    """
    messages: dict[str, str] = {}
    samples = _Samples()
    for node in nodes:
        if isinstance(node.step, SqlStep) and any(map(_may_have_dates, walk(node))):
            for comparison in _find_comparisons(node.step):
                if example := _find_mismatch(node, comparison, samples):
                    name = ".".join(
                        filter(None, [comparison.column.column, *comparison.column.keys])
                    )
                    messages.setdefault(name, example)
    for name, example in messages.items():
        warn(
            f"{name!r} contains strings such as {example!r}, which are compared as text with a "
            "date in another format, so the result may be wrong. Cast the column with ::date, "
            "::timestamp or ::timestamptz to compare times, or with ::varchar to compare text"
        )


def _may_have_dates(node: Node) -> bool:
    return bool(node.source and (node.source.folders or node.source.sample_rows))


def _find_comparisons(step: SqlStep) -> Iterator[_Comparison]:
    expressions = step.expressions
    if isinstance(step, Join):
        expressions = [step.where] if step.where else []
        yield from (_Comparison(Use(a), Use(b)) for a, b in zip(*step.keys, strict=True))
    trees = [parse_tree(each.text) for each in expressions if _COMPARES.search(each.text)]
    for node in walk_tree(trees):
        for first, second, is_start in _operand_pairs(node):
            column = _as_column(first)
            other = _as_column(second) or _as_date(second)
            if column and other:
                yield _Comparison(column, other, is_start)


def _operand_pairs(node: Tree) -> Iterator[tuple[Tree, Tree, bool]]:
    if node["class"] == "COMPARISON":
        yield node["left"], node["right"], _LOWER_BOUNDS.get(node["type"]) == "right"
        yield node["right"], node["left"], _LOWER_BOUNDS.get(node["type"]) == "left"
    elif node["class"] == "BETWEEN":
        for bound in ("lower", "upper"):
            yield node["input"], node[bound], bound == "lower"
            yield node[bound], node["input"], bound == "upper"
    elif node["type"] in ("COMPARE_IN", "COMPARE_NOT_IN"):
        yield from ((node["children"][0], item, False) for item in node["children"][1:])


def _as_column(tree: Tree) -> Use | None:
    return _chosen_column(list(find_uses(tree, ())))


def _chosen_column(uses: Sequence[Use]) -> Use | None:
    return uses[0] if uses and all(_CHOOSING.issuperset(use.within) for use in uses) else None


def _as_date(tree: Tree) -> str | None:
    """Return a string constant that looks like a date, or an example for a DATE constant."""
    if tree["class"] == "CAST" and tree["child"]["class"] == "CONSTANT":
        # SQL casts the column to DATE too, which drops its time of day.
        return "2000-01-01" if tree["type_expr"]["type_name"].upper() == "DATE" else None
    constant = tree.get("literal", {})
    is_date = constant.get("kind") == "STRING" and _DATE.fullmatch(constant["text"])
    return constant["text"] if is_date else None


def _find_mismatch(node: Node, comparison: _Comparison, samples: _Samples) -> str | None:
    """Return a value of the column whose format does not suit the other operand, if any."""
    column, other, is_start = comparison
    ours = samples.find_dates(node, column)
    if not ours:
        return None
    theirs = (
        samples.find_dates(node, other) if isinstance(other, Use) else {_format_of(other): other}
    )
    for (local, zone), example in ours.items():
        for other_local, other_zone in theirs:
            is_prefix = local.startswith(other_local) and not other_zone and _UTC.fullmatch(zone)
            if (local, zone) != (other_local, other_zone) and not (is_start and is_prefix):
                return example
    return None


def _format_of(date: str) -> tuple[str, str]:
    """Return the format of a date string, and its time zone.

    The format is the date with every digit replaced by zero.
    """
    match = _DATE.fullmatch(date)
    assert match is not None
    return re.sub(r"\d", "0", match["local"]), match["zone"] or ""


def _find_origins(reader: Node, use: Use) -> Iterator[tuple[Source, _Path]]:
    """Yield each source from which an input column is copied, and the column's path in there."""
    pending = [(child, use.column, use.keys) for child in reader.inputs]
    visited = set()
    while pending:
        node, name, keys = current = pending.pop()
        if current in visited or isinstance(node.step, Function):
            continue
        visited.add(current)
        if node.schema is not None:
            if name.lower() not in node.names:
                continue
            field = find_field(node.schema, name)
            name = field.name
            if field.type != pa.string() and not pa.types.is_nested(field.type):
                continue
        if node.source:
            yield node.source, (name, *keys)
            continue
        origin = node.step.origin(name) if isinstance(node.step, SqlStep) else None
        if origin is None or origin.is_column:
            earlier: Use | None = Use(origin.columns[0] if origin else name)
        else:
            earlier = _chosen_column(origin.uses)
        if earlier:
            pending += ((child, earlier.column, (*earlier.keys, *keys)) for child in node.inputs)


def _values_at(rows: Iterable[Any], path: _Path) -> list[Any]:
    values = list(rows)
    for key in filter(None, path):
        members = (item for value in values if isinstance(value, dict) for item in value.items())
        found = (value for name, value in members if name.lower() == key.lower())
        values = [item for value in found for item in (value if type(value) is list else [value])]
    return [value.as_py() if isinstance(value, pa.Scalar) else value for value in values]
