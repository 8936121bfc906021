"""Finds the columns whose NumPy vectors can be stacked into one array for a NumPy batch.

Stacking needs a type that includes the length of the vectors. SQL expressions and the readers of a
result rely on plain lists, so only columns that go straight to NumPy batches receive that type.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

import pyarrow as pa

from peerdisco.dataset.plan.exchanges import Exchange
from peerdisco.dataset.plan.nodes import Node, find_consumers
from peerdisco.dataset.plan.programs import Operator
from peerdisco.dataset.plan.python_steps import (
    BatchFunction,
    Function,
    Limit,
    Settle,
    Tabulate,
    Union,
)
from peerdisco.dataset.plan.repartitioning import Repartition
from peerdisco.dataset.plan.reshaping import Drop
from peerdisco.dataset.plan.sql_steps import Filter, Group, Project, Step
from peerdisco.dataset.tables.schemas import lowercase_names
from peerdisco.dataset.task_warnings import warn_in_task
from peerdisco.errors import BadQuery

PassingStep = Exchange | Settle | Limit | Union | Repartition | Drop | Filter | Group | Project


def find_numpy_inputs(root: Node) -> dict[Node, tuple[str, ...]]:
    """Map the nodes whose vectors are to be stacked to the columns that SQL uses on the way.

    The rows of such a node reach only NumPy batches. Raises BadQuery if the functions of those
    batches disagree about `stack_vectors`.
    """
    found: dict[Node, tuple[str, ...]] = {}
    choices: dict[Node, set[bool]] = {}
    for node, readers in reversed(find_consumers(root).items()):
        others = [reader for reader in readers if not _takes_numpy(reader.step)]
        if readers and all(
            other in found and isinstance(other.step, PassingStep) for other in others
        ):
            used = (name for other in others for name in (*found[other], *_list_used(other.step)))
            found[node] = tuple(sorted(lowercase_names(used)))
            steps = (reader.step for reader in readers if isinstance(reader.step, BatchFunction))
            choices[node] = {step.stack_vectors is not False for step in steps}
            choices[node].update(*(choices[other] for other in others))
            if node.is_inferring and len(choices[node]) > 1:
                raise BadQuery(
                    "several functions receive NumPy batches of the same rows, but only some of "
                    "them have stack_vectors=False: pass the same value to all of them"
                )
    return {node: used for node, used in found.items() if False not in choices[node]}


def warn_of_stacking(node: Operator, tables: Iterable[pa.Table]) -> Iterator[pa.Table]:
    """Pass on the input of a batch function, and warn if its vectors are stacked by default.

    Release 0.7.0 did not stack them, and a function that was written for it may compute something
    else without an error.
    """
    step = node.step
    is_default = isinstance(step, BatchFunction) and step.stack_vectors is None
    producers = _find_producers(node) if is_default and _takes_numpy(step) else []
    for table in tables:
        for field in table.schema if producers and len(table) else ():
            is_vector = pa.types.is_fixed_size_list(field.type)
            is_vector = is_vector and not pa.types.is_nested(field.type.value_type)
            if is_vector and any(producer.stacks_vectors(field.name) for producer in producers):
                warn_in_task(
                    f"the step '{step}' receives the vectors in {field.name!r} stacked into one "
                    "two-dimensional array, and not as an array of objects. "
                    "Calls such as sum() and mean() need axis=0. Pass stack_vectors=True to "
                    "confirm this, or stack_vectors=False for the array of objects"
                )
                producers = []
        yield table


def _find_producers(node: Operator) -> list[Operator]:
    """Return the operators that infer the types of the Python rows that reach `node`."""
    producers = []
    pending = list(node.inputs)
    for child in pending:
        if isinstance(child.step, Tabulate):
            producers += [child] if child.inputs[0].gives_rows else []
        elif not isinstance(child.step, Function):
            pending += [each for each in child.inputs if each not in pending]
    return producers


def _takes_numpy(step: Step) -> bool:
    return isinstance(step, BatchFunction) and step.format == "numpy"


def _list_used(step: Step) -> list[str]:
    if not isinstance(step, Project):
        return list(step.reads(0))
    return [
        column
        for name, result in step.results.items()
        for column in result.columns
        if not (result.is_column and column.lower() == name.lower())
    ]
