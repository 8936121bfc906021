"""Faults that disturb membership: some rules hold only while there are none."""

from __future__ import annotations

from peerdisco_sim.network.network import Conditions
from peerdisco_sim.run.arena import Arena, Phase
from peerdisco_sim.world.recorder import TimedEvent

HARMLESS = (
    "bit_rot",
    "clock_jump",
    "disk_slow",
    "join",
    "worker_crash",
    "worker_hang",
    "worker_kill",
    "worker_leak",
    "worker_lie",
    "worker_slow",
)
"""Kinds of faults that must not make any node look dead."""

STILL_S_MAX = 0.5
"""Half of the shortest suspicion that the knobs allow: a node that pauses for no longer can refute
it in time. A second pause before membership has settled counts like any other fault."""

SETTLE_S = 10.0
"""For so long after a fault, an old suspicion may still end in a false death."""

LOSS_MAX = 0.05
LATENCY_S_MAX = 0.03


class Disturbances:
    """Counts the faults.

    Attributes:
        count: Faults so far, without the harmless ones.
    """

    def __init__(self, arena: Arena) -> None:
        self._arena = arena
        self.count = 0
        self._quiet_from = 0.0
        self._still_until = -SETTLE_S
        arena.recorder.subscribe(self._happened)

    @property
    def none_lately(self) -> bool:
        """Whether there was no fault for a while, and the network is good enough."""
        return self._arena.world.now >= self._quiet_from and not self.lasting

    @property
    def lasting(self) -> bool:
        """Whether the network is bad at the moment, or a node has no CPU."""
        world = self._arena.world
        network = world.network
        if network._cuts or network._links or is_bad(network.conditions):
            return True
        if any(until > world.now for until in network._clogged_until.values()):
            return True
        loops = [self._arena.cluster.node(name).loop for name in self._arena.cluster.names]
        awake = max(world.now, self._still_until)
        return any(
            loop is not None and (loop.cost_s > 0 or loop.busy_until > awake) for loop in loops
        )

    def _happened(self, event: TimedEvent) -> None:
        now, for_s = self._arena.world.now, float(event.data.get("for_s", 0.0))
        kind = str(event.data.get("kind", event.detail.partition(" ")[0]))
        is_short = kind == "pause" and for_s <= STILL_S_MAX
        if event.kind == "fault" and is_short and now >= self._still_until + SETTLE_S:
            self._still_until = now + for_s
        elif event.kind == "fault" and kind not in HARMLESS:
            self.count += 1
            self._quiet_from = max(self._quiet_from, now + for_s + SETTLE_S)
        elif _unsettles(event, kind):
            self._quiet_from = max(self._quiet_from, now + SETTLE_S)


def _unsettles(event: TimedEvent, kind: str) -> bool:
    """Whether something stops or starts that other nodes have to learn of."""
    if event.kind == "fault ended":
        return kind not in (*HARMLESS, "pause")
    again = (("boot", "again"), ("phase", Phase.RECOVERY.value))
    return event.kind == "down" or (event.kind, event.detail) in again


def is_bad(conditions: Conditions) -> bool:
    """Whether packets get lost or late so often that a living node may look dead."""
    return conditions.loss > LOSS_MAX or conditions.latency_s_max > LATENCY_S_MAX
