"""`Stage` and the worker of a pipeline."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, ClassVar, NamedTuple

from peerdisco.client.submitting import stages
from peerdisco.disco import JOBPACK_VERSION2, worker
from peerdisco.disco.task import Task


class TaskInfo(NamedTuple):
    """The running task, as `Stage.taskinfo` describes it."""

    jobname: str
    host: str
    stage: str
    group: str
    label: int


class Stage(stages.Stage):
    """One step of a pipeline; see `peerdisco.Stage`."""

    repeats_input: ClassVar[bool] = True
    """Makes each loop of `process` over its input start again at the first record."""

    @property
    def taskinfo(self) -> TaskInfo:
        return TaskInfo(Task.jobname, Task.host, Task.stage, Task.group, Task.group_label)


def input_hook(state: Any, input_labels: Sequence[int]) -> Sequence[int]:
    """The default `input_hook`: all labels, in their order."""
    del state
    return input_labels


class Worker(worker.Worker):
    """Marks a job as a pipeline, as its `pipeline` attribute also does."""

    jobpack_version: ClassVar[int] = JOBPACK_VERSION2


__all__ = ["Stage", "TaskInfo", "Worker", "input_hook"]
