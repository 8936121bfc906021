"""`Commit`: the last stage of a job with an `output`, which publishes the written files.

The previous stage's outputs are replicated blobs, and the commit stage opens only when all other
stages are complete. Its inputs therefore never change, and every attempt publishes the same files.
See `peerdisco/spec/writing/written_output.py`. This module is pure.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from peerdisco.messages import Input, JobSpec
from peerdisco.node.coordination.state.tasks import JobTask, StageState
from peerdisco.spec.writing.written_output import commit_inputs, is_tag

KILL_DELAY_S_MAX = 60.0
"""The longest that a kill waits for a running commit, which may have moved only some files."""


@dataclass(frozen=True, slots=True)
class Commit:
    """Identifies a job's commit stage, whose single task publishes the written output files.

    `stage` is None if the job has no commit stage.
    """

    stage: int | None = None
    moves_files: bool = False

    @classmethod
    def from_spec(cls, spec: JobSpec) -> Commit:
        if not spec.output:
            return cls()
        return cls(stage=len(spec.stages) - 1, moves_files=not is_tag(spec.output))

    def is_directly_after(self, stage: int) -> bool:
        """Return True if the commit stage directly follows `stage`, which writes the files."""
        return self.stage == stage + 1

    def has_begun(self, stages: Sequence[StageState]) -> bool:
        """Return True if the commit stage has begun. No earlier task may run again after that."""
        return self.stage == len(stages) - 1

    def make_tasks(self) -> list[JobTask]:
        """Return the stage's single task, which runs even if no files were written."""
        return [JobTask(label=0, node="", sources=())]

    def list_inputs(self, stages: Sequence[StageState]) -> tuple[Input, ...]:
        assert self.stage is not None
        return tuple(commit_inputs(list_written_blobs(stages[self.stage - 1])))

    def must_delay_kill(self, stages: Sequence[StageState], wall: float) -> bool:
        """Return True if a kill must wait, because the job may be publishing its output files."""
        if not (self.moves_files and self.has_begun(stages)):
            return False
        stage = stages[-1]
        has_started = stage.tasks[0].attempts > 0
        return has_started and wall < stage.opened_at + KILL_DELAY_S_MAX


def list_written_blobs(stage: StageState) -> list[Input]:
    """Return the blobs that a complete stage has written, in the form of task inputs.

    The inputs are in the order of the results. They do not name the tasks that wrote them, so an
    unreadable blob makes its reader wait instead of causing a recomputation.
    """
    return [
        Input((output.url,), output.label, output.size)
        for number in stage.numbers
        for output in stage.tasks[number].outputs
    ]
