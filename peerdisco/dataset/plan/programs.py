"""The part of a physical plan that is sent to tasks.

`stages/lowering.py` builds these objects, and `execution/tasks.py` runs them.
"""

from collections.abc import Container, Iterable, Mapping, Sequence
from dataclasses import dataclass

from peerdisco.dataset.plan.binding import Binding
from peerdisco.dataset.plan.exchanges import Exchange, Limits
from peerdisco.dataset.plan.nodes import Node
from peerdisco.spec.inputs.stage_inputs import HAND_OVER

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
        allows_pushdown: Whether the step may share a statement with a direct scan.
        unstacked: The columns whose vectors must stay plain lists, or None for all columns. See
            `vectors.py`.
    """

    inputs: tuple[Operator, ...] = ()
    number: int = 0
    binding: Binding | None = None
    allows_pushdown: bool = False
    unstacked: tuple[str, ...] | None = None

    def stacks_vectors(self, column: str) -> bool:
        """Return True if the inferred type of a column of vectors should include their length."""
        return self.unstacked is not None and column.lower() not in self.unstacked

    @property
    def name(self) -> str:
        """The name of the exchange, or the job input name if the operator reads a source."""
        return self.step.name if isinstance(self.step, Exchange) else f"input{self.number}"


type Round = tuple[Sequence[Operator], Sequence[Operator]]
"""The operators at which rows enter a stage, and the exchanges that this stage may bypass."""
type KeyPair = tuple[str, str, str]
"""A key of a join's small side, the equal column of a scan, and the `key_kind` of that column."""
type PrunedScan = tuple[str, Limits, tuple[KeyPair, ...]]
"""The name of an input, a join whose small side prunes it, and the keys that can skip rows."""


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
        rounds: For a task that runs several stages, the work to do in order. See `shortcuts.py`.
        may_hand_over: Whether a task that is alone may pass its input to the last stage.
        pending_joins: If so, the limits of the joins in this stage and in later stages.
        pruned: The stage's scans that joins of earlier stages can shorten. See `pruning.py`.
        marked: The keys that the coordinator compares with partition values. Each is given by the
            name of its join, its name on the small side, and its `key_kind`.
        joins_tables: Whether a task may join the small tables that it receives. A Python function
            could notice the changed batches.
    """

    number: int
    graph: Sequence[Operator]
    inputs: Mapping[str, Operator]
    operators: Sequence[Operator]
    bypassable: Sequence[Operator]
    shuffles: bool
    rounds: Sequence[Round] = ()
    may_hand_over: bool = False
    pending_joins: Sequence[Limits] = ()
    pruned: Sequence[PrunedScan] = ()
    marked: Sequence[tuple[str, str, str]] = ()
    joins_tables: bool = False


def hand_over_name(stage: int) -> str:
    """Return the name under which a stage passes its input directly to the last stage.

    The data, the run-time decision and the job input all use this name.
    """
    return f"{HAND_OVER}{stage}"


def find_reachable(
    operators: Sequence[Operator],
    entry_nodes: Iterable[Operator],
    bypassed: Container[Operator] = (),
) -> tuple[list[Operator], list[Operator]]:
    """Return the operators downstream of `entry_nodes`, and the exchanges that they feed."""
    running = dict.fromkeys(entry_nodes)
    sent = []
    for node in operators:
        if not any(child in running for child in node.inputs):
            continue
        if isinstance(node.step, Exchange) and node not in bypassed:
            sent.append(node)
        else:
            running[node] = None
    return list(running), sent
