"""`Offers`: which nodes a coordinator notifies of work, or asks for a heartbeat. Pure.

Nodes request work; an offer only prompts one to do so. Part of `core.py`, which shares its `peers`.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from zlib import crc32

from peerdisco.messages import Resources
from peerdisco.node.coordination.scheduling.config import CoordinationConfig
from peerdisco.node.coordination.scheduling.scheduler import Scheduler
from peerdisco.node.coordination.state.state import JobState

SPARE_OFFERS = 1
"""Offers beyond the tasks that wait, in case a node is busy or unreachable."""
KNOWN_OFFER_INTERVALS = 10
"""The factor by which further offers are delayed for a node that has responded to one.

Such a node asks when it can; with hundreds of waiting jobs, offers would keep it from working.
"""


@dataclass(slots=True)
class Peer:
    """What a coordinator knows of a node.

    Attributes:
        session: The id of the current run of the node's daemon.
        number: The number of the node's latest heartbeat.
        heard_at: The time of the node's latest heartbeat.
        offered_at: The time of the latest offer to the node.
        unserved: How many attempts the node requested and did not get.
    """

    session: str = ""
    number: int = -1
    heard_at: float = float("-inf")
    offered_at: float = float("-inf")
    unserved: int = 0


class Offers:
    """The offers of one job; `peers` is what the coordinator knows of the nodes."""

    def __init__(
        self,
        job: str,
        draft: JobState,
        peers: dict[str, Peer],
        scheduler: Scheduler,
        config: CoordinationConfig,
    ) -> None:
        self._job = job
        self._draft = draft
        self._peers = peers
        self._scheduler = scheduler
        self._config = config
        self._reclaimed, self._reclaimed_until = 0, float("-inf")
        """How many attempts were told to yield their slots in this interval, and its end."""

    def choose(
        self, alive: Sequence[str], able: Collection[str], now: float
    ) -> tuple[tuple[str, ...], float | None]:
        """Choose the nodes to send an offer to, and when to check again."""
        if self._draft.ended or self._draft.spec is None:
            return (), None
        offers: dict[str, None] = {}
        again: list[float] = []
        self._to_unserved(able, now, offers, again)
        self._to_silent(alive, able, now, offers, again)
        chosen = list(offers)[: self._config.offers_max]
        for node in chosen:
            peer = self._peers.setdefault(node, Peer())
            peer.offered_at, peer.unserved = now, 0
        if len(offers) > len(chosen):
            again.append(now)
        return tuple(chosen), min(again, default=None)

    def needs_slot(self, node: str, stage: int, alive: Collection[str], now: float) -> bool:
        """Whether an attempt that waits for inputs must yield its slot to an earlier stage.

        There may be a thousand such attempts, so in each interval only as many leave as there are
        tasks for.
        """
        if now >= self._reclaimed_until:
            self._reclaimed, self._reclaimed_until = 0, now + self._config.inputs_wait_s
        admits, before = self._scheduler.placement.admits, enumerate(self._draft.idle[:stage])
        needed = sum(len(idle) - len(idle.pausing) for n, idle in before if admits(n, node))
        if not needed:
            needed = self._scheduler.backup(self._draft, node, alive, now).task is not None
        is_one = self._reclaimed < needed
        self._reclaimed += is_one
        return is_one

    def next_needs(
        self, node: str, refused: Resources | None, able: Collection[str], now: float
    ) -> tuple[Resources, ...]:
        """Return the needs of the tasks that a node could have now, except the `refused` need.

        The node asks for these when it can. If there are none, it gets an offer for the next task.
        """
        needs = tuple(
            need
            for need in self._scheduler.placement.needs(node)
            if need != refused
            and self._scheduler.choose(self._draft, node, alive=able, now=now, need=need).task
        )
        self._peers[node].unserved = 0 if needs else 1
        return needs

    def _to_unserved(
        self, alive: Collection[str], now: float, offers: dict[str, None], again: list[float]
    ) -> None:
        """Offer work to nodes that got too little and could have some now.

        When only backups are left, nodes that were never needed before count as well, and after a
        while those that did not respond to the last offer: it may have been lost.
        """
        waiting = sum(map(len, self._draft.idle))
        if not waiting:
            backups_at = self._scheduler.backups_at(self._draft)
            if backups_at is None or backups_at > now:
                again += () if backups_at is None else (backups_at,)
                return
        peers = {node: self._peers.get(node) or Peer() for node in alive}
        for node, peer in sorted(peers.items(), key=lambda item: item[1].offered_at):
            is_silent = peer.offered_at >= peer.heard_at
            is_unserved = peer.unserved > 0 or (waiting == 0 and is_silent)
            if not is_unserved or waiting + SPARE_OFFERS <= len(offers):
                continue
            choice = self._scheduler.choose(self._draft, node, alive=alive, now=now)
            # Offers of a task that would wait for inputs are paced: the node may still be full.
            would_wait = choice.task is not None and self._draft.gains_inputs(choice.task[0])
            due = now
            if is_silent or would_wait:
                due = peer.offered_at + self._config.offer_interval_s
            if choice.task is not None and due > now:
                again.append(due)
            elif choice.task is not None:
                offers[node] = None
            elif choice.again_at is not None:
                again.append(choice.again_at)

    def _to_silent(
        self,
        alive: Sequence[str],
        able: Collection[str],
        now: float,
        offers: dict[str, None],
        again: list[float],
    ) -> None:
        """Offer work to nodes that do not know of it, and ask silent ones for a heartbeat.

        The former get no more offers than there are tasks, best nodes first.
        """
        work = sum(map(len, self._draft.idle))
        holders = self._draft.attempts_on
        interval = self._config.offer_interval_s
        offers_left = work + SPARE_OFFERS - len(offers)
        useful: list[str] = []
        for node in alive:
            peer = self._peers.get(node) or Peer()
            if node in holders:
                due = max(peer.heard_at + self._config.silence_s, peer.offered_at + interval)
            elif work and peer.unserved == 0 and node in able and self._fits_work(node):
                knows = peer.heard_at > peer.offered_at > float("-inf")
                wait_s = interval * (KNOWN_OFFER_INTERVALS if knows else 1)
                due = max(peer.heard_at, peer.offered_at) + wait_s
            else:
                continue
            if due > now:
                again.append(due)
                offers_left -= node not in holders and peer.offered_at > peer.heard_at
            elif node in holders:
                offers[node] = None
            else:
                useful.append(node)
        if len(useful) > offers_left:
            useful = self._best_first(useful, able, now)[:offers_left] if offers_left > 0 else []
        offers.update(dict.fromkeys(useful))

    def _fits_work(self, node: str) -> bool:
        """Whether a node fits a stage that has idle tasks."""
        placement, stages = self._scheduler.placement, enumerate(self._draft.idle)
        return not placement.stages or any(idle and placement.admits(n, node) for n, idle in stages)

    def _best_first(self, nodes: Sequence[str], alive: Collection[str], now: float) -> list[str]:
        """Nodes without a recent offer first, then those that hold inputs, then this node.

        The rest is in an order that differs between jobs, so that small jobs use all nodes.
        """

        def rank(node: str) -> tuple[float, bool, bool, int]:
            peer = self._peers.get(node) or Peer()
            choice = self._scheduler.choose(self._draft, node, alive=alive, now=now)
            is_far = node != self._draft.coordinator
            return (
                peer.offered_at,
                choice.task is None,
                is_far,
                crc32(f"{self._job} {node}".encode()),
            )

        return sorted(nodes, key=rank)
