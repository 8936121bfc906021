"""Tests the cluster's claimed fault tolerance, by destroying as many machines as it allows.

The claim is taken from `status`.

This begins at a random time in the fault phase. After that phase, all machines are repaired, and
the cluster has `WITHHELD_S_MAX` to report that it can lose as many machines as it has spare
replicas (V2). If no machine was destroyed earlier, that happens now. Checkers and workloads then
find out whether data was lost (V1), as after any lost disk. If the repaired cluster says that it
can lose a zone, one zone is cut off first (`outage.py`).
"""

from collections import Counter
from collections.abc import Sequence
from itertools import combinations, takewhile
from typing import TYPE_CHECKING

from msgspec.structs import replace

from peerdisco_common.fault_tolerance import judge
from peerdisco_common.grouping import group_pairs
from peerdisco_common.rest.messages import ClusterFacts, Verdict
from peerdisco_dht import register_replicas_wanted
from peerdisco_sim.run.claims import ClaimWatch
from peerdisco_sim.run.outage import check_outage
from peerdisco_sim.run.stored import blob_rows, corrupt_copies, has_intact, last_copies

if TYPE_CHECKING:
    from peerdisco.node.assembly import Node
    from peerdisco_sim.run.injector import Injector

LOOK_S = 0.5
AGREED_S = 5.0
"""The seconds that the nodes have to notice the loss of a machine and to agree on it."""
WITHHELD_S_MAX = 60.0
REPORT_S = 5.0
"""The seconds until a problem that one node has found appears in every node's status."""
GONE_SHARE = 0.5
"""The probability that a lost machine is not replaced."""


class Trust:
    """Destroys machines whenever the cluster's status says that it can survive their loss."""

    def __init__(self, injector: Injector) -> None:
        self.marks: Counter[str] = Counter()
        self._injector = injector
        self._arena = injector.arena
        self._world = injector.arena.world
        self._draws = self._world.stream("trust")
        self._lost_at = -AGREED_S
        self._stored_at: dict[tuple[str, str], float] = {}
        """When each copy was written, by machine and blob."""
        self._window_s = 0.0
        """How long after an upload the status may overlook a missing third copy."""
        if self._arena.schedule.trusting:
            self._arena.observe(self._observe)

    def _observe(self, name: str, node: Node) -> None:
        def stored(blob: str) -> None:
            self._stored_at[name, blob] = self._world.now

        node.storage._blob_store.on_stored(stored)
        config = node.storage._repair._context.config
        self._window_s = 2 * (config.retry_s + config.call_timeout_s) + REPORT_S

    def begin(self) -> None:
        """Poll the status from a random moment until the end of the fault phase."""
        duration_s = self._arena.schedule.duration_s
        self._injector.later(self._draws.uniform(0.0, duration_s), self._poll_status)

    def settle(self) -> None:
        """Repair all nodes, and wait until they report their full fault tolerance.

        Then test the loss of a zone if that is allowed, and of machines if none was destroyed yet.
        """
        injector = self._injector
        injector.recover([name for name in injector.cluster.names if name not in injector.gone])
        self._await_verdict()
        self._await_true_counts()
        if not self._world.failures and self._cut_off_zone():
            self._await_verdict()
        if not self._world.failures and "machine.lost" not in self.marks:
            self._lose(self._promised())

    def _await_verdict(self) -> None:
        until = self._world.now + WITHHELD_S_MAX
        while (why := self.withheld()) and not self._world.failures:
            if self._world.now >= until:
                self._arena.fail("V2 verdict withheld", f"after {WITHHELD_S_MAX:.0f} s: {why}")
            self._world.run_for(LOOK_S)

    def _await_true_counts(self) -> None:
        """Check rule V4 while all machines are repaired. Slow repairs may outlast this check."""
        watch = ClaimWatch(self._arena)
        until = self._world.now + WITHHELD_S_MAX
        while watch.describe_wrong_claim(self._arena.up) and not self._world.failures:
            if self._world.now >= until:
                return
            self._world.run_for(LOOK_S)

    def _cut_off_zone(self) -> bool:
        """Cut off a failure zone for a while, if all nodes report that this is safe.

        Returns True if the zone was cut off.
        """
        nodes = self._nodes()
        if not all(status_of(node)[1].can_lose_zone for _, node in nodes):
            return False
        layout = nodes[0][1].storage.layout
        zones = group_pairs(
            (entry.zone or entry.id, self._arena.name_of(entry.id))
            for entry in layout.placement.candidates()
        )
        check_outage(self._arena, max(zones.values(), key=len))
        self.marks["zone.lost"] += 1
        return True

    def withheld(self) -> str:
        """Explain why a node does not yet report the expected fault tolerance, or return ""."""
        names = self._injector.cluster.names
        down = [n for n in names if n not in self._injector.gone and self._arena.node(n) is None]
        if down:
            return f"not ready: {', '.join(down)}"
        nodes = self._nodes()
        living = [node.identity.node_id for _, node in nodes]
        for name, node in nodes:
            facts, verdict = status_of(node)
            if (
                facts.stuck
                or facts.awaited
                or verdict.can_lose < count_tolerated_losses(node, living)
            ):
                return f"{name} reports: {verdict.headline}. {verdict.detail}"
        return ""

    def _nodes(self) -> list[tuple[str, Node]]:
        return list(self._arena.nodes(self._arena.cluster.names).items())

    def _promised(self) -> int:
        """Return how many machines the cluster can lose, according to its most cautious node."""
        counts = []
        for _, node in self._nodes():
            counts.append(status_of(node)[1].can_lose)
            if not counts[-1]:
                break
        return min(counts, default=0)

    def _poll_status(self) -> None:
        if self._world.now - self._lost_at >= AGREED_S:
            count = self._promised()
            # The first loss is saved for the full promise: afterwards the cluster may be too small.
            if self.marks or all(count >= _planned_tolerance(node) for _, node in self._nodes()):
                self._lose(count)
        self._injector.later(LOOK_S, self._poll_status)

    def _lose(self, count: int) -> None:
        """Destroy up to `count` machines at once.

        If several are destroyed, prefer a set that holds all copies of a blob that must survive.
        """
        count = min(count, 1) if self._has_unnoticed_loss() else count
        if not count:
            return
        damaged = corrupt_copies(self._arena)
        doomed = {names: self._only_on(names) for names in combinations(self._arena.up, count)}
        # No status shows corruption that is not found yet, or a third copy that is under way.
        able = [
            names
            for names, blobs in doomed.items()
            if not any(blob in damaged or self._is_new(blob, names) for blob in blobs)
        ]
        if not able:
            return
        fatal = [names for names in able if count > 1 and self._is_fatal(names, doomed[names])]
        names = self._draws.choice(fatal or able)
        self._lost_at = self._world.now
        for blob, is_promised in doomed[names].items():
            if not is_promised:
                self._injector.give_up(names[0], blob)
        for name in names:
            self._injector.lose(name, permanently=self._draws.random() < GONE_SHARE)
        self.marks["machine.lost"] += count
        self.marks["machine.lost_two"] += count > 1

    def _has_unnoticed_loss(self) -> bool:
        """Return True if a disk was destroyed too recently for the status to reflect it."""
        recent = takewhile(
            lambda event: event.at > self._world.now - AGREED_S,
            reversed(self._arena.recorder.events),
        )
        return any(event.data.get("kind") == "disk_loss" for event in recent)

    def _only_on(self, names: Sequence[str]) -> dict[str, bool]:
        """Find the blobs that are stored only on the machines in `names`.

        The result maps each blob to True if it must survive the loss of these machines.

        A blob need not survive if its replication factor is at most the number of machines.
        """
        must_survive: dict[str, bool] = {}
        for name in names:
            rows = dict(blob_rows(self._arena.cluster.node(name)))
            for blob in last_copies(self._arena, name, names):
                must_survive[blob] = must_survive.get(blob, True) and not 0 < rows[
                    blob
                ].replicas <= len(names)
        return must_survive

    def _is_fatal(self, names: Sequence[str], blobs: dict[str, bool]) -> bool:
        """Return True if losing these machines would destroy a blob that must survive."""
        cluster = self._arena.cluster
        others = [cluster.node(name) for name in cluster.names if name not in names]
        promised = (blob for blob, is_promised in blobs.items() if is_promised)
        return any(not any(has_intact(machine, blob) for machine in others) for blob in promised)

    def _is_new(self, blob: str, names: Sequence[str]) -> bool:
        """Return True if a blob was stored so recently that its third copy may still be missing.

        This applies only if at least two of the machines in `names` have stored it.
        """
        times = [self._stored_at[name, blob] for name in names if (name, blob) in self._stored_at]
        return len(times) > 1 and max(times) > self._world.now - self._window_s


def _planned_tolerance(node: Node) -> int:
    """Return how many node failures the cluster will tolerate once its metadata is replicated.

    The number of metadata replicas is assumed to have reached its target.
    """
    layout = node.storage.layout
    wanted = register_replicas_wanted(layout)
    return replace(layout.placement, register_replicas=wanted).failures_tolerated


def status_of(node: Node) -> tuple[ClusterFacts, Verdict]:
    """Return a node's cluster status, and the assessment of fault tolerance derived from it."""
    facts = node.api.cluster.status()
    return facts, judge(facts, node.api.cluster.members())


def count_tolerated_losses(node: Node, living: Sequence[str]) -> int:
    """Return how many more nodes the cluster can lose once all replicas are in place."""
    layout = node.storage.layout
    lost = sum(entry.id not in living for entry in layout.placement.candidates())
    return max(0, layout.failures_tolerated - lost)
