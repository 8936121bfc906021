"""`Turn`: the decisions that `CoordinatorCore.turn` returns to its driver. This module is pure."""

from __future__ import annotations

from dataclasses import dataclass

from peerdisco.node.coordination.state.log_events import LogEvent
from peerdisco.node.coordination.state.messages import HeartbeatResponse


@dataclass(frozen=True, slots=True)
class DueResponse:
    """A response to a heartbeat, which must not be sent before the turn's events are committed."""

    node: str
    session: str
    number: int
    response: HeartbeatResponse


@dataclass(frozen=True, slots=True)
class Turn:
    """Lists what the driver must do: commit the events, then send the responses and offers.

    Attributes:
        events: The events to commit, in order. Empty if there is nothing to commit yet.
        responses: The responses to send after the commit. They promise nothing that depends on a
            later commit.
        offers: The nodes to send an offer of work to.
        again_at: When to run the next turn even if no request arrives, or None for never.
        faulty: The nodes that failed a task which then succeeded elsewhere. Each node is reported
            only once.
        is_ahead: Whether the job's submission is still uncommitted, so that nothing may be
            acknowledged.
    """

    events: tuple[LogEvent, ...]
    responses: tuple[DueResponse, ...]
    offers: tuple[str, ...]
    again_at: float | None
    faulty: tuple[str, ...] = ()
    is_ahead: bool = False
