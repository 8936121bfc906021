"""`Commit`: the last stage of a job with an `output`, which publishes the written files.

The previous stage's outputs are replicated blobs, and the commit stage opens only when all other
stages are complete. Its inputs therefore never change, and every attempt publishes the same files.
See `peerdisco/spec/written_output.py`. This module is pure.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from peerdisco.messages import Input, JobSpec
from peerdisco.node.coordination.state.tasks import JobTask, StageState
from peerdisco.spec.written_output import commit_inputs, is_tag

KILL_DELAY_S_MAX = 60.0
"""The longest that a kill waits for a running commit, which may have moved only some files."""


@dataclass(frozen=True, slots=True)
class Commit:
    """Identifies a job's commit stage, which has a single task. `stage` is None without one."""

    stage: int | None = None
    moves_files: bool = False

    @classmethod
    def of(cls, spec: JobSpec) -> Commit:
        return cls(len(spec.stages) - 1, not is_tag(spec.output)) if spec.output else cls()

    def follows(self, stage: int) -> bool:
        """Return True if the commit stage directly follows `stage`, which writes the files."""
        return self.stage == stage + 1

    def has_begun(self, stages: Sequence[StageState]) -> bool:
        """Return True if the commit stage is open. No earlier task may run again after that."""
        return self.stage == len(stages) - 1

    def tasks(self) -> list[JobTask]:
        """Return the stage's single task, which runs even if no files were written."""
        return [JobTask(0, "", ())]

    def inputs(self, stages: Sequence[StageState]) -> tuple[Input, ...]:
        assert self.stage is not None
        return tuple(commit_inputs(stored_outputs(stages[self.stage - 1])))

    def delays_kill(self, stages: Sequence[StageState], wall: float) -> bool:
        """Return True if a kill must wait, because files may be being moved into a directory."""
        if not (self.moves_files and self.has_begun(stages)):
            return False
        return bool(stages[-1].tasks[0].attempts) and wall < stages[-1].opened_at + KILL_DELAY_S_MAX


def stored_outputs(stage: StageState) -> list[Input]:
    """Return the blobs that a complete stage has written, as inputs in result order.

    The inputs name no producer. A task that cannot reach them therefore waits, instead of causing
    them to be recomputed.
    """
    return [
        Input((output.url,), output.label, output.size)
        for number in stage.numbers
        for output in stage.tasks[number].outputs
    ]
