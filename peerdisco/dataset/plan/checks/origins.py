"""Traces the strings of a column back to the sources and Python functions that they come from."""

from collections.abc import Iterable, Iterator
from itertools import dropwhile
from typing import TYPE_CHECKING, NamedTuple

import pyarrow as pa

from peerdisco.dataset.plan.join_step import Join
from peerdisco.dataset.plan.nodes import Node
from peerdisco.dataset.plan.python_steps import Function, Tabulate
from peerdisco.dataset.plan.sql_steps import SqlStep
from peerdisco.dataset.sql.expressions import Use
from peerdisco.dataset.sql.uses import MOVING, ORDERING
from peerdisco.dataset.tables.schemas import find_field

if TYPE_CHECKING:
    from peerdisco.dataset.sources.source import Source

CHOOSING = MOVING | {"min", "max", "operator_coalesce", "ifnull", "nullif", "if", "case_expr"}
"""The operations whose result is one of their input values."""


class Origin(NamedTuple):
    """A column of a source or of a function's result, and the path of nested fields within it."""

    source: Source | None
    name: str
    keys: tuple[str | None, ...]


def find_origins(nodes: Iterable[Node], use: Use) -> Iterator[Origin]:
    """Yield the origins of the strings in an output column of some nodes.

    A function with `schema=` is left out, because the user has chosen its types.
    """
    pending = [(node, use.column, use.keys) for node in nodes]
    visited = set()
    while pending:
        node, name, keys = current = pending.pop()
        step = node.step
        if current in visited or (isinstance(step, Tabulate) and step.is_strict):
            continue
        visited.add(current)
        if node.schema is not None:
            if name.lower() not in node.names:
                continue
            field = find_field(node.schema, name)
            name = field.name
            if field.type != pa.string() and not pa.types.is_nested(field.type):
                continue
        if node.source or (isinstance(step, Function) and step.computes(name)):
            yield Origin(node.source, name, keys)
            continue
        for child, earlier in _list_inputs(node, name):
            if CHOOSING.issuperset(earlier.within):
                pending.append((child, earlier.column, (*earlier.keys, *keys)))


def _list_inputs(node: Node, name: str) -> Iterator[tuple[Node, Use]]:
    """Yield the references to input columns from which a node computes an output column."""
    step = node.step
    if isinstance(step, Join):
        left, right = node.inputs
        yield left, Use(name)
        is_key = name.lower() in map(str.lower, step.keys[1])
        if not step.only_filters and (is_key or name.lower() not in left.names):
            yield from ((right, Use(own)) for own in (name, name.removesuffix(step.suffix)))
        return
    uses = [Use(name)]
    if isinstance(step, SqlStep):
        origin = step.origin(name)
        uses = [use for use in origin.uses if use.column in origin.columns]
    for child in node.inputs:
        for use in uses:
            # A result may use an earlier result of the same step.
            is_result = child.schema is not None and use.column.lower() not in child.names
            yield node if is_result else child, use


def list_ordered_columns(node: Node) -> Iterator[tuple[list[Node], Use]]:
    """Yield the input columns whose order a step depends on, even after choosing among them.

    Each comes with the inputs that may have it, and with the ordering operation first in `within`.
    """
    step = node.step
    if not isinstance(step, SqlStep):
        return
    uses = [([child], use) for side, child in enumerate(node.inputs) for use in step.uses(side)]
    if isinstance(step, Join) and step.where:
        uses += ((list_owners(node, use), use) for use in step.where.uses)
    for inputs, use in uses:
        rest = tuple(dropwhile(lambda word: word in CHOOSING and word not in ORDERING, use.within))
        if rest[:1] and rest[0] in ORDERING:
            yield (
                inputs if isinstance(step, Join) else list_owners(node, use),
                use._replace(within=rest),
            )


def list_owners(node: Node, use: Use) -> list[Node]:
    """Return the nodes that may produce a column which the expressions of a node refer to."""
    owners = [
        child for child in node.inputs if child.schema is None or use.column.lower() in child.names
    ]
    return owners or [node]
