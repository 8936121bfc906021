"""A *persistent* process keeps its loaded functions for the job's next tasks of the same stage.

A process becomes one with a task that has a batch, or that has built a `per_process` object. Its
globals, threads, children and working directory stay, since the objects may need any of them. Next:
`execution/persistent.py`, where the node decides for how long.
"""

from __future__ import annotations

from dataclasses import dataclass

from peerdisco.program.extras import UNLESS_PERSISTENT
from peerdisco.worker.loading import Functions
from peerdisco.worker.messages import RunTask


@dataclass(frozen=True, slots=True)
class Persistent:
    """What a persistent process keeps between its tasks."""

    job: str
    stage: int
    functions: Functions
    work_directory: str

    @classmethod
    def after(cls, request: RunTask, functions: Functions) -> Persistent | None:
        """Return what the process keeps after a task; None if it is not persistent."""
        task = request.assignment
        may_last = functions.options.isolated in (False, UNLESS_PERSISTENT)
        if not may_last or not (task.batch or functions.objects):
            return None
        return cls(task.job, task.stage, functions, request.work_directory)

    def serves(self, job: str, stage: int) -> bool:
        return (job, stage) == (self.job, self.stage)
