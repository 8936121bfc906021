"""The stage that commits a job's output, as its coordinator sees it. Pure.

The outputs of the stage before it are blobs, and it opens when nothing else runs. So they never
change, and all its attempts commit the same parts. See `peerdisco/spec/written_output.py`.
"""

from __future__ import annotations

from collections.abc import Sequence

from peerdisco.coordination.state.tasks import StageState
from peerdisco.messages import Input, JobSpec
from peerdisco.spec.written_output import is_commit, is_tag

KILL_DELAY_S_MAX = 60.0
"""How long a kill waits for a commit that has begun: half of the parts may be in the folder."""


def stored_outputs(stage: StageState) -> list[Input]:
    """The outputs of a complete stage that are blobs, in the order of results.

    They name no producer, so a reader that cannot reach them waits instead of having them remade.
    """
    return [
        Input((output.url,), output.label, output.size)
        for number in stage.numbers
        for output in stage.tasks[number].outputs
    ]


def is_committing(spec: JobSpec | None, stages: Sequence[StageState]) -> bool:
    """Whether the commit has opened, so that no earlier task may run again."""
    return spec is not None and is_commit(spec, len(stages) - 1)


def delays_kill(spec: JobSpec | None, stages: Sequence[StageState], wall: float) -> bool:
    """Whether a kill must wait, since the commit may be moving parts into a folder."""
    if spec is None or not is_committing(spec, stages) or is_tag(spec.output):
        return False
    return bool(stages[-1].tasks[0].attempts) and wall < stages[-1].opened_at + KILL_DELAY_S_MAX
