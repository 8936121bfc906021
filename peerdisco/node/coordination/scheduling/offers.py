"""`Offers`: chooses the nodes that a coordinator invites to request tasks or to report.

Nodes pull their work. An offer assigns nothing, and only prompts a node to send a heartbeat. This
module is pure.
"""

from collections.abc import Collection, Sequence
from zlib import crc32

import msgspec

from peerdisco.messages import Resources
from peerdisco.node.coordination.scheduling.config import CoordinationConfig
from peerdisco.node.coordination.scheduling.decisions import Choice
from peerdisco.node.coordination.scheduling.scheduler import Scheduler
from peerdisco.node.coordination.state.dependencies import can_gain_inputs
from peerdisco.node.coordination.state.state import JobState

SPARE_OFFERS = 1
"""How many more offers are sent than there are waiting tasks, in case a node is busy or down."""
KNOWN_OFFER_INTERVALS = 10
"""The factor by which the offer interval grows for a node that has responded to an offer.

Such a node requests work by itself when it has room. With hundreds of waiting jobs, frequent offers
would keep it from working.
"""


class Peer(msgspec.Struct):
    """What a coordinator knows about its exchanges with one node.

    Attributes:
        session: An id that changes whenever the node's daemon restarts.
        number: The number of the node's latest heartbeat.
        heard_at: The time of the node's latest heartbeat.
        offered_at: When the node was last offered work.
        unserved: How many attempts the node requested and did not get.
    """

    session: str = ""
    number: int = -1
    heard_at: float = float("-inf")
    offered_at: float = float("-inf")
    unserved: int = 0


class Offers:
    """Decides which nodes to invite to request one job's tasks.

    Such an invitation is an *offer*. The offers are recorded in `peers`.
    """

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
        self._placement = scheduler.placement
        self._config = config
        self._slots_claimed = 0
        """How many attempts were told to yield their slots in the current interval."""
        self._interval_ends_at = float("-inf")

    def choose(
        self, alive: Sequence[str], eligible_nodes: Collection[str], now: float
    ) -> tuple[tuple[str, ...], float | None]:
        """Choose the nodes that should now be invited to send a heartbeat.

        Returns those nodes, and the time at which to check again.
        """
        if self._draft.ended or self._draft.spec is None:
            return (), None
        offers: dict[str, None] = {}
        due_times: list[float] = []
        self._add_unserved(eligible_nodes, now, offers, due_times)
        self._add_silent(alive, eligible_nodes, now, offers, due_times)
        chosen = list(offers)[: self._config.offers_max]
        for node in chosen:
            peer = self._peers.setdefault(node, Peer())
            peer.offered_at = now
            peer.unserved = 0
        if len(offers) > len(chosen):
            due_times.append(now)
        return tuple(chosen), min(due_times, default=None)

    def claim_slot(self, node: str, stage: int, alive: Collection[str], now: float) -> bool:
        """Return True if an attempt that waits for inputs must give up its slot to other work.

        Waiting attempts could otherwise fill the slots that are needed to produce their inputs.
        They are stopped gradually, so that no more slots are freed than there are tasks to fill
        them.
        """
        if now >= self._interval_ends_at:
            self._slots_claimed = 0
            self._interval_ends_at = now + self._config.inputs_wait_s
        slots_needed = sum(
            len(idle) - len(idle.delayed)
            for earlier, idle in enumerate(self._draft.idle[:stage])
            if self._placement.admits(earlier, node)
        )
        if not slots_needed:
            speculative = self._scheduler.speculator.choose(self._draft, node, alive, now)
            slots_needed = 0 if speculative.task is None else 1
        if self._slots_claimed >= slots_needed:
            return False
        self._slots_claimed += 1
        return True

    def list_next_needs(
        self, node: str, refused: Resources | None, eligible_nodes: Collection[str], now: float
    ) -> tuple[Resources, ...]:
        """Return the resource needs of the tasks that a node could run now, except for `refused`.

        The node requests these tasks when it has room for them. If there are none, the node will be
        notified when a task becomes available.
        """
        needs = tuple(
            need
            for need in self._placement.list_needs(node)
            if need != refused and self._preview(node, eligible_nodes, now, need).task
        )
        self._peers[node].unserved = 0 if needs else 1
        return needs

    def _preview(
        self, node: str, eligible_nodes: Collection[str], now: float, need: Resources | None = None
    ) -> Choice:
        """Return the task choice that the node would receive if it sent a heartbeat now."""
        return self._scheduler.choose(
            self._draft, node, eligible_nodes=eligible_nodes, now=now, need=need
        )

    def _add_unserved(
        self,
        eligible_nodes: Collection[str],
        now: float,
        offers: dict[str, None],
        due_times: list[float],
    ) -> None:
        """Add to `offers` the nodes with unfilled slots for which a task is now available.

        These nodes have asked for more tasks than they received.

        If only speculative attempts remain, nodes that have not worked on the job are added too. A
        node that ignored its last invitation is added again after a delay, because the invitation
        may have been lost.
        """
        idle_tasks = sum(map(len, self._draft.idle))
        if not idle_tasks and not self._scheduler.standbys.may_have_work:
            speculation_due = self._scheduler.speculator.compute_earliest_due(self._draft)
            if speculation_due is None:
                return
            if speculation_due > now:
                due_times.append(speculation_due)
                return
        peers = {node: self._peers.get(node) or Peer() for node in eligible_nodes}
        for node, peer in sorted(peers.items(), key=lambda item: item[1].offered_at):
            is_silent = peer.offered_at >= peer.heard_at
            is_unserved = peer.unserved > 0 or (idle_tasks == 0 and is_silent)
            if not is_unserved or idle_tasks + SPARE_OFFERS <= len(offers):
                continue
            choice = self._preview(node, eligible_nodes, now)
            if choice.task is None:
                if choice.again_at is not None:
                    due_times.append(choice.again_at)
                continue
            # Rate-limit offers of a task that would wait for inputs, because the node may still be
            # full.
            is_rate_limited = is_silent or can_gain_inputs(self._draft, choice.task[0])
            due = peer.offered_at + self._config.offer_interval_s
            if is_rate_limited and due > now:
                due_times.append(due)
            else:
                offers[node] = None

    def _add_silent(
        self,
        alive: Sequence[str],
        eligible_nodes: Collection[str],
        now: float,
        offers: dict[str, None],
        due_times: list[float],
    ) -> None:
        """Add to `offers` the nodes from which the coordinator wants a heartbeat.

        These are of two kinds. Idle nodes are added in order of preference, about one for each
        waiting task. Nodes that run attempts are added if they have been silent for too long.
        """
        idle_tasks = sum(map(len, self._draft.idle))
        interval_s = self._config.offer_interval_s
        offers_left = idle_tasks + SPARE_OFFERS - len(offers)
        candidates: list[str] = []
        for node in alive:
            peer = self._peers.get(node) or Peer()
            if node in self._draft.attempts_on:
                due = max(peer.heard_at + self._config.silence_s, peer.offered_at + interval_s)
                if due > now:
                    due_times.append(due)
                else:
                    offers[node] = None
                continue
            could_work = idle_tasks and peer.unserved == 0 and node in eligible_nodes
            if not could_work or not self._fits_idle_task(node):
                continue
            has_responded = peer.heard_at > peer.offered_at > float("-inf")
            wait_s = interval_s * (KNOWN_OFFER_INTERVALS if has_responded else 1)
            due = max(peer.heard_at, peer.offered_at) + wait_s
            if due <= now:
                candidates.append(node)
                continue
            due_times.append(due)
            # An unanswered offer may still be taken up, so it counts against the limit.
            if peer.offered_at > peer.heard_at:
                offers_left -= 1
        if offers_left <= 0:
            return
        if len(candidates) > offers_left:
            candidates = self._sort_by_preference(candidates, eligible_nodes, now)[:offers_left]
        offers.update(dict.fromkeys(candidates))

    def _fits_idle_task(self, node: str) -> bool:
        """Return True if the node has the resources for a stage that has tasks waiting."""
        if not self._placement.stages:
            return True
        stages = enumerate(self._draft.idle)
        return any(idle and self._placement.admits(stage, node) for stage, idle in stages)

    def _sort_by_preference(
        self, nodes: Sequence[str], eligible_nodes: Collection[str], now: float
    ) -> list[str]:
        """Sort nodes into the order in which they should be offered work.

        The least recently offered come first. Ties go to nodes that could start a task now, such as
        those that hold inputs, and then to the coordinator's own node. Remaining ties are broken by
        a hash of the job and the node, so that small jobs spread over the cluster.
        """

        def rank(node: str) -> tuple[float, bool, bool, int]:
            peer = self._peers.get(node) or Peer()
            must_wait = self._preview(node, eligible_nodes, now).task is None
            is_remote = node != self._draft.coordinator
            return peer.offered_at, must_wait, is_remote, crc32(f"{self._job} {node}".encode())

        return sorted(nodes, key=rank)
