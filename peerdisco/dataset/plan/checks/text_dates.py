"""Refuses to compare or sort times as strings, unless their text has the order of the times.

JSON and partition folders have no type for times. Comparing their strings is right if all have one
ISO format and zone. Otherwise, `day >= '2026-01-05 00:00:00'` would silently lose a day.

A sample shows the formats of a column. It cannot show the later rows of JSON or the results of a
Python function, so an added filter checks those.
"""

import re
from collections.abc import Iterable, Iterator, Sequence
from functools import cache
from typing import Any, NamedTuple

import pyarrow as pa

from peerdisco.dataset.plan.checks.origins import (
    CHOOSING,
    Origin,
    find_origins,
    list_ordered_columns,
    list_owners,
)
from peerdisco.dataset.plan.checks.task_checks import Guards
from peerdisco.dataset.plan.join_step import Join
from peerdisco.dataset.plan.nodes import Node, walk
from peerdisco.dataset.plan.sql_steps import SqlStep
from peerdisco.dataset.sources.text_times import (
    DAY,
    TimeFormat,
    find_format,
    list_formats,
    sort_as_text,
)
from peerdisco.dataset.sql.expressions import (
    Tree,
    Use,
    find_uses,
    parse_tree,
    walk_tree,
)
from peerdisco.errors import BadQuery

_COMPARES = re.compile(r"[<>=]|\b(IN|BETWEEN|DISTINCT)\b")
_REMEDY = (
    "Cast the column with ::date or ::timestamp to compare times, with ::timestamptz if they have "
    "zones, or with ::varchar to compare text"
)
_AMOUNT = re.compile(r"-?[$€£¥] ?-?[\d.,]+|-?[\d.,]+ ?[$€£¥]")
_LOWER_BOUNDS = {
    "COMPARE_GREATERTHANOREQUALTO": "right",
    "COMPARE_LESSTHAN": "right",
    "COMPARE_LESSTHANOREQUALTO": "left",
    "COMPARE_GREATERTHAN": "left",
}
"""The operand at which a range of the other operand starts inclusively, or ends exclusively."""


class _Column(NamedTuple):
    """A column that a step refers to, and the nodes that may produce it."""

    owners: Sequence[Node]
    use: Use

    @property
    def name(self) -> str:
        return ".".join(filter(None, [self.use.column, *self.use.keys]))

    def find_origins(self) -> Iterator[Origin]:
        return find_origins(self.owners, self.use)


class _Comparison(NamedTuple):
    """A column, and the string or column that it is compared with.

    `is_start` is True for `column >= other` and `column < other`, which need no time of day.
    """

    column: _Column
    other: _Column | str
    is_start: bool = False


def check_text_dates(root: Node) -> Node:
    """Raise BadQuery if a query compares or sorts strings that are times in unsuitable formats.

    Returns the query with filters that check the rows that no sample shows.
    """
    checker = _Checker()
    for node in walk(root):
        if isinstance(node.step, SqlStep):
            for comparison in _find_comparisons(node, node.step):
                checker.check_comparison(node, comparison)
            for owners, use in list_ordered_columns(node):
                checker.check_order(node, _Column(owners, use))
    return checker.guards.insert(root)


def sample_times(root: Node, name: str) -> list[Any]:
    """Return sampled values of an output column of a query, if its sources have any."""
    return _Checker().sample(_Column([root], Use(name)))


class _Checker:
    """Checks the steps of one query, reading each sample at most once."""

    def __init__(self) -> None:
        self._call = cache(lambda sample, *arguments: sample(*arguments))
        self.guards = Guards()

    def sample(self, column: _Column, *, opens_parquet: bool = False) -> list[Any]:
        """Return some values of a column. Most strings in Parquet are not worth a request."""
        values = []
        for source, name, keys in column.find_origins():
            if source is None:
                continue
            rows: Iterable[Any] = source.folders.values()
            if source.sample_rows:
                rows = self._call(source.sample_rows)
            elif source.sample_column and not any(name in folder for folder in rows):
                is_parquet = source.stored is not None and not source.stored_rows
                if is_parquet and not (opens_parquet and _is_string(source.schema, name)):
                    continue
                rows = ({name: value} for value in self._call(source.sample_column, name))
            values += _values_at(rows, (name, *keys))
        return [value for value in values if value is not None]

    def check_order(self, node: Node, column: _Column) -> None:
        values = self.sample(column, opens_parquet=True)
        is_json = any(source and source.sample_rows for source, *_ in column.find_origins())
        if is_json and values and all(_AMOUNT.fullmatch(str(value)) for value in values):
            raise BadQuery(
                f"{node.step}: {column.name!r} contains strings such as {values[0]!r}, which would "
                "be ordered as text, in which '9' follows '10'. Remove the currency with replace "
                "and cast the rest to a number, or cast the column with ::varchar to order text"
            )
        formats = list_formats(values)
        if formats and not sort_as_text(formats):
            shapes = {(time.shape, time.zone, time.is_iso): text for time, text in formats.items()}
            examples = " and ".join(map(repr, list(shapes.values())[:2]))
            raise BadQuery(
                f"{node.step}: {column.name!r} contains strings such as {examples}, whose order as "
                f"text is not their order in time. {_REMEDY}. For other formats, use strptime"
            )
        if formats and not column.use.within[0].startswith("compare_"):
            self._require(node, column, next(iter(formats)))

    def check_comparison(self, node: Node, comparison: _Comparison) -> None:
        column, other, is_start = comparison
        theirs = list_formats([other] if isinstance(other, str) else self.sample(other))
        values = self.sample(column, opens_parquet=isinstance(other, str)) if theirs else []
        ours = list_formats(values)
        for own, example in ours.items():
            if not all(own.matches(each) or (is_start and own.extends(each)) for each in theirs):
                raise BadQuery(
                    f"{node.step}: {column.name!r} contains strings such as {example!r}, which "
                    f"would be compared as text with a time in another format. {_REMEDY}"
                )
        if theirs and (ours or not values):
            self._require(node, column, next(iter(theirs)), is_start=is_start)

    def _require(
        self, node: Node, column: _Column, wanted: TimeFormat, *, is_start: bool = False
    ) -> None:
        """Have the tasks check that the times from JSON or a function suit the format `wanted`."""
        problem = f"{column.name!r} contains times in another format, such as {{}}. {_REMEDY}"
        for child in column.owners if wanted.is_iso else ():
            own = _Column([child], column.use)
            is_unseen = any(not source or source.sample_rows for source, *_ in own.find_origins())
            # Of two inputs whose columns are unknown, one may lack the column.
            if is_unseen and (len(column.owners) == 1 or self.sample(own)):
                right = wanted.to_regex(is_start=is_start)
                self.guards.add(
                    node, child, column.use, wrong=f"^(?:{DAY})", right=right, problem=problem
                )


def _is_string(schema: pa.Schema | None, name: str) -> bool:
    kinds = (field.type for field in schema or () if field.name == name)
    return any(pa.types.is_string(kind) or pa.types.is_large_string(kind) for kind in kinds)


def _find_comparisons(node: Node, step: SqlStep) -> Iterator[_Comparison]:
    expressions = step.expressions
    if isinstance(step, Join):
        expressions = [step.where] if step.where else []
        for names in zip(step.reads(0), step.reads(1), strict=True):
            left, right = (
                _Column([child], Use(name)) for child, name in zip(node.inputs, names, strict=True)
            )
            yield from (_Comparison(left, right), _Comparison(right, left))
    trees = [parse_tree(each.text) for each in expressions if _COMPARES.search(each.text)]
    for tree in walk_tree(trees):
        for first, second, is_start in _operand_pairs(tree):
            column = _as_column(node, first)
            other = _as_column(node, second) or _as_date(second)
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


def _as_column(node: Node, tree: Tree) -> _Column | None:
    uses = list(find_uses(tree, ()))
    if uses and all(CHOOSING.issuperset(use.within) for use in uses):
        return _Column(list_owners(node, uses[0]), uses[0])
    return None


def _as_date(tree: Tree) -> str | None:
    """Return a string constant that looks like a date, or an example for a DATE constant."""
    if tree["class"] == "CAST" and tree["child"]["class"] == "CONSTANT":
        # SQL casts the column to DATE too, which drops its time of day.
        return "2000-01-01" if tree["type_expr"]["type_name"].upper() == "DATE" else None
    constant = tree.get("literal", {})
    is_date = constant.get("kind") == "STRING" and find_format(constant["text"])
    return constant["text"] if is_date else None


def _values_at(rows: Iterable[Any], path: Iterable[str | None]) -> list[Any]:
    values = list(rows)
    for key in filter(None, path):
        members = (item for value in values if isinstance(value, dict) for item in value.items())
        found = (value for name, value in members if name.lower() == key.lower())
        values = [item for value in found for item in (value if type(value) is list else [value])]
    return [value.as_py() if isinstance(value, pa.Scalar) else value for value in values]
