"""Injects a schedule's faults into a simulated cluster, and later repairs the cluster.

A fault fires at its scheduled time, or a little later if its selector matches no node yet. It is
reverted after `for_s` seconds. Machines that went down return after `back_s` seconds, and a daemon
that exits is restarted, as if by a supervisor. `recover` repairs the core, and leaves every other
machine permanently broken. Each step is recorded with the names of its victims.
"""

import collections
import functools
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass

from peerdisco_sim.network.network import Conditions
from peerdisco_sim.run.arena import Arena
from peerdisco_sim.run.faults import FAULTS, NothingToDo, Undo, select_running
from peerdisco_sim.run.schedule import BadSchedule, Fault, Value, check_params
from peerdisco_sim.run.stored import blobs_in_files, is_last_copy
from peerdisco_sim.run.targets import TargetResolver, Terms, check_target
from peerdisco_sim.streams import Stream
from peerdisco_sim.world.disk import DiskFaults
from peerdisco_sim.world.machine import disk_of
from peerdisco_sim.world.processes import SimProcesses, WorkerFaults

POLL_S_MIN, POLL_S_MAX, POLL_GROWTH = 0.02, 0.1, 1.05
"""The interval at which a selector is polled. It grows, because there may never be a target."""

WAIT_S = 6.0
"""How long a selector waits for a victim; a fault's `wait_s` overrides this."""

SUPERVISOR_S = 1.0
JOINS_MAX = 3
_COMMON: Mapping[str, Value] = {"wait_s": WAIT_S, "after_s": 0.0}


@dataclass(slots=True)
class ActiveFault:
    """A fault that has fired and was not undone yet."""

    fault: Fault
    names: list[str]
    undo: Undo


class Injector:
    """Injects the scheduled faults into the cluster of one simulated run.

    Attributes:
        fired: The number of injected faults, by kind.
        missed: The number of faults that had no target, had no effect, or were due too late.
        normal_conditions: The conditions of the network between faults.
        gone: Machines that were lost permanently.
        draws: The random stream of the fault that is being injected.
        healings: How often the whole network was healed, which makes undoing older cuts needless.
    """

    def __init__(self, arena: Arena, normal_conditions: Conditions) -> None:
        self.arena = arena
        self.world = arena.world
        self.cluster = arena.cluster
        self.fired: collections.Counter[str] = collections.Counter()
        self.missed: collections.Counter[str] = collections.Counter()
        self.normal_conditions = normal_conditions
        self.disks_lost: list[str] = []
        self.gone: list[str] = []
        self.healings = 0
        self.nodes_max = arena.schedule.nodes + JOINS_MAX
        self.draws = self.world.stream("faults")
        self._is_over = False
        self._active: list[ActiveFault] = []
        self._held: dict[str, int] = {}
        self._holds = 0
        arena.on_ended(self._on_daemon_exit)

    # -- the schedule ------------------------------------------------------------------------

    def begin(self, faults: Sequence[Fault]) -> None:
        """Schedule all faults, with times relative to now."""
        equals: collections.Counter[tuple[object, ...]] = collections.Counter()
        for fault in faults:
            check_fault(fault)
            # Each fault has its own random stream, so that removing one from a schedule affects
            # only its duplicates. The time is made a float, since a file may say 3 for 3.0.
            name = (fault.kind, float(fault.at), fault.target)
            self.missed[fault.kind] += 1
            draws = self.world.stream("faults", *name, equals[name])
            equals[name] += 1
            self.world.after(fault.at, functools.partial(self._on_due, fault, draws))

    def _on_due(self, fault: Fault, draws: Stream) -> None:
        targets = TargetResolver(self.arena, draws)
        deadline = self.world.now + float(fault.params.get("wait_s", WAIT_S))
        self._poll_target(fault, targets, targets.terms(), deadline, POLL_S_MIN)

    def _poll_target(
        self, fault: Fault, targets: TargetResolver, armed: Terms, deadline: float, poll_s: float
    ) -> None:
        """Inject a fault if some node matches its target, or else try again until the deadline."""
        if self._is_over:
            return
        names = targets.find(fault.target, armed) if fault.target else []
        if names or not FAULTS[fault.kind].needs_target:
            after = float(fault.params.get("after_s", 0.0))
            if after:
                self.later(after, lambda: self._fire(fault, names, targets.draws))
            else:
                self._fire(fault, names, targets.draws)
        elif self.world.now < deadline:
            next_s = min(poll_s * POLL_GROWTH, POLL_S_MAX)
            self.world.after(
                poll_s, lambda: self._poll_target(fault, targets, armed, deadline, next_s)
            )

    def _fire(self, fault: Fault, names: list[str], draws: Stream) -> None:
        self.draws = draws
        kind = FAULTS[fault.kind]
        params: dict[str, Value] = {**kind.params, **fault.params}
        try:
            undo = kind.inflict(self, names, params)
        except NothingToDo:
            return
        self.fired[fault.kind] += 1
        self.missed[fault.kind] -= 1
        named = ",".join(names)
        how = " ".join(f"{key}={value}" for key, value in params.items() if key not in _COMMON)
        detail = f"{fault.kind} {named or 'network'} {how}".strip()
        data = {**params, "kind": fault.kind, "target": fault.target, "nodes": named}
        node = names[0] if len(names) == 1 else ""
        self.arena.recorder.note("fault", detail, node, **data)
        if undo is not None:
            active = ActiveFault(fault, names, undo)
            self._active.append(active)
            self.later(float(params.get("for_s", 0.0)), lambda: self._end(active))

    def _end(self, active: ActiveFault) -> None:
        if active in self._active:
            self._active.remove(active)
            active.undo()
            named = ",".join(active.names)
            self.arena.recorder.note("fault ended", f"{active.fault.kind} {named}".strip())

    def later(self, seconds: float, callback: Callable[[], None]) -> None:
        """Call `callback` after `seconds`, unless the fault phase has ended by then."""
        self.world.after(seconds, lambda: None if self._is_over else callback())

    def soon(self, callback: Callable[[], None]) -> None:
        """Call `callback` at the current virtual time, outside any node's event loop."""
        self.world.after(0.0, callback)

    # -- machines ----------------------------------------------------------------------------

    def take_down(self, names: list[str], end: Callable[[str], None], back_s: float) -> None:
        """Stop the processes of the named machines, and restart them after `back_s` seconds.

        If `back_s` is negative, they are not restarted.

        Raises NothingToDo when none of them runs.
        """
        for name in select_running(self, names):
            self.arena.recorder.note("down", "by a fault", name)
            end(name)
            self.hold(name, back_s)

    def hold(self, name: str, back_s: float) -> None:
        """Keep a machine down for `back_s` and then restart it. A negative value keeps it down."""
        self._holds = hold = self._holds + 1
        self._held[name] = hold
        if back_s >= 0:
            self.later(back_s, lambda: self._release(name, hold))

    def _release(self, name: str, hold: int) -> None:
        if self._held.get(name) != hold:
            return
        if self.cluster.node(name).is_running:  # the node was asked to stop and has not finished
            self.later(SUPERVISOR_S, lambda: self._release(name, hold))
            return
        del self._held[name]
        self.arena.boot(name)

    def _on_daemon_exit(self, name: str) -> None:
        """Restart a daemon that exited by itself, as a supervisor would, unless it is held down."""

        def start() -> None:
            if name not in self._held and not self.cluster.node(name).is_running:
                self.arena.boot(name)

        self.world.after(SUPERVISOR_S, start)

    def lose(self, name: str, *, permanently: bool) -> None:
        """Destroy a machine and its disk. Unless `permanently`, it is replaced during recovery."""
        self.disks_lost.append(name)
        if permanently:
            self.gone.append(name)
        node = self.cluster.node(name)
        node.cut_power()
        node.devices.clear()
        self.hold(name, -1.0)
        detail = "machine lost permanently" if permanently else "machine lost, to be replaced"
        self.arena.recorder.note("fault", detail, name, kind="disk_loss", nodes=name)

    def add_node(self) -> None:
        self.arena.add_node(f"n{len(self.cluster.names) + 1}")

    def give_up(self, name: str, blob: str) -> None:
        """Record that the schedule destroys the last copy of a blob, which excuses its loss."""
        self.arena.recorder.note("given up", f"the last copy of {blob[:15]}", name, blob=blob)

    # -- recovery ----------------------------------------------------------------------------

    def choose_core(self) -> tuple[str, ...]:
        """Choose the machines that are repaired for the recovery phase.

        One machine is left out, preferably one that is already broken.

        All machines are repaired after lost files or disks, and in a small cluster, because three
        copies cannot tolerate a further loss. A machine with the only good copy of a blob is always
        repaired.
        """
        names = [name for name in self.cluster.names if name not in self.gone]
        draws = self.world.stream("core")
        if len(self.arena.permanent) < 3 or self.disks_lost or self.fired["file_loss"]:
            return tuple(names)
        broken = [name for name in names if not self.cluster.node(name).is_running]
        broken += [active.names[0] for active in self._active if len(active.names) == 1]
        if self.fired["bit_rot"]:
            spared = [name for name in names if self._has_a_last_copy(name)]
            broken = [name for name in broken if name not in spared]
            names = [name for name in names if name not in spared]
        if not names:
            return tuple(self.cluster.names)
        victim = draws.choice(broken or names)
        return tuple(name for name in self.cluster.names if name != victim)

    def _has_a_last_copy(self, name: str) -> bool:
        blobs = blobs_in_files(self.cluster, name)
        return any(is_last_copy(self.arena, name, blob) for blob in blobs)

    def recover(self, core: Sequence[str]) -> None:
        """Repair the machines in `core`, and leave all other machines permanently broken."""
        self._is_over = True
        self.healings += 1
        self.world.network.heal()
        self.world.network.conditions = self.normal_conditions
        active, self._active = self._active, []
        for name in self.cluster.names:
            if name in core:
                self._heal(name)
            else:
                self._break(name, [fault for fault in active if name in fault.names])

    def _heal(self, name: str) -> None:
        node = self.cluster.node(name)
        disk = disk_of(node)
        disk.faults = DiskFaults()
        disk.before_step = None
        disk.files.foreign_bytes = 0
        processes = node.devices.get("processes")
        if isinstance(processes, SimProcesses):
            processes.faults = WorkerFaults()
        if node.loop is not None:
            node.slow_down(0.0)
            self.world.resume(node.loop)
        self._held.pop(name, None)
        if not node.is_running:
            self.arena.boot(name)

    def _break(self, name: str, active: list[ActiveFault]) -> None:
        """Make a machine's current fault permanent, or give it a new permanent one."""
        draws = self.world.stream("core", name)
        node = self.cluster.node(name)
        kept = [ongoing.fault for ongoing in active if FAULTS[ongoing.fault.kind].keeps]
        if not node.is_running:
            detail = "stays down"
            self.hold(name, -1.0)
        elif kept:
            detail = f"{kept[-1].kind} stays"
            self.draws = draws
            kind = FAULTS[kept[-1].kind]
            node.slow_down(0.0)  # An earlier slowdown must not last at its full strength.
            kind.inflict(self, [name], {**kind.params, **kept[-1].params, **kind.lasting})
        else:
            word = draws.choice(("kill", "power_cut", "partition", "one_way"))
            detail = f"{word} permanently"
            params = {**FAULTS[word].params, "back_s": -1.0, "clients": True}
            FAULTS[word].inflict(self, [name], params)
        self.arena.recorder.note("fault", detail, name, kind="permanent", nodes=name)


def check_fault(fault: Fault) -> None:
    """Raise BadSchedule for an invalid kind, parameter, target or time."""
    kind = FAULTS.get(fault.kind)
    if kind is None:
        raise BadSchedule(f"unknown kind of fault {fault.kind!r}; choose from {', '.join(FAULTS)}")
    check_params(fault.kind, fault.params, {**kind.params, **_COMMON})
    for name, choices in kind.choices.items():
        if fault.params.get(name, choices[0]) not in choices:
            raise BadSchedule(f"{name} of {fault.kind} must be one of {', '.join(choices)}")
    if kind.needs_target and not fault.target:
        raise BadSchedule(f"{fault.kind} needs a target")
    if fault.target:
        check_target(fault.target)
    if fault.at < 0:
        raise BadSchedule(f"a fault at {fault.at} s is before the beginning of the fault phase")
