"""Counts the bytes that a node's attempts have read and written since the node started."""

from __future__ import annotations

from dataclasses import dataclass

from peerdisco.messages import Assignment, Finished


@dataclass(slots=True)
class ByteTotals:
    """The bytes that successful attempts have read and written, measured as stored.

    Attributes:
        shuffled_bytes: The size of the outputs for later stages.
    """

    read_bytes: int = 0
    shuffled_bytes: int = 0
    result_bytes: int = 0

    def add(self, assignment: Assignment, finished: Finished) -> None:
        """Add an attempt's bytes to the totals, unless the attempt only restored stored outputs."""
        if finished.made_by:
            return
        written = sum(output.size for output in finished.outputs)
        self.read_bytes += finished.bytes_in
        if assignment.final:
            self.result_bytes += written
        else:
            self.shuffled_bytes += written
