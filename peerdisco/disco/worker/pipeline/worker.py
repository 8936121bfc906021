"""`Stage` and the worker of a pipeline."""

from collections.abc import Sequence
from typing import Any, ClassVar, NamedTuple

from peerdisco.client.submitting import stages
from peerdisco.disco import JOBPACK_VERSION2, worker
from peerdisco.disco.task import Task


class TaskInfo(NamedTuple):
    """The job name, host, stage, group and label of a task. Returned by `Stage.taskinfo`."""

    jobname: str
    host: str
    stage: str
    group: str
    label: int


class Stage(stages.Stage):
    """A Disco-compatible pipeline stage. See `peerdisco.Stage` for the arguments."""

    repeats_input: ClassVar[bool] = True
    """Makes each loop of `process` over its input start again at the first record."""

    @property
    def taskinfo(self) -> TaskInfo:
        """The job name, host, stage, group and label of the running task."""
        return TaskInfo(Task.jobname, Task.host, Task.stage, Task.group, Task.group_label)


def input_hook(state: Any, input_labels: Sequence[int]) -> Sequence[int]:
    """Return the input labels unchanged. This is the default `input_hook` of a stage."""
    del state
    return input_labels


class Worker(worker.Worker):
    """The worker for pipeline jobs. It is optional if the job has a `pipeline` attribute."""

    jobpack_version: ClassVar[int] = JOBPACK_VERSION2


__all__ = ["Stage", "TaskInfo", "Worker", "input_hook"]
