"""What a stage groups into its tasks when it opens. Pure; part of `transitions.py`."""

from __future__ import annotations

from peerdisco.coordination.state.grouping import TaskOutput
from peerdisco.coordination.state.state import JobState
from peerdisco.spec.sampling import sampled
from peerdisco.spec.stage_inputs import read_later


def next_parts(state: JobState) -> list[TaskOutput]:
    """The parts that the next stage groups: outputs of the last stage, or the job's inputs."""
    if not state.stages:
        inputs = state.inputs or ()
        if state.is_sampling:
            return [TaskOutput(number, 0) for number in sampled(range(len(inputs)))]
        nodes = state.input_nodes or [""] * len(inputs)  # listed only for groupings by node
        placed = enumerate(zip(inputs, nodes, strict=True))
        later = read_later(state.steps)
        return [
            TaskOutput(number, item.label, node)
            for number, (item, node) in placed
            if item.urls and item.name not in later
        ]
    return [
        TaskOutput(producer, label, task.holder)
        for producer in state.stages[-1].numbers
        for task in (state.stages[-1].tasks[producer],)
        for label in task.labels
    ]
