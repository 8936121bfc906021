"""Refuses a query that needs an undecided column (see `sources/doubts.py`)."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING

from peerdisco.dataset.plan.join_step import Join
from peerdisco.dataset.plan.nodes import Node, map_sources, walk
from peerdisco.dataset.plan.reshaping import Drop, Rename
from peerdisco.dataset.plan.sql_steps import Distinct, Project, SqlStep, Step
from peerdisco.dataset.sources.doubts import Doubt, describe_doubts
from peerdisco.dataset.sql.expressions import Use
from peerdisco.dataset.tables.schemas import RequiredColumns, lowercase_names
from peerdisco.errors import BadQuery

if TYPE_CHECKING:
    from peerdisco.dataset.sources.source import Source

_COALESCING = frozenset({"operator_coalesce", "ifnull"})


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
    doubts = {
        name: doubt
        for source in _list_doubtful_sources(root)
        for name, doubt in source.doubts.items()
    }
    if not doubts:
        return []
    if outputs is None and any(doubt.may_be_copied for doubt in doubts.values()):
        names = list_possible_columns(root)[root]
        pairs = (name for name, doubt in doubts.items() if doubt.other_names & names)
        outputs = names - {name for name in pairs if doubts[name].may_be_copied}
    needs = trace_needs(root, outputs, {name: doubt.other_names for name, doubt in doubts.items()})
    return [
        doubt
        for node, wanted in needs.items()
        for name, doubt in (node.source.doubts.items() if node.source else ())
        if name in wanted
    ]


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


def trace_needs(
    root: Node,
    outputs: RequiredColumns,
    other_names: Mapping[str, frozenset[str]] | None = None,
    *,
    skips_distinct: bool = False,
) -> dict[Node, set[str]]:
    """Return the columns of each node that a query needs for some or all of its outputs.

    If `outputs` is not None, every computed column counts as needed, and only copies are left out.
    A renamed column is not needed where `coalesce` combines it with one of its `other_names`.
    With `skips_distinct`, a column is not needed merely because `distinct` compares its values.
    """
    columns = list_possible_columns(root)
    wanted: dict[Node, set[str]] = {node: set() for node in columns}
    wanted[root].update(columns[root] if outputs is None else outputs)
    for node in reversed(columns):
        step = _without_unused_results(node.step, wanted[node], keeps_computed=outputs is not None)
        for side, child in enumerate(node.inputs):
            needed = step.needs(side, wanted[node])
            names = columns[child] if needed is None else lowercase_names(needed)
            if skips_distinct and isinstance(step, Distinct):
                computed = (name for value in step.expressions for name in value.columns)
                names = lowercase_names((*wanted[node], *computed))
            if isinstance(step, Join) and step.suffix and not step.asof:
                # A join keeps both columns of a shared name, only to know which gets the suffix.
                used = wanted[node] | lowercase_names(step.where.columns if step.where else ())
                shared = columns[node.inputs[1 - side]] - lowercase_names(step.reads(side))
                names -= {name for name in shared if name + step.suffix.lower() * side not in used}
            if other_names and needed is not None and isinstance(step, SqlStep):
                passed = filter(step.keeps, wanted[node])
                names -= _find_combined(step.uses(side), other_names).difference(passed)
            wanted[child] |= names
    return wanted


def _find_combined(uses: Sequence[Use], other_names: Mapping[str, frozenset[str]]) -> set[str]:
    """Return the renamed columns that are used only in `coalesce`, along with another name."""
    alone = lowercase_names(use.column for use in uses if _COALESCING.isdisjoint(use.within))
    combined = lowercase_names(use.column for use in uses) - alone
    return {name for name in combined if not combined.isdisjoint(other_names.get(name, ()))}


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
