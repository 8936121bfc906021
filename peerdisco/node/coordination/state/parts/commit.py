"""`Commit`: the last stage of a job with an `output`, which publishes the written parts. Pure.

The outputs of the stage before it are blobs, and it opens when nothing else runs. So they never
change, and all its attempts commit the same parts. See `peerdisco/spec/written_output.py`.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from peerdisco.messages import Input, JobSpec
from peerdisco.node.coordination.state.tasks import JobTask, StageState
from peerdisco.spec.written_output import commit_inputs, is_tag

KILL_DELAY_S_MAX = 60.0
"""How long a kill waits for a commit that has begun: half of the parts may be in the folder."""


@dataclass(frozen=True, slots=True)
class Commit:
    """Which stage commits, if any. Its progress is that of this stage's one task."""

    stage: int | None = None
    moves_files: bool = False

    @classmethod
    def of(cls, spec: JobSpec) -> Commit:
        return cls(len(spec.stages) - 1, not is_tag(spec.output)) if spec.output else cls()

    def follows(self, stage: int) -> bool:
        """Whether the tasks of a stage write the parts."""
        return self.stage == stage + 1

    def has_begun(self, stages: Sequence[StageState]) -> bool:
        """Whether its stage has opened, so that no earlier task may run again."""
        return self.stage == len(stages) - 1

    def tasks(self) -> list[JobTask]:
        """The tasks of its stage: it runs even without any part."""
        return [JobTask(0, "", ())]

    def inputs(self, stages: Sequence[StageState]) -> tuple[Input, ...]:
        assert self.stage is not None
        return tuple(commit_inputs(stored_outputs(stages[self.stage - 1])))

    def delays_kill(self, stages: Sequence[StageState], wall: float) -> bool:
        """Whether a kill must wait, since the commit may be moving parts into a folder."""
        if not (self.moves_files and self.has_begun(stages)):
            return False
        return bool(stages[-1].tasks[0].attempts) and wall < stages[-1].opened_at + KILL_DELAY_S_MAX


def stored_outputs(stage: StageState) -> list[Input]:
    """The outputs of a complete stage that are blobs, in the order of results.

    They name no producer, so a reader that cannot reach them waits instead of having them remade.
    """
    return [
        Input((output.url,), output.label, output.size)
        for number in stage.numbers
        for output in stage.tasks[number].outputs
    ]
