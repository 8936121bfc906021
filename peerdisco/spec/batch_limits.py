"""The limits on the tables that a query's task reads and passes on. This module is pure."""

from dataclasses import dataclass

BATCH_BYTES_MAX = 32 << 20
BATCHES_PER_MEMORY = 64
"""With `memory=`, a batch is limited to this part of it, since many steps hold a copy."""
CAUTIOUS_ROWS = 256


@dataclass(slots=True)
class BatchLimits:
    """Chooses the number of rows in a batch from their decoded size.

    Attributes:
        bytes_max: The limit on a batch, or 0 in tasks that do not belong to a query.
        is_cautious: True if an earlier attempt may have run out of memory. Batches then have few
            rows, because an estimate can miss long values.
        widest_row: The largest estimated size of a row in the files that the task has opened.
    """

    bytes_max: int = 0
    is_cautious: bool = False
    widest_row: float = 1.0

    def enable(self, memory_bytes: int, *, is_cautious: bool) -> None:
        """Set the limits for a task with the given memory limit, which is 0 if there is none."""
        self.bytes_max = min(memory_bytes // BATCHES_PER_MEMORY or BATCH_BYTES_MAX, BATCH_BYTES_MAX)
        self.is_cautious = is_cautious

    def fit_rows(self, rows: int, row_bytes: float) -> int:
        """Halve `rows` until a batch of rows with the given size is within the limits."""
        while rows > 1 and 0 < self.bytes_max < rows * row_bytes:
            rows //= 2
        return min(rows, CAUTIOUS_ROWS) if self.is_cautious else rows

    def fit_result_rows(self, rows: int) -> int:
        """Like `fit_rows`, for a statement that reads the files opened since the last call."""
        row_bytes, self.widest_row = self.widest_row, 1.0
        return self.fit_rows(rows, row_bytes)
