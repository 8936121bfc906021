"""`TemporaryResults`: results that stay on the nodes which made them. Pure.

Such a job is *ready* before it has ended: it lives on, and recomputes results that are lost. Once a
client may have seen it ready, it stays so.
"""

from __future__ import annotations

from dataclasses import dataclass, field, replace

from peerdisco.node.coordination.state.tasks import JobTask, TaskKey


@dataclass(slots=True)
class TemporaryResults:
    """Whether a job's results are temporary, and since when they can be read.

    Attributes:
        ready_at: The wall time at which they were ready for the first time; 0 before.
        left_behind: Done tasks as they were when their node was lost, for `absences.py`. It is not
            in snapshots: without it, a job only starts again.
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
        """The results are made anew, under other URLs."""
        self.ready_at = 0.0

    def lose_holder(self, key: TaskKey, task: JobTask) -> None:
        """Remember a task whose node is lost, if the URLs of its outputs would end with a restart.

        URLs with a digest survive that.
        """
        if self.ready_at and task.available and not task.digest:
            self.left_behind[key] = task

    def forget_stages(self, first: int) -> None:
        self.left_behind = {key: one for key, one in self.left_behind.items() if key[0] < first}
