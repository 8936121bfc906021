"""`TemporaryResults`: results that stay on the nodes that produced them. This module is pure.

Such a job becomes *ready* without ending. It keeps running so that it can recompute results that
are lost, and clients continue to see it as ready while it does so.
"""

from __future__ import annotations

from dataclasses import dataclass, field, replace

from peerdisco.node.coordination.state.tasks import JobTask, TaskKey


@dataclass(slots=True)
class TemporaryResults:
    """Records whether a job's results are temporary, and when they became readable.

    Attributes:
        ready_at: The wall time at which the results first became ready, or 0 before that.
        left_behind: The state of finished tasks at the time when their node was lost. `absences.py`
            restores them if the node returns. Snapshots omit this, because losing it only causes a
            restart.
    """

    is_wanted: bool = False
    ready_at: float = 0.0
    left_behind: dict[TaskKey, JobTask] = field(default_factory=dict)

    def __copy__(self) -> TemporaryResults:
        return replace(self, left_behind=dict(self.left_behind))

    @property
    def is_awaited(self) -> bool:
        return self.is_wanted and not self.ready_at

    def become_ready(self, at: float) -> None:
        self.ready_at = at

    def start_over(self) -> None:
        """Mark the results as not ready, because they will be recomputed under different URLs."""
        self.ready_at = 0.0

    def on_holder_lost(self, key: TaskKey, task: JobTask) -> None:
        """Remember a finished task whose node is lost, in case that node returns.

        Only tasks whose outputs have no content hash are remembered. Their URLs would change if the
        job restarted, so restoring the tasks is the only way to keep the URLs valid.
        """
        if self.ready_at and task.available and not task.digest:
            self.left_behind[key] = task

    def discard_stages(self, first: int) -> None:
        self.left_behind = {key: task for key, task in self.left_behind.items() if key[0] < first}
