"""Whether a node ever runs more than it has (J10), or a task that needs other labels (J11).

It uses none of the product's accounting: whenever a worker process takes a task, it adds up what
the node's processes are working on, and compares that with the machine in the schedule. Devices
are those that the processes were told to use.
"""

from __future__ import annotations

import functools
from collections import Counter
from collections.abc import Iterator, Sequence

from peerdisco.messages import GPU
from peerdisco.node.node import Node
from peerdisco.worker.messages import Completed, RunTask, decode_request, decode_response
from peerdisco_sim.run.arena import Arena
from peerdisco_sim.run.schedule import Place
from peerdisco_sim.world.processes import SimProcess, SimProcesses


class ResourceChecker:
    """Checks J10 and J11."""

    name = "resources"

    def begin(self, arena: Arena) -> None:
        self._arena = arena
        arena.observe(self._observe)

    def at_rest(self) -> None:
        """Nothing to check: no task runs."""

    def _observe(self, name: str, _node: Node) -> None:
        processes = self._arena.cluster.node(name).devices["processes"]
        assert isinstance(processes, SimProcesses)
        processes.on_task = functools.partial(self._began, name, processes)

    def _began(self, name: str, processes: SimProcesses, frame: bytes) -> None:
        place, new = self._arena.place(name), decode_request(frame)
        slots = int(self._arena.schedule.knobs.get("execution.slots", place.slots))
        tasks = [new, *filter(None, map(_task_of, processes.running.values()))]
        for excess in _excesses(tasks, place, slots):
            self._arena.fail("J10 more than the node has", f"{excess}: {_named(tasks)}", name)
        has = (*place.labels, *(label.split("=")[0] for label in place.labels))
        for label in new.assignment.resources.labels:
            if label not in has:
                self._arena.fail("J11 label missing", f"{label}: {_named([new])}", name)


def _task_of(process: SimProcess) -> RunTask | None:
    """The task that a process has begun and not completed, unless it offers its slot."""
    if not process.request or process.is_draining:
        return None
    is_done = process.response and isinstance(decode_response(process.response), Completed)
    task = decode_request(process.request)
    is_throttled = process.was_held_back and task.assignment.batch is None
    return None if is_done or is_throttled else task


def _excesses(tasks: Sequence[RunTask], place: Place, slots: int) -> Iterator[str]:
    """Describe each way in which the tasks together exceed the machine's resources."""
    needs = [task.assignment.resources for task in tasks]
    if (cpus := sum(need.cpus or 1 for need in needs if not need.is_run)) > slots:
        yield f"{cpus} of {slots} slots"
    memory_bytes = sum(need.memory_bytes for need in needs)
    # A task that is too large may run alone.
    sharing = sum(bool(need.memory_bytes) or not need.is_run for need in needs)
    if 0 < place.memory_bytes < memory_bytes and sharing > 1:
        yield f"{memory_bytes} of {place.memory_bytes} bytes"
    load: Counter[str] = Counter()
    for task, need in zip(tasks, needs, strict=True):
        visible = dict(task.variables).get("CUDA_VISIBLE_DEVICES", "")
        devices = [device for device in visible.split(",") if device]
        if len(devices) != -(-need.gpus // GPU):
            yield f"the devices {devices} for {need.gpus} thousandths"
        for device in devices:
            load[device] += min(need.gpus, GPU)
    for device, thousandths in load.items():
        if thousandths > (GPU if int(device) < place.gpus else 0):
            yield f"{thousandths} thousandths of device {device}"


def _named(tasks: Sequence[RunTask]) -> str:
    assignments = (task.assignment for task in tasks)
    return ", ".join(f"{one.job} {one.stage_name}:{one.task}" for one in assignments)
