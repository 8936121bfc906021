"""Tests the status of the cluster: when it reports that a machine can be lost, one is destroyed.

This begins at a random moment of the fault phase. After that phase all machines are healed, and the
cluster has `WITHHELD_S_MAX` to report that it can lose as many machines as it has spare replicas;
if no machine was lost before, one is now. Checkers and workloads find out whether data was lost, as
after any lost disk.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import TYPE_CHECKING

from peerdisco_common.rest.messages import ClusterFacts, Verdict
from peerdisco_sim.run.stored import blob_rows, corrupt_copies, last_copies
from peerdisco_webui.verdict import judge

if TYPE_CHECKING:
    from peerdisco.node import Node
    from peerdisco_sim.run.injector import Injector

LOOK_S = 0.5
AGREED_S = 5.0
"""The time that the nodes have, after a loss, to notice it and to agree."""
WITHHELD_S_MAX = 60.0
GONE_SHARE = 0.5
"""The probability that a lost machine is not replaced."""


class Trust:
    """Destroys a machine whenever the cluster reports that it can lose one."""

    def __init__(self, injector: Injector) -> None:
        self.marks: Counter[str] = Counter()
        self._injector = injector
        self._arena = injector.arena
        self._world = injector.arena.world
        self._draws = self._world.stream("trust")
        self._lost_at = -AGREED_S

    def begin(self) -> None:
        """Poll the status from a random moment until the end of the fault phase."""
        duration_s = self._arena.schedule.duration_s
        self._injector.later(self._draws.uniform(0.0, duration_s), self._look)

    def settle(self) -> None:
        """Heal all nodes, and wait for a verdict; if no machine was lost so far, lose one."""
        injector, world = self._injector, self._world
        injector.recover([name for name in injector.cluster.names if name not in injector.gone])
        until = world.now + WITHHELD_S_MAX
        while (why := self.withheld()) and not world.failures:
            if world.now >= until:
                self._arena.fail("V2 verdict withheld", f"after {WITHHELD_S_MAX:.0f} s: {why}")
            world.run_for(LOOK_S)
        if not world.failures and not self.marks and self._is_promised():
            self._lose()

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

    def _is_promised(self) -> bool:
        """Whether all nodes report that one can be lost."""
        nodes = self._nodes()
        return bool(nodes) and all(status_of(node)[1].can_lose > 0 for _, node in nodes)

    def _look(self) -> None:
        if self._world.now - self._lost_at >= AGREED_S and self._is_promised():
            self._lose()
        self._injector.later(LOOK_S, self._look)

    def _lose(self) -> None:
        """Destroy a machine, but none whose blobs are corrupt elsewhere, which no status shows."""
        arena, damaged = self._arena, corrupt_copies(self._arena)
        able = [
            name
            for name in arena.up
            if not any(blob in damaged for blob in last_copies(arena, name))
        ]
        if able:
            name, self._lost_at = self._draws.choice(able), self._world.now
            # The status promises nothing for blobs whose tags request a single replica.
            rows = dict(blob_rows(arena.cluster.node(name)))
            for blob in last_copies(arena, name):
                if rows[blob].replicas == 1:
                    self._injector.give_up(name, blob)
            self._injector.lose(name, permanently=self._draws.random() < GONE_SHARE)
            self.marks["machine.lost"] += 1


def status_of(node: Node) -> tuple[ClusterFacts, Verdict]:
    """The response of a node to a status request."""
    facts = node.api.cluster.status()
    return facts, judge(facts, node.api.cluster.members())


def allowed(node: Node, living: Sequence[str]) -> int:
    """How many more nodes may be lost when all replicas are in place."""
    layout = node.storage.layout
    lost = sum(one.id not in living for one in layout.placement.candidates())
    return max(0, layout.failures_tolerated - lost)
