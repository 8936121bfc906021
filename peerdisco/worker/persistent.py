"""Lets a worker process keep a job's loaded functions for the next tasks of the same stage.

Such a process is called *persistent*.

A process becomes one with a task that has a batch, or that has built a `per_process` object. Its
globals, threads, children and working directory stay, since the objects may need any of them. Next:
`runner/persistent.py`, where the node decides for how long.
"""

from dataclasses import dataclass

from peerdisco.program.extras import UNLESS_PERSISTENT
from peerdisco.worker.loading import Functions
from peerdisco.worker.messages import RunTask

SPANS_STAGES = "peerdisco_spans_stages"
"""The property of a stage's `process` that says whether it runs no code of the user."""


@dataclass(frozen=True, slots=True)
class Persistent:
    """What a persistent process keeps between its tasks.

    Its `stage` is None while it has run only peerdisco's own code, and can serve any stage.
    """

    job: str
    stage: int | None
    functions: Functions
    work_directory: str

    @classmethod
    def after(cls, request: RunTask, functions: Functions) -> Persistent | None:
        """Return the state that the process should keep after a task.

        Returns None if the process must not be kept alive for later tasks.
        """
        task = request.assignment
        if task.shares_workers:
            return cls(task.job, None, functions, request.work_directory)
        may_last = functions.options.isolated in (False, UNLESS_PERSISTENT)
        if not may_last or not (task.batch or functions.objects):
            return None
        process = getattr((functions.options.stages or {}).get(task.stage_name), "process", None)
        spans_stages = hasattr(type(process), SPANS_STAGES) and getattr(process, SPANS_STAGES)
        spans_stages = spans_stages and not functions.payload.by_stage
        return cls(
            task.job, None if spans_stages else task.stage, functions, request.work_directory
        )

    def serves(self, job: str, stage: int) -> bool:
        return job == self.job and self.stage in (stage, None)
