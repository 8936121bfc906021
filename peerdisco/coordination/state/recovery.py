"""Which finished tasks have to run again when outputs are lost. Pure; used by `state.py`."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from peerdisco.coordination.state.tasks import READING_ALL, Idle, Stage, Task, TaskKey
from peerdisco.messages import Grouping
from peerdisco.messages import Stage as Step


def reopen(
    steps: Sequence[Step],
    stages: Sequence[Stage],
    idle: Sequence[Idle],
    wanted: Sequence[TaskKey] = (),
) -> Iterator[tuple[int, list[int]]]:
    """Re-open, from the last stage to the first, each done task whose lost outputs are needed.

    Yields the numbers of stages with those of the tasks that were re-opened.

    Outputs are needed by the tasks of the next stage that are not done. A task that is re-opened
    needs its own inputs again, so the walk goes against the flow and each stage is settled before
    its producers are looked at. Of the last opened stage everything is needed, and so are the
    outputs that are `wanted` by readers outside the job.
    """
    for number in range(len(stages) - 1, -1, -1):
        stage = stages[number]
        needed: Sequence[int] = range(len(stage.tasks))
        if number < len(stages) - 1:
            grouping = steps[number + 1].grouping
            needed = needed_by(stages[number + 1].tasks, grouping, stage.tasks)
        opened = []
        for index in (*needed, *(task for of, task in wanted if of == number)):
            task = stage.tasks[index]
            if task.done and not task.available:
                stage.tasks[index] = replace(task, done=False, outputs=(), holder="")
                stage.done -= 1
                idle[number].put_back(index)
                opened.append(index)
        if opened:
            yield number, opened


def needed_by(readers: Sequence[Task], grouping: Grouping, producers: Sequence[Task]) -> list[int]:
    """Producers of which some reader that is not done reads anything, each once."""
    waiting = [task for task in readers if not task.done]
    if grouping not in READING_ALL:
        return list(dict.fromkeys(number for task in waiting for number, _ in task.sources))
    labels = dict.fromkeys(task.label for task in waiting)
    every = bool(waiting) and grouping is Grouping.GROUP_ALL
    return [
        number
        for number, producer in enumerate(producers)
        if any(every or output.label in labels for output in producer.outputs)
    ]
