"""Ends a job whose finished tasks have more bad records than it allows. Pure."""

from __future__ import annotations

from peerdisco.coordination.state.state import JobState
from peerdisco.messages import ErrorKind, TaskError
from peerdisco.spec.bad_records import COUNTER, over_count, over_share


def check_bad_records(state: JobState) -> None:
    """Judge a count over all stages so far, and a share in each stage that is complete."""
    if state.spec is None or not (limit := state.spec.options.max_bad_records):
        return
    if state.fatal_error or state.is_sampling or any(one.has_findings for one in state.stages):
        return
    total = 0
    for number, stage in enumerate(state.stages):
        if COUNTER not in stage.counter_names:
            continue
        totals = state.totals(number)
        bad = totals.counts.get(stage.counter_names.index(COUNTER), 0)
        total += bad
        problem = over_count(limit, total)
        if stage.complete and not problem:
            problem = over_share(limit, state.stage_name(number), bad, totals.records_in)
        if problem:
            message = f"{problem}; `peerdisco job bad-records {state.spec.name}` lists them"
            state.fatal_error = TaskError(ErrorKind.USER, message)
            return
