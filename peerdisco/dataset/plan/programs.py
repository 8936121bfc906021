"""What tasks get of a physical plan. `stages.py` makes it, and `execution/tasks.py` runs it."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from peerdisco.dataset.plan.binding import Binding
from peerdisco.dataset.plan.exchanges import Exchange
from peerdisco.dataset.plan.nodes import Node

NO_ROWS = " (no rows)"
"""Ends the name of an input that only gives a source without content a task."""


@dataclass(frozen=True, eq=False, repr=False)
class Operator(Node):
    """A node as tasks get it: without source and resources, which would change cache keys.

    Attributes:
        number: Its place among the operators of its job.
        binding: None while the schema is unknown, and for Python objects.
    """

    inputs: tuple[Operator, ...] = ()
    number: int = 0
    binding: Binding | None = None

    @property
    def name(self) -> str:
        """That of a source among the job's inputs, or of an exchange's tables."""
        return self.step.name if isinstance(self.step, Exchange) else f"input{self.number}"


@dataclass(frozen=True, eq=False)
class Program:
    """What the tasks of a stage know. Each runs the operators for which it gets rows.

    Attributes:
        graph: Its operators and all before them, each after its inputs, so that pickles stay flat.
        inputs: The sources and exchanges that it reads or carries, by their names.
        operators: All that may run here after its inputs, with the exchanges that they feed.
        bypassable: The exchanges that its tasks bypass if the other side is broadcast.
        shuffles: Whether a task of the next stage reads some labels of all tasks, not all of one.
    """

    number: int
    graph: Sequence[Operator]
    inputs: Mapping[str, Operator]
    operators: Sequence[Operator]
    bypassable: Sequence[Operator]
    shuffles: bool
