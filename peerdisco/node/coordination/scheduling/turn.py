"""`Turn`: what `CoordinatorCore` has decided at one time, for its driver. Pure."""

from __future__ import annotations

from dataclasses import dataclass

from peerdisco.node.coordination.state.log_events import LogEvent
from peerdisco.node.coordination.state.messages import HeartbeatResponse


@dataclass(frozen=True, slots=True)
class DueResponse:
    """The response to one heartbeat, to be sent when the turn's events are committed."""

    node: str
    session: str
    number: int
    response: HeartbeatResponse


@dataclass(frozen=True, slots=True)
class Turn:
    """What the driver has to do, in this order.

    Attributes:
        events: To commit in this order; empty when there is nothing to commit.
        responses: To send after that; they promise nothing that waits for a later commit.
        offers: Nodes to send an offer to.
        again_at: When the next turn is due even if nothing arrives; None for never.
        faulty: Nodes that failed a task which then succeeded on another one, each once.
        is_ahead: The job itself is not committed yet, so nothing may be acknowledged.
    """

    events: tuple[LogEvent, ...]
    responses: tuple[DueResponse, ...]
    offers: tuple[str, ...]
    again_at: float | None
    faulty: tuple[str, ...] = ()
    is_ahead: bool = False
