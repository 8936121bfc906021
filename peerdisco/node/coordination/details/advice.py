"""Chooses the advice that would shrink the longest task of a query's stage.

The advice follows the slowest step of that task. If the step has no remedy of its own, the advice
concerns the source or the shuffle that has determined the task's rows. This module is pure.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from peerdisco.node.coordination.state.state import JobState
from peerdisco.spec.inputs.stage_inputs import HAND_OVER
from peerdisco.spec.messages.stage_messages import Grouping, PlanStep, Remedy
from peerdisco.spec.reports.counters import (
    BROADCAST,
    TIME,
    name_counters,
    step_counts,
    unpack_counters,
)

TEXTS: dict[str, str] = {
    Remedy.PARALLEL: "pass `parallel=True` to the step '{step}', unless its function keeps state",
    Remedy.REPARTITION: "call `repartition(n)` before the step '{step}'",
    Remedy.REPARTITION_SOURCE: "call `repartition(n)` on the dataset that the query starts from",
    Remedy.LARGER_REPARTITION: "pass a larger number to `repartition`",
    Remedy.SPLIT_SIZE: "pass a smaller `split_size`, or put the input in more files or row groups",
    Remedy.MORE_FILES: "split its input into more files",
    Remedy.PARTITIONS: "pass a larger number as `partitions` to the action",
    Remedy.FEWER_ROWS: (
        "the step '{step}' needs all rows in one task, so filter them first, or group them by a key"
    ),
}
SEVERAL_STAGES = "pass `single_task=False`, because one task has run several stages"
ONE_STATEMENT = (
    "pass `single_task=False`, because one node has run the whole query as one statement"
)
_OF_FUNCTIONS = (Remedy.PARALLEL, Remedy.REPARTITION)


def advise(state: JobState, stage: int, number: int) -> str:
    """Return advice for a stage whose longest task is `number`, or "" if none is known to help."""
    if state.stage_specs[stage].statement is not None:
        return ONE_STATEMENT
    plan = state.stage_specs[0].plan
    task = state.task((stage, number))
    is_scan = state.reads_job_inputs((stage, number))
    inputs = state.inputs
    source = inputs[task.input_numbers[0]].name if is_scan and inputs and task.input_numbers else ""
    names = state.stages[stage].counter_names
    counts = step_counts(name_counters(names, unpack_counters(task.counters)))
    step = _find_slowest(plan, counts, state.stage_name(stage))
    if step is not None:
        step = _find_cause(plan, step, counts, is_scan=is_scan)
    if step is None or (step.remedy == Remedy.REPARTITION_SOURCE and plan[-1].sql):
        text = ""
    else:
        text = TEXTS.get(step.remedy, "").format(step=step.text)
    is_combined = state.grouping(0) is Grouping.GROUP_ALL or source.startswith(HAND_OVER)
    if not is_combined or (step is not None and step.remedy in (*_OF_FUNCTIONS, Remedy.FEWER_ROWS)):
        return text
    return f"{SEVERAL_STAGES}; if the tasks are still few, {text}" if text else SEVERAL_STAGES


def _find_slowest(
    plan: Sequence[PlanStep], counts: Mapping[str, int], stage: str
) -> PlanStep | None:
    def measure(step: PlanStep) -> int:
        return sum(counts.get(f"{operator} {TIME}", 0) for operator in step.operators)

    if any(map(measure, plan)):
        return max(plan, key=measure)
    # A running task has reported no times, so its stage must have only one likely step.
    steps = [step for step in plan if step.stage == stage and step.remedy]
    likely = [step for step in steps if step.remedy in (*_OF_FUNCTIONS, Remedy.NONE)] or steps
    return likely[0] if len(likely) == 1 else None


def _find_cause(
    plan: Sequence[PlanStep], slowest: PlanStep, counts: Mapping[str, int], *, is_scan: bool
) -> PlanStep | None:
    """Follow the main input of the slowest step, up to a step whose remedy applies."""
    step = slowest
    for _ in plan:
        has_broadcast = any(f"{operator} {BROADCAST}" in counts for operator in step.operators)
        is_unshuffled_join = len(step.inputs) > 1 and (is_scan or has_broadcast)
        is_other_function = step.remedy in _OF_FUNCTIONS and step is not slowest
        if step.remedy and not (is_unshuffled_join or is_other_function):
            return step
        if not step.inputs or not 0 <= step.inputs[0] < len(plan):
            break
        step = plan[step.inputs[0]]
    return None
