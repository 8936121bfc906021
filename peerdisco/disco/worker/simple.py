"""The worker of a `SimpleJob`, whose methods read and write by themselves.

def map(self, worker, task, **jobargs):
    for entry in worker.input(task):
        worker.output(task, 0).add(entry, 1)
"""

from typing import Any

from peerdisco.disco import worker


class Worker(worker.Worker):
    """The worker for a `SimpleJob`, whose methods call `worker.input` and `worker.output`."""

    def run(self, task: Any, job: Any, **jobargs: Any) -> None:
        """Call the job's method for the current stage, passing this worker and the task."""
        self.getitem(task.stage, job, jobargs)(self, task, **jobargs)
