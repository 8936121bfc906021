"""What a job's tasks have contributed, and what follows from it. Pure.

Decisions are not stored: they follow from the side results that count. When these change, all later
stages are revised (`revision.py`), and so get the scan tasks of the new decisions. See
`peerdisco/spec/contributions.py`.
"""

from __future__ import annotations

from functools import partial

from peerdisco.node.coordination.state.grouping import InputGroup
from peerdisco.node.coordination.state.state import JobState
from peerdisco.spec.contributions import Contributed, Gathered, gathered, told
from peerdisco.spec.file_groups import group_files
from peerdisco.spec.stage_inputs import decided, scanned_by


def contributions_before(state: JobState, stage: int) -> dict[str, Gathered]:
    """The contributions of the stages before one, by name."""
    if not state.with_side_results:
        return {}
    if stage not in state.cached.contributions:
        state.cached.contributions[stage] = gathered(
            (name, size, put.url)
            for earlier in state.stages[:stage]
            for number in earlier.numbers
            if (put := earlier.tasks[number].side_results)
            for name, size in put.contributed
        )
    return state.cached.contributions[stage]


def contributed_for(state: JobState, stage: int) -> tuple[Contributed, ...]:
    """What the next attempt of a stage is told."""
    if not state.with_side_results:
        return ()
    return told(contributions_before(state, stage), state.totals(stage).contributed)


def scan_groups(state: JobState, stage: int) -> list[InputGroup]:
    """The inputs of a stage's scan tasks, once the stage before is complete."""
    before = partial(contributions_before, state)
    numbers = scanned_by(state.steps, stage, state.inputs or (), before)
    ranges = group_files(numbers, state.inputs or (), state.file_groups)
    return [InputGroup(0, "", (), scanned=part.start, scanned_count=len(part)) for part in ranges]


def decisions_of(state: JobState, stage: int) -> tuple[str, ...]:
    """The texts of an opened stage's decisions; none until they are made."""
    is_followed = any(not one.is_outdated for one in state.stages[stage + 1 : stage + 2])
    if not (is_followed or state.stages[stage].is_done):
        return ()
    return decided(state.steps, stage, partial(contributions_before, state))
