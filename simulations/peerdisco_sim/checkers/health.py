"""Checks that `status` names a node whose disk or TCP is broken, and no other node.

See rule V5 in `simulations/RULES.md`.

While several things are broken, a failed connection may be blamed on either end. The rule therefore
applies only while the faults are confined to one machine, or while there are none.
"""

import math
from dataclasses import dataclass, replace

from peerdisco.node.assembly import Node
from peerdisco.node.recovery.probes import STOPPED
from peerdisco.node.status.faults import find_faults
from peerdisco_sim.checkers.membership import HARMLESS
from peerdisco_sim.run.arena import Checker, Phase
from peerdisco_sim.run.faults import NODE_FAULTS
from peerdisco_sim.world.recorder import TimedEvent

NOTICE_S = 20.0
"""The time within which every node must report a fault, and must stop reporting a mended fault."""
LOOK_S = 1.0
NO_FAULTS = (*HARMLESS, "disk_full", "disk_low")


@dataclass(frozen=True, slots=True)
class _Outage:
    """A period in which one machine has one of the `NODE_FAULTS`."""

    machine: str
    start: float
    end: float


class HealthChecker(Checker):
    """Compares the faulty nodes that each node reports with the injected faults. See rule V5."""

    def begin(self) -> None:
        self._outage = _Outage("", -math.inf, -math.inf)
        self._disturbed_until = -math.inf
        """When the last other fault ends, or has ended."""
        self._faults_end = math.inf
        self._arena.recorder.subscribe(self._on_event)
        self._arena.world.after(LOOK_S, self._look)

    def _on_event(self, event: TimedEvent) -> None:
        if self._arena.phase is Phase.BOOT:
            return
        if (event.kind, event.detail) == ("phase", Phase.FAULTS.value):
            self._faults_end = event.at + self._arena.schedule.duration_s
        is_earlier_outage_felt = event.at < self._outage.end + NOTICE_S
        # A node with a read-only disk stops at its first write, and keeps failing to start.
        is_faulty_machine = is_earlier_outage_felt and event.node == self._outage.machine
        if event.kind == "fault" and event.data["kind"] not in NO_FAULTS:
            kind = event.data["kind"]
            duration_s = math.inf if kind == "permanent" else float(event.data.get("for_s", 0.0))
            if kind in NODE_FAULTS and event.node and not is_earlier_outage_felt:
                end = min(event.at + duration_s, self._faults_end)
                self._outage = _Outage(event.node, event.at, end)
            else:
                self._disturbed_until = max(self._disturbed_until, event.at + duration_s)
                if is_faulty_machine:  # The machine may be down now, or have a new disk.
                    self._outage = replace(self._outage, start=math.inf)
        elif event.kind in ("stop", "down", "boot") and not is_faulty_machine:
            self._disturbed_until = max(self._disturbed_until, event.at)

    def _look(self) -> None:
        arena = self._arena
        now = arena.world.now
        arena.world.after(LOOK_S, self._look)
        if arena.phase is Phase.BOOT or now < self._disturbed_until + NOTICE_S:
            return
        outage = self._outage
        suspect = outage.machine if now < outage.end + NOTICE_S else ""
        if any(arena.node(name) is None for name in arena.permanent if name != suspect):
            return
        for name, node in arena.nodes(arena.up).items():
            faults = {
                arena.name_of(node_id): cause
                for node_id, cause in find_faults(node.membership.members()).items()
            }
            self._check_innocent(name, faults, suspect)
            if outage.start + NOTICE_S < now < outage.end and self._is_probed(suspect):
                self._check_reported(name, node, faults, suspect)

    def _is_probed(self, machine: str) -> bool:
        """Return True if enough nodes probe each other to single out this machine."""
        permanent = self._arena.permanent
        return machine in permanent and len(permanent) >= 3

    def _check_innocent(self, name: str, faults: dict[str, str], suspect: str) -> None:
        for machine, cause in faults.items():
            # A node that has stopped because of its disk keeps that cause until it is back.
            if machine != suspect and cause != STOPPED:
                self._arena.fail("V5 healthy node called faulty", f"{machine}: {cause}", name)

    def _check_reported(self, name: str, node: Node, faults: dict[str, str], suspect: str) -> None:
        self.marks["node.faulty"] += 1
        if suspect not in faults:
            detail = f"no fault of {suspect} is known after {NOTICE_S:.0f} s"
            self._arena.fail("V5 faulty node counts", detail, name)
        elif name != suspect and (stuck := node.api.cluster.status().stuck):
            detail = f"only {suspect} is faulty, but {stuck[0]} is said to lack a majority"
            self._arena.fail("V5 majority denied", detail, name)
