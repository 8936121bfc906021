"""Refuses a query whose result depends on a doubt about a column (see `sources/doubts.py`)."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator
from dataclasses import replace

from peerdisco.dataset.plan.guards import Guards
from peerdisco.dataset.plan.join_step import Join
from peerdisco.dataset.plan.nodes import Node, rewrite_plan, walk
from peerdisco.dataset.plan.origins import (
    CHOOSING,
    find_origins,
    find_python_steps,
    list_ordered_columns,
)
from peerdisco.dataset.plan.python_steps import ColumnFunction, Function
from peerdisco.dataset.plan.reshaping import Drop, Rename
from peerdisco.dataset.plan.sql_steps import EVERY, Distinct, Project
from peerdisco.dataset.sources.doubts import Doubt, describe_text_order
from peerdisco.dataset.sql.expressions import Use
from peerdisco.dataset.tables.schemas import RequiredColumns, lowercase_names
from peerdisco.errors import BadQuery

_KEEPING_TEXT = CHOOSING | {"trim", "ltrim", "rtrim", "replace", "regexp_replace", "lower", "upper"}
"""The operations after which a number that is text still sorts as text."""


def check_doubts(root: Node) -> Node:
    """Raise BadQuery if a query's result depends on a doubt that `read` has found.

    In the returned query, each reader knows the columns whose order matters, because it may find
    further doubts in the rows after the sample. A filter checks whether a Python function has left
    such a column as text.
    """
    sources = [node.source for node in walk(root) if node.source]
    if not any(source.doubts or source.is_from_csv for source in sources):
        return root
    doubts = (pair for source in sources for pair in source.doubts.items())
    doubtful = {name for name, doubt in doubts if not doubt.is_about_order}
    ordered: dict[int, set[str]] = defaultdict(set)
    guards = Guards()
    if doubtful:
        _check_values(root, root.names or doubtful, may_combine=True)
    for node, used in _without_unused_results(root):
        for side, child in enumerate(node.inputs) if doubtful else ():
            names = _list_computed_columns(used, side, child.names or doubtful)
            _check_values(child, names, may_combine=not isinstance(node.step, Function))
        for inputs, use in list_ordered_columns(used, _KEEPING_TEXT):
            for source, name, _ in find_origins(inputs, use, _KEEPING_TEXT):
                ordered[id(source)].add(name.lower())
                doubt = source.doubts.get(name.lower())
                if doubt and doubt.is_about_order:
                    raise BadQuery(f"{node.step}: {describe_text_order(doubt.problem)}")
            for doubt in _find_doubts_before_functions(inputs, use) if len(inputs) == 1 else ():
                problem = describe_text_order(doubt.problem)
                guards.add(node, inputs[0], use, wrong=r"\d", problem=problem)
    checked = {id(source): source.with_ordered(ordered[id(source)]) for source in sources}

    def rewrite(node: Node, inputs: tuple[Node, ...]) -> Node:
        source = node.source and checked[id(node.source)]
        return node.over(*inputs) if source is node.source else replace(node, source=source)

    return rewrite_plan(guards.insert(root), rewrite)


def _without_unused_results(root: Node) -> Iterator[tuple[Node, Node]]:
    """Yield each node, and a copy of it that computes only the columns which later steps use."""
    wanted: dict[Node, RequiredColumns] = {root: None}
    for node in reversed(walk(root)):
        step = node.step
        names = wanted[node]
        if isinstance(step, Project) and names is not None:
            used = set(names)
            for name, result in reversed(list(step.results.items())):
                if name.lower() in used or result.unnests:
                    used |= lowercase_names((name, *result.columns))
            results = {name: value for name, value in step.results.items() if name.lower() in used}
            step = replace(step, results=results)
        yield node, node if step is node.step else replace(node, step=step)
        for side, child in enumerate(node.inputs):
            needed, earlier = step.needs(side, names), wanted.get(child, ())
            is_all = needed is None or earlier is None
            wanted[child] = None if is_all else lowercase_names([*(needed or ()), *(earlier or ())])


def _find_doubts_before_functions(nodes: Iterable[Node], use: Use) -> Iterator[Doubt]:
    """Yield the doubts about the order of a column that Python functions may have passed on."""
    for function, name in find_python_steps(nodes, use, _KEEPING_TEXT):
        for source, own, _ in find_origins(function.inputs, Use(name), _KEEPING_TEXT):
            if (doubt := source.doubts.get(own.lower())) and doubt.is_about_order:
                yield doubt
        yield from _find_doubts_before_functions(function.inputs, Use(name))


def _list_computed_columns(node: Node, side: int, every: Collection[str]) -> Iterable[str]:
    """Return the input columns that a step does more with than pass them on."""
    step = node.step
    if isinstance(step, Project):
        computed = (result for result in step.expressions if not result.is_column)
        return [name for result in computed for name in result.columns]
    if isinstance(step, Rename | Drop):
        return ()
    if isinstance(step, Join) and step.where:
        names = step.where.columns
        return [*step.reads(side), *names, *(name.removesuffix(step.suffix) for name in names)]
    if isinstance(step, ColumnFunction):
        return step.columns
    compares_rows = isinstance(step, Distinct) and step.keys == EVERY
    if isinstance(step, Function) or compares_rows or step.reads(side) == EVERY:
        return every
    return step.reads(side)


def _check_values(node: Node, names: Iterable[str], *, may_combine: bool) -> None:
    """Raise BadQuery if the values of one of a node's columns are in doubt.

    With `may_combine`, a renamed column is in no doubt if its other name is among `names` too.
    """
    origins = [origin for name in sorted(names) for origin in find_origins([node], Use(name))]
    combined = {origin.name.lower() for origin in origins if may_combine}
    for source, name, _ in origins:
        doubt = source.doubts.get(name.lower())
        if doubt and not doubt.is_about_order and doubt.other_names.isdisjoint(combined):
            raise BadQuery(doubt.problem)


def inherit_doubts(root: Node) -> dict[str, Doubt]:
    """Return the doubts that remain about the output columns of a query."""
    if not any(node.source and node.source.doubts for node in walk(root)):
        return {}
    return {
        name: doubt
        for name in root.names
        for functions in ((), _KEEPING_TEXT)
        for origin in find_origins([root], Use(name), functions)
        if (doubt := origin.source.doubts.get(origin.name.lower()))
    }
