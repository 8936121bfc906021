"""`Sampling`: the state of the key sampling that precedes a total sort. This module is pure.

Such a job runs its stages twice. The first run only samples keys to choose the range of each
partition. See `peerdisco/spec/shuffle/sampling.py`.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from peerdisco.messages import Reuse
from peerdisco.node.coordination.state.tasks import StageState
from peerdisco.spec.shuffle.sampling import keys_per_task


@dataclass(slots=True)
class Sampling:
    """Records whether a job must sample keys to choose the ranges for a total sort.

    Once the ranges are known, it also stores the URL of their blob.
    """

    is_wanted: bool = False
    ranges: str | None = None

    @property
    def is_active(self) -> bool:
        """True while the job is sampling keys. Its tasks produce no results during that time."""
        return self.is_wanted and self.ranges is None

    def compute_keys_max(self, stages: Sequence[StageState], partitions: int) -> int:
        """Return how many keys each map task may write while sampling, or 0 if not sampling."""
        return keys_per_task(partitions, len(stages[0].tasks)) if self.is_active else 0

    def find_ranges(self, stages: Sequence[StageState]) -> str | None:
        """Return the URL of the sort's key ranges once sampling is complete, or else None.

        The caller records the URL in a `RangesFixed` event.
        """
        if not self.is_active or len(stages) < 2 or not stages[1].complete:
            return None
        return next((task.side_results.url for task in stages[1].tasks if task.side_results), "")

    def start_over(self, reuse: Reuse | None) -> None:
        """Discard the key ranges that were sampled for a sort.

        If the job reuses another job's tasks, that job's key ranges are kept.
        """
        self.ranges = reuse.ranges if reuse else None
