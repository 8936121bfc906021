"""Selects the warnings and printed lines of a map job's calls, to send to its client.

The output is sent with each page of finished batches, so that a client receives what a call printed
before it receives the call's result. This module is pure.
"""

from collections.abc import Sequence
from operator import attrgetter

from msgspec.structs import replace

from peerdisco.node.coordination.state.history import PRINTED_MAX, JobHistory
from peerdisco.node.coordination.state.messages import DoneRequest
from peerdisco.node.coordination.state.status_messages import DoneBatches, Event
from peerdisco.spec.calls.call_warnings import CALL_WARNING

PRINTED = "MSG: "


def has_new_lines(history: JobHistory, request: DoneRequest) -> bool:
    """Return True if the request asks for printed lines, and new ones are available."""
    if request.said_after < 0 or not (request.with_lines and history.printed):
        return False
    return history.printed[-1].number > request.said_after


def add_captured_output(
    page: DoneBatches, events: Sequence[Event], request: DoneRequest
) -> DoneBatches:
    """Return `page` with the warnings and printed lines that the request asks for."""
    if request.said_after < 0:
        return page
    new = [event for event in events if event.number > request.said_after]
    warnings = [event for event in new if event.message.startswith(CALL_WARNING)]
    lines = [event for event in new if request.with_lines and event.message.startswith(PRINTED)]
    return replace(
        page,
        said=tuple(sorted((*warnings, *lines), key=attrgetter("number"))),
        lacks_lines=len(lines) >= PRINTED_MAX and lines[0].number > request.said_after + 1,
    )
