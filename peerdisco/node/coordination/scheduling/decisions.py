"""The results of scheduling: `Choice` for one task, and `Decisions` for a whole step.

This module is pure.
"""

import msgspec

from peerdisco.node.coordination.state.log_events import LogEvent
from peerdisco.node.coordination.state.messages import HeartbeatResponse
from peerdisco.node.coordination.state.tasks import TaskKey


class Choice(msgspec.Struct, frozen=True):
    """The result of choosing a task for a node.

    Attributes:
        task: The chosen task, or None if the node can have no task now.
        is_speculative: True if the new attempt duplicates an attempt that is slow, or whose node is
            suspected.
        again_at: If no task was chosen, the time at which one may become available.
    """

    task: TaskKey | None = None
    is_speculative: bool = False
    again_at: float | None = None


class DueResponse(msgspec.Struct, frozen=True):
    """A response to a heartbeat. Send it only after the scheduling step's events are committed."""

    node: str
    session: str
    number: int
    response: HeartbeatResponse


class Decisions(msgspec.Struct, frozen=True):
    """The result of one scheduling step: events to commit, and messages to send to nodes.

    Attributes:
        events: The events to commit, in order. Empty if there is nothing to commit yet.
        responses: The heartbeat responses to send once `events` are committed.
        offers: The nodes to invite to request tasks.
        again_at: When to run the next scheduling step even if no request arrives, or None for
            never.
        faulty_nodes: The nodes that failed a task which then succeeded elsewhere. Each node is
            reported only once.
        is_ahead: True if the job is running although its submission is not committed yet. No
            request may be acknowledged in that state.
    """

    events: tuple[LogEvent, ...]
    responses: tuple[DueResponse, ...]
    offers: tuple[str, ...]
    again_at: float | None
    faulty_nodes: tuple[str, ...] = ()
    is_ahead: bool = False
