"""Checks every node's view of the membership. Most rules are in `rules/membership.py`.

Three more rules are checked here. Without faults, no running node is declared dead (M3). A node
that crashes without other faults, or stays down in the recovery phase, is known to be dead within a
time limit (M2). In the end, all repaired nodes know which nodes are running (M1).
"""

import math
from collections.abc import Sequence

from peerdisco.node.assembly import Node
from peerdisco_gossip import MemberState
from peerdisco_gossip.broadcast import Rumour, RumourQueue
from peerdisco_gossip.config import GossipConfig
from peerdisco_gossip.members import Record
from peerdisco_gossip.merger import ClaimMerger
from peerdisco_gossip.messages import Claim, Dead
from peerdisco_sim.checkers import taps
from peerdisco_sim.network.network import Conditions
from peerdisco_sim.rules.membership import Belief, MembershipRules, RetransmitRules
from peerdisco_sim.run.arena import Arena, Checker, Phase
from peerdisco_sim.world.recorder import TimedEvent

PRESENT = (MemberState.ALIVE, MemberState.SUSPECT)

HARMLESS = (
    "bit_rot",
    "clock_jump",
    "disk_slow",
    "join",
    "mover_crash",
    "mover_hang",
    "worker_crash",
    "worker_hang",
    "worker_kill",
    "worker_leak",
    "worker_lie",
    "worker_slow",
)
"""Kinds of faults that must not make any node look dead."""

SHORT_PAUSE_S_MAX = 0.5
"""The longest pause after which a node can still refute a suspicion.

This is half of the shortest suspicion timeout.

A second pause before membership has settled counts like any other fault.
"""

SETTLE_S = 10.0
"""The time after a fault during which an old suspicion may still end in a false death."""

LOSS_MAX = 0.05
LATENCY_S_MAX = 0.03


class MembershipChecker(Checker):
    """Checks that the nodes' views of the membership are accurate and converge.

    It also checks that no view returns to an older state. See rules M1 to M7.
    """

    def begin(self) -> None:
        self._disturbances = Disturbances(self._arena)
        self.rules = MembershipRules(self._fail)
        self._configs: dict[str, GossipConfig] = {}
        self._recovery_checks = 0
        self._arena.observe(self._observe)
        self._arena.recorder.subscribe(self._on_event)

    def waiting_for(self) -> str:
        """Describe a repaired node whose view of the members is wrong.

        Returns "" if there is none. See rule M1.
        """
        for name in self._arena.core:
            wrong = self._differences(name, self._arena.core)
            if wrong:
                return f"M1: on {name} {wrong[0]}"
        return ""

    def at_rest(self) -> None:
        if wrong := self.waiting_for():
            self._arena.fail("M1 views differ", wrong)

    # -- listening ---------------------------------------------------------------------------

    def _observe(self, name: str, node: Node) -> None:
        core = node.membership._core
        merger = core.merger
        queue = core._queue
        self._configs[name] = core._config
        self.rules.born(merger.me.id, merger.me.generation)
        taps.after(merger, "_raise_incarnation", lambda *_: self._raised(merger))
        taps.after(merger, "_add", lambda added, record: self._added(merger, record, added))
        taps.around(
            merger,
            "_accept_claim",
            lambda claim, record, _: self._observe_claim(merger, claim, record),
        )
        for rumours in (queue._membership, queue._metadata):
            self._tap_rumours(rumours, name)

    def _tap_rumours(self, rumours: RumourQueue, name: str) -> None:
        retransmits = RetransmitRules(self._arena.fail, name)

        def put(rumour: Rumour) -> None:
            retransmits.put(rumour.encoded)

        def took(taken: tuple[list[bytes], int], _free_bytes: int, sends_max: int) -> None:
            retransmits.took(taken[0], sends_max)

        taps.before(rumours, "put", put)
        taps.after(rumours, "take", took)

    def _raised(self, merger: ClaimMerger) -> None:
        self.rules.raised(merger.me.id, merger.me.claim_version)

    def _added(self, merger: ClaimMerger, record: Record, added: bool) -> None:
        if added:
            self.rules.met(merger.me.id, record.id, record.claim_version)

    def _observe_claim(self, merger: ClaimMerger, claim: Claim, record: Record) -> taps.Observer:
        before = (Belief(record.state), record.claim_version)

        def finish(_: None) -> None:
            after = (Belief(record.state), record.claim_version)
            if record.id == merger.me.id:
                self.rules.raised(record.id, record.claim_version)
                return
            self.rules.believed(merger.me.id, record.id, before, after)
            if after[0] is not before[0]:
                self.marks["member.returned"] += before[0] >= Belief.DEAD > after[0]
                refuted = before[0] is Belief.SUSPECT and after[0] is Belief.ALIVE
                self.marks["member.refuted"] += refuted
                self._note(merger, record, after[0])
            if isinstance(claim, Dead) and claim.by == merger.me.id:
                self._check_declared_death(merger, record)

        return finish

    def _note(self, merger: ClaimMerger, record: Record, belief: Belief) -> None:
        subject = self._arena.name_of(record.id)
        observer = self._arena.name_of(merger.me.id)
        self._arena.recorder.note(
            "member", f"{subject} is {belief.name}", observer, subject=subject, state=belief.name
        )

    # -- M3, M2 ------------------------------------------------------------------------------

    def _check_declared_death(self, merger: ClaimMerger, record: Record) -> None:
        """Report a violation if a running node is declared dead although no fault occurred.

        See rule M3.
        """
        self.marks["member.dead"] += 1
        subject = self._arena.name_of(record.id)
        machine = self._arena.world.nodes.get(subject)
        if machine is not None and machine.is_running and self._disturbances.is_quiet:
            detail = f"{subject} was declared dead without any fault"
            self._arena.fail("M3 false death", detail, self._arena.name_of(merger.me.id))

    def _on_event(self, event: TimedEvent) -> None:
        if self._arena.phase is Phase.FAULTS and event.kind == "fault":
            self._expect_detection()
        elif self._arena.phase is Phase.RECOVERY and event.kind in ("phase", "ready"):
            self._expect_truth()

    def _expect_truth(self) -> None:
        """Schedule a check that the repaired nodes notice which nodes remain down.

        See rule M2.

        The time limit counts from the last start of a repaired node.
        """
        self._recovery_checks = number = self._recovery_checks + 1
        arena = self._arena

        def check() -> None:
            whole = self._recovery_checks == number and all(map(arena.node, arena.core))
            if whole and arena.phase is Phase.RECOVERY and arena.schedule.heal:
                self._judge_views(arena.core)

        arena.world.after(self._bound_s, check)

    def _expect_detection(self) -> None:
        """Schedule a check that all nodes detect a crash within the time limit.

        The check is skipped if further faults occur meanwhile. See rule M2.
        """
        number = self._disturbances.count
        downs = [n for n in self._arena.cluster.names if not self._arena.cluster.node(n).is_running]
        if not downs:
            return

        def check() -> None:
            if self._disturbances.count == number and not self._disturbances.lasting:
                self._judge_views(self._arena.up)

        self._arena.world.after(self._bound_s, check)

    @property
    def _bound_s(self) -> float:
        return detection_bound_s(next(iter(self._configs.values())), len(self._configs))

    def _judge_views(self, names: Sequence[str]) -> None:
        for name in names:
            for wrong in self._differences(name, ()):
                self._arena.fail("M2 crash unnoticed", wrong, name)

    def _differences(self, name: str, must_be_alive: tuple[str, ...]) -> list[str]:
        """List the differences between a node's view of the members and their actual states."""
        node = self._arena.node(name)
        cluster = self._arena.cluster
        if node is None:
            return []
        wrong = []
        for other in cluster.names:
            member = node.membership.member(self._arena.id_of(other))
            state = None if member is None else member.state
            if other in must_be_alive and other in self._arena.up and state not in PRESENT:
                wrong.append(f"{other} is running, but is {_state_name(state)} here")
            if state in PRESENT and not cluster.node(other).is_running:
                wrong.append(f"{other} is down, but {_state_name(state)} here")
        return wrong


def detection_bound_s(config: GossipConfig, nodes: int) -> float:
    """Return the maximum seconds until all nodes know of a crash, if nothing else happens.

    Each node is probed at least once in two rounds, at the longest interval that poor local health
    can cause. The longest suspicion timeout follows, and then the news has to spread.
    """
    periods = 2 * nodes + math.ceil(math.log2(max(nodes, 2))) * config.retransmit_mult + 5
    suspicion = config.suspicion_mult * max(1.0, math.log10(max(nodes, 1)))
    return config.probe_interval_s * (
        config.awareness_max * periods + suspicion * config.suspicion_max_mult
    )


def _state_name(state: MemberState | None) -> str:
    return state.name if state is not None else "unknown"


class Disturbances:
    """Counts the faults that disturb the membership protocol.

    Some rules apply only while there are no such faults.
    """

    def __init__(self, arena: Arena) -> None:
        self._arena = arena
        self.count = 0
        self._quiet_from = 0.0
        self._paused_until = -SETTLE_S
        arena.recorder.subscribe(self._on_event)

    @property
    def is_quiet(self) -> bool:
        """Whether there was no recent fault and the network is healthy."""
        return self._arena.world.now >= self._quiet_from and not self.lasting

    @property
    def lasting(self) -> bool:
        """Whether a fault is currently degrading the network, or pausing or slowing a node."""
        world = self._arena.world
        network = world.network
        if network._cuts or network._links or is_bad(network.conditions):
            return True
        if any(until > world.now for until in network._clogged_until.values()):
            return True
        loops = [self._arena.cluster.node(name).loop for name in self._arena.cluster.names]
        awake = max(world.now, self._paused_until)
        return any(
            loop is not None and (loop.cost_s > 0 or loop.busy_until > awake) for loop in loops
        )

    def _on_event(self, event: TimedEvent) -> None:
        now = self._arena.world.now
        for_s = float(event.data.get("for_s", 0.0))
        kind = str(event.data.get("kind", event.detail.partition(" ")[0]))
        is_short = kind == "pause" and for_s <= SHORT_PAUSE_S_MAX
        if event.kind == "fault" and is_short and now >= self._paused_until + SETTLE_S:
            self._paused_until = now + for_s
        elif event.kind == "fault" and kind not in HARMLESS:
            self.count += 1
            self._quiet_from = max(self._quiet_from, now + for_s + SETTLE_S)
        elif _unsettles(event, kind):
            self._quiet_from = max(self._quiet_from, now + SETTLE_S)


def _unsettles(event: TimedEvent, kind: str) -> bool:
    """Return True if an event changes a node or link in a way that other nodes must discover."""
    if event.kind == "fault ended":
        return kind not in (*HARMLESS, "pause")
    again = (("boot", "again"), ("phase", Phase.RECOVERY.value))
    return event.kind == "down" or (event.kind, event.detail) in again


def is_bad(conditions: Conditions) -> bool:
    """Return True if packet loss or latency is high enough to make a running node look dead."""
    return conditions.loss > LOSS_MAX or conditions.latency_s_max > LATENCY_S_MAX
