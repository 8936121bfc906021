"""`Liveness`: decides when a job has lost a node. This module is pure.

Gossip detects failures. The coordinator records a `NodeLost` event for each dead node that runs
attempts or holds outputs of the job, so that those tasks can run elsewhere. A faulty node may be
a false alarm, so it is lost only if it also sends no heartbeats, or if its disk hangs.
"""

from collections.abc import Callable, Sequence

from peerdisco.node.coordination.scheduling.absences import Absences
from peerdisco.node.coordination.scheduling.context import Context
from peerdisco.node.coordination.scheduling.placement import Capacities
from peerdisco.node.coordination.state.log_events import NodeLost, StandbyAdopted
from peerdisco.spec.messages.task_messages import Finished
from peerdisco.spec.resources import tasks_at_once

FAULTY_EXTRA_S = 10.0
"""How much longer than `unseen_grace_s` a faulty node may be silent. It may only be overloaded."""


class Liveness:
    """Compares the nodes that gossip reports as alive with the nodes that a job depends on.

    Attributes:
        alive: The nodes that were alive at the latest check.
        check_at: When the next check is due, even if the live nodes do not change.
        absences: Tracks how long the nodes that store temporary results have been absent.
    """

    def __init__(self, context: Context, now: float, capacities: Callable[[], Capacities]) -> None:
        self._context = context
        self._capacities = capacities
        self._began_at = now
        self._ever_alive: dict[str, None] = {}
        self.alive: dict[str, None] = {}
        self.check_at = now
        self.absences = Absences(context.draft, context.config)

    def record_dead_nodes(self, alive: Sequence[str], now: float) -> None:
        """Record the loss of dead nodes that run attempts or hold outputs of the job.

        A node that this coordinator has never seen alive is given a grace period, because the job's
        log or a heartbeat may mention a node before gossip does.
        """
        context = self._context
        alive_now = dict.fromkeys(alive)
        if alive_now == self.alive and now < self.check_at:
            return
        for node in alive_now:
            # A node that has come back may have restarted, and then needs a new offer.
            if node not in self.alive and node in context.peers:
                context.peers[node].offered_at = float("-inf")
        self.alive = alive_now
        self.check_at = now + context.config.unseen_grace_s
        self._ever_alive.update(alive_now)
        self.absences.update(alive_now, now)
        # No node could recompute the results, so wait for their holders (see `absences.py`).
        if not context.eligible_nodes and context.draft.complete and self.absences.should_wait(now):
            return
        for node in context.draft.holders():
            if self.is_dead(node) or self._is_given_up(node, now):
                context.record(NodeLost(node=node, at=context.wall, room=self._compute_room(node)))

    def _compute_room(self, node: str) -> int:
        """Return how many of its assigned attempts a node can run at once, or 0 if unknown."""
        draft = self._context.draft
        capacity = self._capacities().get(node)
        if capacity is None:
            return 0
        stages = {draft.attempts[number].stage for number in draft.attempts_on.get(node, ())}
        return max((tasks_at_once(draft.resources(stage), capacity) for stage in stages), default=0)

    def settle_standbys(self, now: float) -> list[str]:
        """Adopt or cancel the attempts that were started for suspected nodes (`standbys.py`).

        Returns the nodes whose attempts were cancelled.
        """
        context = self._context
        scheduler = context.trackers.scheduler
        scheduler.standbys.set_suspects(context.draft, context.eligibility.suspected)
        cancelled_on = []
        for event in scheduler.standbys.settle(context.draft, self.alive, context.wall):
            attempt = context.draft.find_attempt(event.attempt)
            assert attempt is not None
            context.record(event)
            if isinstance(event, StandbyAdopted):
                context.time_attempt(event.attempt, attempt.stage, now)
            elif isinstance(event.outcome, Finished):
                scheduler.on_success(event.attempt, attempt.stage, now, bytes_read=None)
            else:
                cancelled_on.append(attempt.node)
        return cancelled_on

    def is_dead(self, node: str) -> bool:
        """Return True if this coordinator once saw the node alive, but gossip now does not."""
        return node in self._ever_alive and node not in self.alive

    def _is_given_up(self, node: str, now: float) -> bool:
        if node not in self.alive:
            return self._is_silent(node, now)
        eligibility = self._context.eligibility
        # A node that runs no attempts need not send heartbeats. Readers report its lost outputs.
        is_mute = node in self._context.draft.attempts_on and self._is_silent(
            node, now - FAULTY_EXTRA_S
        )
        return node in eligibility.avoided and (is_mute or node in eligibility.hung)

    def _is_silent(self, node: str, now: float) -> bool:
        """Return True if the node has sent this coordinator no heartbeat for `unseen_grace_s`."""
        peer = self._context.peers.get(node)
        heard_at = self._began_at if peer is None else max(peer.heard_at, self._began_at)
        return now - heard_at >= self._context.config.unseen_grace_s
