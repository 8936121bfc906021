"""Counts the bytes that a node's attempts have read and written since the node started."""

from dataclasses import dataclass

from peerdisco.spec.messages.task_messages import Assignment, Finished


@dataclass(slots=True)
class ByteTotals:
    """Counts the bytes that this node's successful task attempts have read and written.

    Data is counted in its stored form.

    Attributes:
        shuffled_bytes: The size of the outputs for later stages.
    """

    read_bytes: int = 0
    shuffled_bytes: int = 0
    result_bytes: int = 0

    def add(self, assignment: Assignment, finished: Finished) -> None:
        """Add a finished attempt's bytes to the totals, unless it only reused cached outputs."""
        if finished.made_by:
            return
        written = sum(output.size for output in finished.outputs)
        self.read_bytes += finished.bytes_in
        if assignment.final:
            self.result_bytes += written
        else:
            self.shuffled_bytes += written
