"""`TemporaryResults`: results that stay on the nodes that produced them. This module is pure.

Such a job becomes *ready* without ending. It keeps running so that it can recompute results that
are lost, and clients continue to see it as ready while it does so.
"""

from dataclasses import dataclass


@dataclass(slots=True)
class TemporaryResults:
    """Records whether a job's results are temporary, and when they became readable.

    Attributes:
        ready_at: The wall time at which the results first became ready, or 0 before that.
    """

    is_wanted: bool = False
    ready_at: float = 0.0

    @property
    def is_awaited(self) -> bool:
        return self.is_wanted and not self.ready_at

    def start_over(self) -> None:
        """Mark the results as not ready, because they will be recomputed under different URLs."""
        self.ready_at = 0.0
