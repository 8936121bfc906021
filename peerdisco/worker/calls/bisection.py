"""Decides whether to split a failed batch in halves in order to find its bad rows.

Pure: it does no I/O and reads no clock.

Halving finds one bad row among 64 in twelve calls. But if the function fails for every row, halving
sends each row seven times, and the function may pay for a request each time. So while most rows
fail, the rows of a failed batch are repeated one at a time. New rows are still tried in a whole
batch first, because some functions fail for any single row.
"""

import math

BAD_ROWS_MIN = 8
"""Rows are sent alone while the bad rows outnumber the good ones by at least this number."""
BAD_ROWS_MAX = 2 * BAD_ROWS_MIN
"""The count stops here, so that batches resume soon after a long run of bad rows."""
FAILED_CALLS_MIN = 3
"""After this many failed calls in a row, the fault may be in the function and not in a row."""


class Bisection:
    """Tracks the recent outcomes of one task's calls of a function that receives batches."""

    def __init__(self) -> None:
        self._bad_rows = 0
        self._excess_bad_rows = 0
        self._failed_calls = 0

    @property
    def sends_single_rows(self) -> bool:
        """Whether a failed batch should be retried row by row instead of in halves.

        That is the case if most recent rows have failed, because both halves would then fail too.
        """
        return self._excess_bad_rows >= BAD_ROWS_MIN

    @property
    def calls_max(self) -> float:
        """The number of calls that may run at once.

        While calls keep failing for an unknown reason, many batches must not be halved at once in
        vain. And a short run of bad rows must not cause many good rows to be sent alone.
        """
        if self.sends_single_rows:
            return self._bad_rows
        return 1 if self._failed_calls >= FAILED_CALLS_MIN else math.inf

    def note_success(self, rows: int) -> None:
        self._failed_calls = 0
        self._excess_bad_rows = max(0, self._excess_bad_rows - rows)

    def note_failure(self, rows: int) -> None:
        self._failed_calls += 1
        if rows == 1:
            self._bad_rows += 1
            self._excess_bad_rows = min(self._excess_bad_rows + 1, BAD_ROWS_MAX)
