"""Computes how long a recorded job would take if every slot had a core of its own.

The model places each stage's tasks on the slots in their recorded order. A task cannot start before
the busiest event loop has dispatched it, and a stage cannot end before its bytes have crossed the
links. Disks cost nothing, and every node is assumed to hold the files that its tasks scan.

Spark's interpreter also imports this module, so the module uses only the standard library.
"""

import heapq
import math
from dataclasses import dataclass, field
from typing import Any

from common_parts.trial import usually

NODES = usually(6, trial=2)
SLOTS_PER_NODE = usually(8, trial=2)
SLOTS = NODES * SLOTS_PER_NODE
REMOTE_FRACTION = 1 - 1 / NODES
"""The fraction of a shuffle that comes from other nodes."""


@dataclass
class Stage:
    """The recorded costs of one stage.

    Attributes:
        task_s: The CPU time of each task.
        read_bytes: The bytes that each task reads from a shuffle.
        written_bytes: The bytes that all tasks write to a shuffle.
        after: The indexes of the stages that must finish first.
    """

    task_s: list[float]
    read_bytes: list[int]
    written_bytes: int
    after: list[int]


@dataclass
class Trace:
    """The recorded costs of one workload.

    Attributes:
        client_s: The CPU time of the client, or the time in which Spark's driver runs no stage.
        real_s: The elapsed time on this machine.
        loop_s: The CPU time of each daemon's event loop.
        other_s: All remaining CPU time, which mostly starts processes and transfers files.
        other_bytes: The traffic besides shuffles, such as broadcasts, replicas and messages.
        job_wait_s: The elapsed time that empty jobs would take to start and end.
        stage_wait_s: The elapsed time of a stage in a chain of single empty tasks.
        wide_wait_s: The time from the last task of a wide stage to the first task of the next
            stage. Unlike a chain, such a boundary waits for a commit.
    """

    stages: list[Stage]
    client_s: float
    real_s: float
    loop_s: list[float] = field(default_factory=list)
    other_s: float = 0.0
    other_bytes: float = 0.0
    job_wait_s: float = 0.0
    stage_wait_s: float = 0.0
    wide_wait_s: float = 0.0

    @classmethod
    def from_json(cls, fields: dict[str, Any]) -> Trace:
        """Restore a trace from the result of `dataclasses.asdict`."""
        return cls(**fields | {"stages": [Stage(**stage) for stage in fields["stages"]]})

    @property
    def task_s(self) -> float:
        return sum(sum(stage.task_s) for stage in self.stages)

    @property
    def cpu_s(self) -> float:
        return self.client_s + self.task_s + sum(self.loop_s) + self.other_s

    @property
    def loop_s_per_task(self) -> float:
        """The CPU time of the busiest event loop, for each task of the workload."""
        return max(self.loop_s, default=0.0) / max(1, self.tasks)

    @property
    def tasks(self) -> int:
        return sum(len(stage.task_s) for stage in self.stages)

    def find_wait_s(self, stage: Stage) -> float:
        """Return the time from the end of the previous stage to the start of `stage`."""
        sides = [stage, *(self.stages[index] for index in stage.after[-1:])]
        is_wide = bool(stage.after) and any(len(side.task_s) > 1 for side in sides)
        return self.wide_wait_s if is_wide else self.stage_wait_s

    @property
    def shape(self) -> str:
        """The number of tasks and the longest task of each stage, as text."""
        return " ".join(f"{len(stage.task_s)}:{max(stage.task_s):.2f}" for stage in self.stages)


def compute_critical_path(trace: Trace) -> float:
    """Return the elapsed time if only the client and the tasks count, with long tasks first."""
    stages = [
        Stage(sorted(stage.task_s, reverse=True), stage.read_bytes, 0, stage.after)
        for stage in trace.stages
    ]
    return compute_elapsed(Trace(stages, trace.client_s, trace.real_s))


def split_elapsed(trace: Trace, gigabits: float) -> dict[str, float]:
    """Return the seconds that each cause adds to the modelled elapsed time.

    `tasks` is the time if the tasks kept all slots busy, and `idle_slots` is what narrow stages and
    uneven tasks add. `daemons` covers dispatching, starting processes and the waits between stages.
    """
    tasks_s = trace.task_s / SLOTS
    path_s = compute_critical_path(trace)
    without_links_s = compute_elapsed(trace)
    return {
        "client": trace.client_s,
        "tasks": tasks_s,
        "idle_slots": path_s - trace.client_s - tasks_s,
        "daemons": without_links_s - path_s,
        "links": compute_elapsed(trace, gigabits) - without_links_s,
    }


def compute_elapsed(trace: Trace, gigabits: float = math.inf, cores: float = math.inf) -> float:
    """Return the modelled elapsed time, given the speed of each node's link.

    With `cores`, all processes share that many cores, as they do on the benchmark's machine.
    """
    bytes_per_s = gigabits * 1e9 / 8
    tasks = max(1, trace.tasks)
    dispatch_s = trace.loop_s_per_task
    overhead_s = trace.other_s / tasks
    daemons_s = sum(trace.loop_s) / tasks
    free_at = [0.0] * SLOTS
    ends: list[float] = []
    for stage in trace.stages:
        start = max((ends[index] for index in stage.after), default=0.0) + trace.find_wait_s(stage)
        links_s = REMOTE_FRACTION * sum(stage.read_bytes) / (NODES * bytes_per_s)
        cores_s = (sum(stage.task_s) + len(stage.task_s) * (overhead_s + daemons_s)) / cores
        end = start + max(links_s, cores_s)
        for number, (cpu_s, size) in enumerate(zip(stage.task_s, stage.read_bytes, strict=True)):
            began = max(free_at[0], start + number * dispatch_s)
            finished = began + overhead_s + REMOTE_FRACTION * size / bytes_per_s + cpu_s
            heapq.heapreplace(free_at, finished)
            end = max(end, finished)
        ends.append(end)
    traffic_s = trace.other_bytes / (NODES * bytes_per_s)
    return trace.client_s + trace.job_wait_s + max(ends, default=0.0) + traffic_s
