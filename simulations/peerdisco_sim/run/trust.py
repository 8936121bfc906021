"""Tests the status of the cluster: as many machines as it says it can lose are destroyed at once.

This begins at a random moment of the fault phase. After that phase all machines are healed, and the
cluster has `WITHHELD_S_MAX` to report that it can lose as many machines as it has spare replicas;
if no machine was lost before, one is now. Checkers and workloads find out whether data was lost, as
after any lost disk. If the healed cluster says that it can lose a zone, one is cut off first
(`outage.py`).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from itertools import combinations, takewhile
from typing import TYPE_CHECKING

from msgspec.structs import replace

from peerdisco.spec.wire_versions import Feature, supports
from peerdisco_common.fault_tolerance import judge
from peerdisco_common.rest.messages import ClusterFacts, Verdict
from peerdisco_dht import register_replicas_wanted
from peerdisco_sim.run.outage import check_outage
from peerdisco_sim.run.stored import blob_rows, corrupt_copies, has_intact, last_copies

if TYPE_CHECKING:
    from peerdisco.node.node import Node
    from peerdisco_sim.run.injector import Injector

LOOK_S = 0.5
AGREED_S = 5.0
"""The time that the nodes have, after a loss, to notice it and to agree."""
WITHHELD_S_MAX = 60.0
REPORT_S = 5.0
"""The time for a node's finding to reach the status of all."""
GONE_SHARE = 0.5
"""The probability that a lost machine is not replaced."""


class Trust:
    """Destroys machines whenever the cluster reports that it can lose them."""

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
        """For so long after a put, no status need show that its third copy is missing."""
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
        self._injector.later(self._draws.uniform(0.0, duration_s), self._look)

    def settle(self) -> None:
        """Heal all nodes, and wait for a verdict; if no machine was lost so far, lose one."""
        injector, world = self._injector, self._world
        injector.recover([name for name in injector.cluster.names if name not in injector.gone])
        self._await_verdict()
        if not world.failures and self._cut_off_zone():
            self._await_verdict()
        if not world.failures and "machine.lost" not in self.marks:
            self._lose(self._promised())

    def _await_verdict(self) -> None:
        until = self._world.now + WITHHELD_S_MAX
        while (why := self.withheld()) and not self._world.failures:
            if self._world.now >= until:
                self._arena.fail("V2 verdict withheld", f"after {WITHHELD_S_MAX:.0f} s: {why}")
            self._world.run_for(LOOK_S)

    def _cut_off_zone(self) -> bool:
        """Cut off a zone for a while, if all nodes allow it; return whether they did."""
        nodes = self._nodes()
        if not all(status_of(node)[1].can_lose_zone for _, node in nodes):
            return False
        layout, zones = nodes[0][1].storage.layout, dict[str, list[str]]()
        for one in layout.placement.candidates():
            zones.setdefault(one.zone or one.id, []).append(self._arena.name_of(one.id))
        check_outage(self._arena, max(zones.values(), key=len))
        self.marks["zone.lost"] += 1
        return True

    def withheld(self) -> str:
        """Why a node does not report yet that a loss is safe; empty when all nodes do."""
        names = self._injector.cluster.names
        down = [n for n in names if n not in self._injector.gone and self._arena.node(n) is None]
        if down:
            return f"not ready: {', '.join(down)}"
        nodes = self._nodes()
        living = [node.identity.node_id for _, node in nodes]
        for name, node in nodes:
            facts, verdict = status_of(node)
            if facts.stuck or facts.awaited or verdict.can_lose < allowed(node, living):
                return f"{name} reports: {verdict.headline}. {verdict.detail}"
        return ""

    def _nodes(self) -> list[tuple[str, Node]]:
        find = self._arena.node
        return [(n, node) for n in self._injector.cluster.names if (node := find(n)) is not None]

    def _promised(self) -> int:
        """How many machines can be lost, according to all nodes."""
        counts = []
        for _, node in self._nodes():
            counts.append(status_of(node)[1].can_lose)
            if not counts[-1]:
                break
        return min(counts, default=0)

    def _look(self) -> None:
        if self._world.now - self._lost_at >= AGREED_S:
            count = self._promised()
            # The first loss is saved for the full promise: afterwards the cluster may be too small.
            if self.marks or all(count >= _planned(node) for _, node in self._nodes()):
                self._lose(count)
        self._injector.later(LOOK_S, self._look)

    def _lose(self, count: int) -> None:
        """Destroy machines. Of several, prefer those that alone have a blob which is promised."""
        count = min(count, 1) if self._has_unnoticed_loss() else count
        if not count:
            return
        arena, damaged = self._arena, corrupt_copies(self._arena)
        doomed = {names: self._only_on(names) for names in combinations(arena.up, count)}
        # No status shows corruption that is not found yet, or a third copy that is under way.
        able = [
            names
            for names, blobs in doomed.items()
            if not any(blob in damaged or self._is_new(blob, names) for blob in blobs)
        ]
        if not able:
            return
        fatal = [names for names in able if count > 1 and self._is_fatal(names, doomed[names])]
        names, self._lost_at = self._draws.choice(fatal or able), self._world.now
        for blob, is_promised in doomed[names].items():
            if not is_promised:
                self._injector.give_up(names[0], blob)
        for name in names:
            self._injector.lose(name, permanently=self._draws.random() < GONE_SHARE)
        self.marks["machine.lost"] += count
        self.marks["machine.lost_two"] += count > 1

    def _has_unnoticed_loss(self) -> bool:
        """Whether a fault has just destroyed a disk, so that no status counts it yet."""
        recent = takewhile(
            lambda event: event.at > self._world.now - AGREED_S,
            reversed(self._arena.recorder.events),
        )
        return any(event.data.get("kind") == "disk_loss" for event in recent)

    def _only_on(self, names: Sequence[str]) -> dict[str, bool]:
        """The blobs that only these machines have; False for those that asked for so few copies."""
        found: dict[str, bool] = {}
        for name in names:
            rows = dict(blob_rows(self._arena.cluster.node(name)))
            for blob in last_copies(self._arena, name, names):
                found[blob] = found.get(blob, True) and not 0 < rows[blob].replicas <= len(names)
        return found

    def _is_fatal(self, names: Sequence[str], blobs: dict[str, bool]) -> bool:
        """Whether not even a cache would be left of a promised blob."""
        cluster = self._arena.cluster
        others = [cluster.node(name) for name in cluster.names if name not in names]
        promised = (blob for blob, is_promised in blobs.items() if is_promised)
        return any(not any(has_intact(one, blob) for one in others) for blob in promised)

    def _is_new(self, blob: str, names: Sequence[str]) -> bool:
        """Whether two of these machines have got the copies that acknowledge a put just now."""
        times = [self._stored_at[name, blob] for name in names if (name, blob) in self._stored_at]
        return len(times) > 1 and max(times) > self._world.now - self._window_s


def _planned(node: Node) -> int:
    """How many nodes the cluster will be able to lose, once its registers are resized."""
    layout = node.storage.layout
    wanted = register_replicas_wanted(layout) if supports(node._wire, Feature.REGISTER_SETS) else 0
    return replace(layout.placement, register_replicas=wanted).failures_tolerated


def status_of(node: Node) -> tuple[ClusterFacts, Verdict]:
    """The response of a node to a status request."""
    facts = node.api.cluster.status()
    return facts, judge(facts, node.api.cluster.members())


def allowed(node: Node, living: Sequence[str]) -> int:
    """How many more nodes may be lost when all replicas are in place."""
    layout = node.storage.layout
    lost = sum(one.id not in living for one in layout.placement.candidates())
    return max(0, layout.failures_tolerated - lost)
