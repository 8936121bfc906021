"""Collects the contributions of a job's tasks, and derives the decisions that depend on them.

A contribution is a named side result whose size the coordinator adds up, for example to decide
which inputs a later stage scans. See `peerdisco/spec/contributions.py`.

Decisions are not stored, but derived from the current side results. When those change, all later
stages are revised (`revision.py`), which gives them the scan tasks for the new decisions. This
module is pure.
"""

from __future__ import annotations

from functools import partial

from peerdisco.node.coordination.state.grouping import InputGroup
from peerdisco.node.coordination.state.state import JobState
from peerdisco.spec.contributions import Contributed, Gathered, gathered, told
from peerdisco.spec.file_groups import group_files
from peerdisco.spec.stage_inputs import decided, scanned_by


def contributions_before(state: JobState, stage: int) -> dict[str, Gathered]:
    """Return the contributions of all stages before `stage`, by name."""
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
    """Return the information about contributions to include in a stage's next assignment."""
    if not state.with_side_results:
        return ()
    return told(contributions_before(state, stage), state.totals(stage).contributed)


def scan_groups(state: JobState, stage: int) -> list[InputGroup]:
    """Return the input groups of a stage's scan tasks. The previous stage must be complete."""
    before = partial(contributions_before, state)
    numbers = scanned_by(state.steps, stage, state.inputs or (), before)
    ranges = group_files(numbers, state.inputs or (), state.file_groups)
    return [InputGroup(0, "", (), scanned=part.start, scanned_count=len(part)) for part in ranges]


def decisions_of(state: JobState, stage: int) -> tuple[str, ...]:
    """Return descriptions of an open stage's decisions, or nothing if they are not made yet."""
    is_followed = any(not one.is_outdated for one in state.stages[stage + 1 : stage + 2])
    if not (is_followed or state.stages[stage].is_done):
        return ()
    return decided(state.steps, stage, partial(contributions_before, state))
