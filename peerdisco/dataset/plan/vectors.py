"""Finds the columns whose NumPy vectors can be stacked into one array for a NumPy batch.

Stacking needs a type that includes the length of the vectors. SQL expressions and the readers of a
result rely on plain lists, so only columns that go straight to NumPy batches receive that type.
"""

from __future__ import annotations

from peerdisco.dataset.plan.exchanges import Exchange
from peerdisco.dataset.plan.nodes import Node, find_consumers
from peerdisco.dataset.plan.python_steps import BatchFunction, Limit, Settle, Union
from peerdisco.dataset.plan.repartitioning import Repartition
from peerdisco.dataset.plan.reshaping import Drop
from peerdisco.dataset.plan.sql_steps import Filter, Group, Project, Step
from peerdisco.dataset.tables.schemas import lowercase_names

PassingStep = Exchange | Settle | Limit | Union | Repartition | Drop | Filter | Group | Project


def find_numpy_inputs(root: Node) -> dict[Node, tuple[str, ...]]:
    """Map the nodes whose rows reach only NumPy batches to the columns that SQL uses on the way."""
    found: dict[Node, tuple[str, ...]] = {}
    for node, readers in reversed(find_consumers(root).items()):
        others = [reader for reader in readers if not _takes_numpy(reader.step)]
        if readers and all(
            other in found and isinstance(other.step, PassingStep) for other in others
        ):
            used = (name for other in others for name in (*found[other], *_list_used(other.step)))
            found[node] = tuple(sorted(lowercase_names(used)))
    return found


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
