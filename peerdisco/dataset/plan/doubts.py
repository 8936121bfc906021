"""Refuses a query that needs an undecided column (see `sources/doubts.py`)."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from dataclasses import replace
from typing import TYPE_CHECKING

from peerdisco.dataset.plan.join_step import Join
from peerdisco.dataset.plan.nodes import Node, map_sources, walk
from peerdisco.dataset.plan.origins import find_origins
from peerdisco.dataset.plan.python_steps import ColumnFunction, Function
from peerdisco.dataset.plan.reshaping import Drop, Rename
from peerdisco.dataset.plan.sql_steps import Project, SqlStep, Step
from peerdisco.dataset.sources.doubts import Doubt, describe_doubts
from peerdisco.dataset.sql.expressions import Use
from peerdisco.dataset.tables.schemas import RequiredColumns, lowercase_names
from peerdisco.errors import BadQuery

if TYPE_CHECKING:
    from peerdisco.dataset.sources.source import Source


def check_doubts(root: Node, outputs: RequiredColumns = None) -> None:
    """Raise BadQuery if a query needs an undecided column to compute some or all of its outputs."""
    if doubts := _find_doubts(root, outputs):
        raise BadQuery(describe_doubts(doubts))


def allow_looking(root: Node) -> Node:
    """Return a query for display, whose result may contain undecided columns as they are.

    Raises BadQuery if the query does more with such a column than pass it on.
    """
    check_doubts(root, ())
    return without_doubts(root)


def without_doubts(root: Node) -> Node:
    """Return a query that reads its undecided columns without being refused."""
    if not _list_doubtful_sources(root):
        return root
    return map_sources(root, lambda source: replace(source, doubts={}))


def list_undecided_outputs(root: Node) -> dict[str, Doubt]:
    """Return the doubts about the result of a query, by the lowercase names of its columns."""
    names = root.names if _list_doubtful_sources(root) else ()
    return {name: doubt for name in names for doubt in _find_doubts(root, [name])}


def _list_doubtful_sources(root: Node) -> list[Source]:
    return [node.source for node in walk(root) if node.source and node.source.doubts]


def _find_doubts(root: Node, outputs: RequiredColumns) -> list[Doubt]:
    if not _list_doubtful_sources(root):
        return []
    needs = list(trace_needs(root, outputs))
    doubts = [
        doubt
        for node, _, wanted in needs
        for name, doubt in (node.source.doubts.items() if node.source else ())
        if name in wanted
    ]
    if not any(doubt.other_names for doubt in doubts):
        return doubts
    columns = list_possible_columns(root)
    alone = set(_find_used_alone(root, columns[root] if outputs is None else outputs, is_copy=True))
    for node, step, _ in needs:
        is_function = isinstance(step, Function) and not isinstance(step, ColumnFunction)
        for side, child in enumerate(node.inputs):
            names = _list_computed_columns(step, side, columns[child])
            alone.update(_find_used_alone(child, names, may_combine=not is_function))
    return [doubt for doubt in doubts if not doubt.other_names or doubt in alone]


def list_possible_columns(root: Node) -> dict[Node, frozenset[str]]:
    """Return the lowercase column names of each node.

    If a node's schema is unknown, these are the names under which it may pass on known columns.
    """
    columns: dict[Node, frozenset[str]] = {}
    for node in walk(root):
        step = node.step
        names = [name for child in node.inputs for name in columns[child] if node.schema is None]
        names = list(filter(step.keeps, names)) if isinstance(step, SqlStep) else names
        if isinstance(step, Join):
            names += [name + step.suffix for name in names]
        elif isinstance(step, Project | Rename):
            names += step.results if isinstance(step, Project) else step.names
        columns[node] = node.names or lowercase_names(names)
    return columns


def trace_needs(root: Node, outputs: RequiredColumns) -> Iterator[tuple[Node, Step, set[str]]]:
    """Yield each node, the part of its step that matters, and the columns that are needed of it.

    If `outputs` is not None, every computed column counts as needed, and only copies are left out.
    """
    columns = list_possible_columns(root)
    wanted: dict[Node, set[str]] = {node: set() for node in columns}
    wanted[root].update(columns[root] if outputs is None else outputs)
    for node in reversed(columns):
        step = _without_unused_results(node.step, wanted[node], keeps_computed=outputs is not None)
        yield node, step, wanted[node]
        for side, child in enumerate(node.inputs):
            needed = step.needs(side, wanted[node])
            names = columns[child] if needed is None else lowercase_names(needed)
            if isinstance(step, Join) and step.suffix and not step.asof:
                # A join keeps both columns of a shared name, only to know which gets the suffix.
                used = wanted[node] | lowercase_names(step.where.columns if step.where else ())
                shared = columns[node.inputs[1 - side]] - lowercase_names(step.reads(side))
                names -= {name for name in shared if name + step.suffix.lower() * side not in used}
            wanted[child] |= names


def _without_unused_results(step: Step, wanted: Collection[str], *, keeps_computed: bool) -> Step:
    used = set(wanted)
    if isinstance(step, Rename):
        return Rename({new: old for new, old in step.names.items() if new.lower() in used})
    if isinstance(step, Drop):
        return replace(step, is_checked=True)
    if not isinstance(step, Project):
        return step
    for name, result in reversed(list(step.results.items())):
        if name.lower() in used or result.unnests or (keeps_computed and not result.is_column):
            used |= lowercase_names((name, *result.columns))
    results = {name: value for name, value in step.results.items() if name.lower() in used}
    return replace(step, results=results)


def _list_computed_columns(step: Step, side: int, every: Collection[str]) -> Iterable[str]:
    """Return the input columns that a step does more with than pass them on."""
    if isinstance(step, Project):
        computed = (result for result in step.expressions if not result.is_column)
        return [name for result in computed for name in result.columns]
    if isinstance(step, Rename):
        return ()
    needed = step.needs(side, ())
    return every if needed is None else needed


def _find_used_alone(
    node: Node, names: Iterable[str], *, may_combine: bool = True, is_copy: bool = False
) -> Iterator[Doubt]:
    """Yield the doubts about the renamed columns in `names` whose other name is not among them."""
    origins = [origin for name in names for origin in find_origins([node], Use(name))]
    combined = {origin.name.lower() for origin in origins if may_combine}
    for source, name, _ in origins:
        doubt = source.doubts.get(name.lower())
        if doubt and (
            doubt.other_names.isdisjoint(combined) or (is_copy and not doubt.may_be_copied)
        ):
            yield doubt
