"""A job's state that tests build by applying log events."""

from peerdisco.messages import Input, JobSpec
from peerdisco.node.coordination.details.live import LiveDetails
from peerdisco.node.coordination.details.messages import (
    TaskFilter,
    TasksRequest,
)
from peerdisco.node.coordination.state.log_events import (
    Assigned,
    AttemptEnded,
    CoordinatorElected,
    InputsResolved,
    JobSubmitted,
    StageOpened,
)
from peerdisco.node.coordination.state.state import JobState
from peerdisco.node.coordination.state.transitions.apply import apply
from peerdisco.spec.messages.stage_messages import Grouping, StageSpec
from peerdisco.spec.messages.task_messages import ErrorKind, Failed, Finished, Output, TaskError

STAGES = (StageSpec("map", Grouping.SPLIT), StageSpec("reduce", Grouping.GROUP_LABEL))


class Job:
    """A job of which a test tells what its attempts do, at which second."""

    def __init__(self, tasks, stages=STAGES):
        self.state = JobState()
        self.tell(CoordinatorElected("n0", 1, 0.0))
        self.tell(JobSubmitted(JobSpec("j", "me", stages, (), 1, "3.11"), "pack", 0.0))
        inputs = tuple(Input((f"raw://{n}",), origin=f"file {n}") for n in range(tasks))
        self.tell(InputsResolved(inputs, ("",) * tasks, 0.0))
        self.tell(StageOpened(0, 0.0))

    def tell(self, fact):
        apply(self.state, fact)

    def begin(self, task, node, at, *, stage=0, backup=False):
        number = self.state.attempts_given + 1
        self.tell(Assigned(stage, task, number, node, at, backup))
        return number

    def finish(self, attempt, at, *, size=10, since=0.0):
        outputs = (Output(0, "segment://n/x", 7, 1),)
        outcome = Finished(outputs, 5, 1, 0.5, bytes_in=size)
        self.tell(AttemptEnded(attempt, outcome, at, since, at if since else 0.0))

    def fail(self, attempt, at):
        self.tell(AttemptEnded(attempt, Failed(TaskError(ErrorKind.USER, "boom")), at))

    async def survey(self, now):
        return await LiveDetails().collect_statistics(self.state, now)

    async def tasks(self, only=TaskFilter.ALL, *, stage=0, first=0, limit=10):
        request = TasksRequest("j", stage, only, first, limit)
        return await LiveDetails().list_tasks(self.state, 100.0, request)
