"""Checks that nodes run only tasks that fit their capacity and their node labels.

See rules J10 and J11 in `simulations/RULES.md`.

The checker does not use peerdisco's own accounting. Whenever a worker process starts a task, the
checker adds up the needs of all tasks that the node's processes are running, and compares the sum
with the machine's description in the schedule. GPU use is taken from the devices that each process
was told to use.
"""

import functools
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence

from peerdisco.messages import GPU
from peerdisco.node.assembly import Node
from peerdisco.worker.messages import Completed, RunTask, decode_request, decode_response
from peerdisco_sim.run.arena import Checker
from peerdisco_sim.run.schedule import Place
from peerdisco_sim.world.processes import SimProcess, SimProcesses

EXTRA_TASKS_MAX = 2
"""By how many tasks of small queries the manual allows a node to exceed its slots."""


class ResourceChecker(Checker):
    """Checks that tasks fit their node's slots, memory, GPUs and labels.

    See rules J10 and J11.
    """

    def begin(self) -> None:
        self._arena.observe(self._observe)

    def _observe(self, name: str, node: Node) -> None:
        processes = self._arena.cluster.node(name).devices["processes"]
        assert isinstance(processes, SimProcesses)
        processes.on_task = functools.partial(self._check_new_task, name, node, processes)

    def _check_new_task(self, name: str, node: Node, processes: SimProcesses, frame: bytes) -> None:
        place = self._arena.place(name)
        new = decode_request(frame)
        slots = int(self._arena.schedule.knobs.get("execution.slots", place.slots))
        tasks = [new, *filter(None, map(_task_of, processes.running.values()))]
        for excess in _describe_excesses(tasks, place, slots):
            self._arena.fail(
                "J10 more than the node has", f"{excess}: {_describe_tasks(tasks)}", name
            )
        self._check_count(name, node, tasks)
        has = (*place.labels, *(label.split("=")[0] for label in place.labels))
        for label in new.assignment.resources.labels:
            if label not in has:
                self._arena.fail("J11 label missing", f"{label}: {_describe_tasks([new])}", name)

    def _check_count(self, name: str, node: Node, tasks: Sequence[RunTask]) -> None:
        """Check that the busy slots that a node reports include its extra and granted slots."""
        reported = node.coordination.agent.ledger.taken().slots
        has_added = any(task.assignment.is_extra or task.assignment.statement for task in tasks)
        if has_added and reported < _count_slots(tasks):
            self._arena.fail(
                "J10 busy slots missing", f"{reported}: {_describe_tasks(tasks)}", name
            )


def _count_slots(tasks: Iterable[RunTask]) -> int:
    assignments = (task.assignment for task in tasks if not task.assignment.resources.is_run)
    return sum(max(1, task.resources.cpus, task.threads) for task in assignments)


def _task_of(process: SimProcess) -> RunTask | None:
    """Return the task that a process is running.

    Returns None if the process is idle, or has given up its slot, for example to wait for a rate
    limit.
    """
    if not process.request or process.is_draining:
        return None
    is_done = process.response and isinstance(decode_response(process.response), Completed)
    task = decode_request(process.request)
    is_throttled = process.was_held_back and task.assignment.batch is None
    return None if is_done or is_throttled else task


def _describe_excesses(tasks: Sequence[RunTask], place: Place, slots: int) -> Iterator[str]:
    """Describe each way in which the tasks together exceed the machine's resources."""
    needs = [task.assignment.resources for task in tasks]
    if (cpus := _count_slots(task for task in tasks if not task.assignment.is_extra)) > slots:
        yield f"{cpus} of {slots} slots"
    elif (cpus := _count_slots(tasks)) > slots + EXTRA_TASKS_MAX:
        yield f"{cpus} of {slots} slots and {EXTRA_TASKS_MAX} extra slots"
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


def _describe_tasks(tasks: Sequence[RunTask]) -> str:
    assignments = (task.assignment for task in tasks)
    return ", ".join(
        f"{assignment.job} {assignment.stage_name}:{assignment.task}" for assignment in assignments
    )
