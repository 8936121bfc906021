"""Finds the columns whose NumPy vectors can be stacked into one array for a NumPy batch.

Stacking needs a type that includes the length of the vectors. SQL expressions and the readers of a
result rely on plain lists, so only columns that go straight to NumPy batches receive that type.
"""

from peerdisco.dataset.plan.exchanges import Exchange
from peerdisco.dataset.plan.nodes import Node, find_consumers
from peerdisco.dataset.plan.python_steps import (
    BatchFunction,
    Limit,
    Settle,
    Union,
)
from peerdisco.dataset.plan.repartitioning import Repartition
from peerdisco.dataset.plan.reshaping import Drop
from peerdisco.dataset.plan.sql_steps import Filter, Group, Project, Step
from peerdisco.dataset.tables.schemas import lowercase_names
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
