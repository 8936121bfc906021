"""Whether a job lacks more inputs than it allows. Pure; part of `transitions.py`."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from peerdisco.coordination.state.giving_up import lacks_too_many
from peerdisco.coordination.state.state import JobState


def check_failed_inputs(state: JobState) -> None:
    """End the job if it lacks too many inputs, once their number is known."""
    if state.input_error is None or state.spec is None or state.lacks_inputs:
        return
    allowed = state.spec.options.max_failed_inputs or 0.0
    for failed, inputs in [(state.failed_inputs, len(state.inputs or ())), *_pools(state)]:
        error = lacks_too_many(failed, inputs, allowed, state.input_error)
        state.fatal_error = state.fatal_error or error


def _pools(state: JobState) -> Iterator[tuple[int, int]]:
    """For each pool of inputs in a stage that lacks any, how many have failed, and of how many."""
    assert state.spec is not None
    assert state.inputs is not None
    for stage, step in zip(state.stages, state.spec.stages, strict=False):
        pools = {one.name: one.pool for one in step.inputs if one.pool}
        if not pools or not any(task.is_skipped for task in stage.tasks):
            continue
        failed, inputs = Counter[str](), Counter[str]()
        for task in stage.tasks:
            is_reader = (task.is_scan or stage is state.stages[0]) and not task.is_void
            for number in task.input_numbers if is_reader else ():
                if pool := pools.get(state.inputs[number].name):
                    inputs[pool] += 1
                    failed[pool] += task.is_skipped
        yield from ((failed[pool], count) for pool, count in inputs.items())
