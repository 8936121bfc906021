"""Records the operations of clients on a tag or job, and their results, for the checkers.

A client calls `began` with a request, and `ended` with its outcome. If `ended` is never called, the
outcome is unknown. All times are virtual.
"""

from collections.abc import Hashable, Sequence
from dataclasses import dataclass, field

from peerdisco_sim.rules.linearizability import NEVER, Operation
from peerdisco_sim.rules.list_append import Append, Read


@dataclass(slots=True)
class AppendHistory:
    """The history of a tag that is only appended to.

    Attributes:
        appends: All attempted appends.
        reads: The reads that got a response.
        final: The final list, oldest first; None while it could not be read.
    """

    appends: list[Append] = field(default_factory=list)
    reads: list[Read] = field(default_factory=list)
    final: Sequence[str] | None = None


@dataclass(slots=True)
class CallHistory:
    """The requests that clients sent about one tag or job, and the responses."""

    operations: list[Operation] = field(default_factory=list)

    def began(self, process: str, call: float, action: Hashable) -> int:
        """Record a request, and return the number to pass to `ended` or `failed`."""
        self.operations.append(Operation(call, NEVER, action, None, process))
        return len(self.operations) - 1

    def ended(self, number: int, end: float, result: Hashable) -> None:
        known = self.operations[number]
        self.operations[number] = Operation(known.call, end, known.action, result, known.process)

    def failed(self, number: int) -> None:
        """Remove a failed operation from the history.

        The operation must have had no effect, or be a read that got no response.
        """
        known = self.operations[number]
        self.operations[number] = Operation(known.call, NEVER, NOTHING, None, known.process)

    def known(self) -> list[Operation]:
        """Return all operations except those that certainly had no effect."""
        return [operation for operation in self.operations if operation.action is not NOTHING]


class TagHistory(CallHistory):
    """The history of the operations on a tag, which may be of any kind, not only appends."""


class JobHistory(CallHistory):
    """The history of a job, from all clients that submit, read, kill and purge it."""


NOTHING = "nothing"
