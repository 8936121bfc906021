"""`Offers`: chooses the nodes that a coordinator notifies of work or asks for a heartbeat.

Nodes pull their work. An offer assigns nothing, and only prompts a node to send a heartbeat. This
module is pure, and is used by `core.py`, with which it shares the `peers` dictionary.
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
"""How many more offers are sent than there are waiting tasks, in case a node is busy or down."""
KNOWN_OFFER_INTERVALS = 10
"""The factor by which the offer interval grows for a node that has responded to an offer.

Such a node requests work by itself when it has room. With hundreds of waiting jobs, frequent offers
would keep it from working.
"""


@dataclass(slots=True)
class Peer:
    """What a coordinator knows about its exchanges with one node.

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
    """Decides which nodes receive offers for one job, and records the offers in `peers`."""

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
        """Return the nodes to send an offer to now, and the time at which to check again."""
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
        """Return True if an attempt that waits for inputs must yield its slot to other work.

        Waiting attempts could otherwise occupy the slots that their own producers need. There may
        be a thousand of them, so each interval evicts only as many as there are tasks to run.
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
        """Return the resource needs of the tasks that a node could run now, except for `refused`.

        The node requests such tasks when it has room. If there are none, the node is marked as
        unserved, so that it receives an offer when a task becomes available.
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
        """Add offers for nodes that received fewer tasks than requested and could run one now.

        When only backups remain, this also includes nodes that were never needed before. After an
        interval it includes nodes that did not respond to the last offer, which may have been lost.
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
            # Rate-limit offers of a task that would wait for inputs, because the node may still be
            # full.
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
        """Add offers for nodes that may not know of the work, and for silent nodes with attempts.

        The first group is limited by the number of waiting tasks, and its best nodes are chosen
        first. For the second group, the offer is a request for a heartbeat.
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
                # An unanswered offer may still be taken up, so it counts against the limit.
                offers_left -= node not in holders and peer.offered_at > peer.heard_at
            elif node in holders:
                offers[node] = None
            else:
                useful.append(node)
        if len(useful) > offers_left:
            useful = self._best_first(useful, able, now)[:offers_left] if offers_left > 0 else []
        offers.update(dict.fromkeys(useful))

    def _fits_work(self, node: str) -> bool:
        """Return True if the node fits a stage that has tasks waiting."""
        placement, stages = self._scheduler.placement, enumerate(self._draft.idle)
        return not placement.stages or any(idle and placement.admits(n, node) for n, idle in stages)

    def _best_first(self, nodes: Sequence[str], alive: Collection[str], now: float) -> list[str]:
        """Sort nodes by preference for an offer.

        The least recently offered come first. Ties go to nodes that could start a task now, such as
        those that hold inputs, and then to the coordinator's own node. Remaining ties are broken by
        a hash of the job and the node, so that small jobs spread over the cluster.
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
