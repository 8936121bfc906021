"""The part of a physical plan that is sent to tasks.

`stages.py` builds these objects, and `execution/tasks.py` runs them.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from peerdisco.dataset.plan.binding import Binding
from peerdisco.dataset.plan.exchanges import Exchange
from peerdisco.dataset.plan.nodes import Node

NO_ROWS = " (no rows)"
"""The name suffix of a placeholder input, which ensures that an empty source gets a task."""


@dataclass(frozen=True, eq=False, repr=False)
class Operator(Node):
    """A plan node in the form that is sent to tasks.

    The source files and resources are omitted, because they would change the cache keys.

    Attributes:
        number: The index of the operator within its job.
        binding: The schema and SQL, or None if the schema is unknown or the rows are Python
            objects.
    """

    inputs: tuple[Operator, ...] = ()
    number: int = 0
    binding: Binding | None = None

    @property
    def name(self) -> str:
        """The name of the exchange, or the job input name if the operator reads a source."""
        return self.step.name if isinstance(self.step, Exchange) else f"input{self.number}"


@dataclass(frozen=True, eq=False)
class Program:
    """The operators of one query stage.

    Each task runs those for which it receives rows.

    Attributes:
        number: The index of the stage.
        graph: The stage's operators and everything upstream, in dependency order. This order avoids
            deep recursion during pickling.
        inputs: The sources and exchanges that the stage reads or forwards, by name.
        operators: The operators that may run in this stage, including outgoing exchanges.
        bypassable: The exchanges that tasks skip if the other side of their join is broadcast.
        shuffles: Whether the stage's output is shuffled. If not, each task of the next stage reads
            the output of one task.
    """

    number: int
    graph: Sequence[Operator]
    inputs: Mapping[str, Operator]
    operators: Sequence[Operator]
    bypassable: Sequence[Operator]
    shuffles: bool
