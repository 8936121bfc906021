"""`Sampling`: a job that sorts totally runs its stages twice, first to find ranges of keys. Pure.

See `peerdisco/spec/sampling.py`.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from peerdisco.messages import Reuse
from peerdisco.node.coordination.state.tasks import StageState
from peerdisco.spec.sampling import keys_per_task


@dataclass(slots=True)
class Sampling:
    """Whether a job needs ranges, and the URL of their blob once it has them."""

    is_wanted: bool = False
    ranges: str | None = None

    @property
    def is_active(self) -> bool:
        """Whether the job's tasks only find the ranges, and make no results."""
        return self.is_wanted and self.ranges is None

    def keys_max(self, stages: Sequence[StageState], partitions: int) -> int:
        """How many keys a map may write while the job samples; else 0."""
        return keys_per_task(partitions, len(stages[0].tasks)) if self.is_active else 0

    def found(self, stages: Sequence[StageState]) -> str | None:
        """The URL of the ranges for `RangesFixed`; None unless that event is due."""
        if not self.is_active or len(stages) < 2 or not stages[1].complete:
            return None
        return next((one.side_results.url for one in stages[1].tasks if one.side_results), "")

    def fix(self, ranges: str) -> None:
        self.ranges = ranges

    def start_over(self, reuse: Reuse | None) -> None:
        """Forget the ranges, unless they come from a job whose tasks are reused."""
        self.ranges = reuse.ranges if reuse else None
