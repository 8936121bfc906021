"""What a job has loaded, and which of its inputs it has skipped."""

from collections.abc import Iterator
from dataclasses import dataclass, field

from peerdisco.client.steps.current import JobCluster
from peerdisco_common.rest.jobs import JobView
from peerdisco_common.rest.tasks import AttemptState, TaskView

TASKS_PER_PAGE = 1000


@dataclass(frozen=True)
class Receipt:
    """What a job has done with its files, as `Job.receipt` returns it.

    Only a load with `not_in` fills in more than `skipped`.

    Attributes:
        loaded: The files whose rows were added, by their names in the column `source_file`.
        replaced: The files whose earlier rows were removed.
        skipped: The error of each bad file that was left out, by the file's name.
        copies: The original of each file that was left out as a copy, by the copy's name.
    """

    loaded: list[str] = field(default_factory=list)
    replaced: list[str] = field(default_factory=list)
    skipped: dict[str, str] = field(default_factory=dict)
    copies: dict[str, str] = field(default_factory=dict)


def find_skipped_inputs(cluster: JobCluster, job: JobView) -> dict[str, str]:
    """Return the error of each input that a job has skipped under `max_failed_inputs`."""
    stages = (number for number, stage in enumerate(job.stages) if stage.skipped)
    tasks = (task for stage in stages for task in list_tasks(cluster, job.name, stage))
    return {task.input: task.history[-1].reason for task in tasks if has_failed(task)}


def has_failed(task: TaskView) -> bool:
    """Return True if a task of an ended job has run, but never succeeded."""
    return bool(task.history) and all(run.state is not AttemptState.DONE for run in task.history)


def list_tasks(cluster: JobCluster, job: str, stage: int) -> Iterator[TaskView]:
    """Yield all tasks of a stage."""
    first = 0
    while first >= 0:
        page = cluster.tasks(job, stage, first=first, limit=TASKS_PER_PAGE)
        yield from page.tasks
        first = page.next
