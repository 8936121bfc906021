"""Collects the values that tasks pass to later stages, and derives decisions from them.

A contribution is a named side result whose size the coordinator adds up, for example to decide
which inputs a later stage scans. See `peerdisco/spec/shuffle/contributions.py`.

Decisions are not stored, but derived from the current side results. When those change, all later
stages are revised (`revision.py`), which gives them the scan tasks for the new decisions. This
module is pure.
"""

from functools import partial

from peerdisco.node.coordination.state.grouping import InputGroup
from peerdisco.node.coordination.state.state import JobState
from peerdisco.spec.inputs.file_groups import group_files
from peerdisco.spec.inputs.stage_inputs import decided, scanned_by
from peerdisco.spec.shuffle.contributions import (
    Contributed,
    Gathered,
    group_contributions,
    summarize_contributions,
)
from peerdisco.spec.wire_versions import Feature, supports


def collect_contributions(state: JobState, stage: int) -> dict[str, Gathered]:
    """Return the contributions (named values for later stages) of all stages before `stage`.

    The result is keyed by name.
    """
    if not state.with_side_results:
        return {}
    if stage not in state.cached.contributions:
        tasks = (
            earlier.tasks[number] for earlier in state.stages[:stage] for number in earlier.numbers
        )
        side_results = [task.side_results for task in tasks if task.side_results]
        state.cached.contributions[stage] = group_contributions(
            (
                (name, size, stored.url)
                for stored in side_results
                for name, size in stored.contributed
            ),
            {(name, stored.url): marks for stored in side_results for name, marks in stored.marks},
        )
    return state.cached.contributions[stage]


def describe_contributions(state: JobState, stage: int) -> tuple[Contributed, ...]:
    """Summarize the named values that earlier stages have passed to `stage`.

    The summary is included in the stage's next task assignment.
    """
    if not state.with_side_results:
        return ()
    return summarize_contributions(
        collect_contributions(state, stage), state.totals(stage).contributed
    )


def list_scan_groups(state: JobState, stage: int) -> list[InputGroup]:
    """Return the input groups for those tasks of a stage that read the job's inputs directly.

    The previous stage must be complete.
    """
    inputs = state.inputs or ()
    # `max_failed_inputs` is a fraction of the tasks, so their number must not depend on the data.
    counts_inputs = state.spec is None or state.spec.options.max_failed_inputs
    may_prune = supports(state.wire, Feature.PRUNED_SCANS) and not counts_inputs
    before = partial(collect_contributions, state)
    numbers = scanned_by(state.stage_specs, stage, inputs, before, may_prune=may_prune)
    return [
        InputGroup(label=0, node="", sources=(), scanned=files.start, scanned_count=len(files))
        for files in group_files(numbers, inputs, state.file_groups)
    ]


def describe_decisions(state: JobState, stage: int) -> tuple[str, ...]:
    """Describe the planning decisions that were made from a stage's output sizes.

    The stage must have begun. The result is empty if the decisions are not made yet.
    """
    has_current_successor = (
        stage + 1 < len(state.stages) and not state.stages[stage + 1].is_outdated
    )
    if not (has_current_successor or state.stages[stage].is_done):
        return ()
    return decided(state.stage_specs, stage, partial(collect_contributions, state))
