"""Selects the captured output of a job over items: warnings and printed lines from its calls.

The output is sent with each page of finished batches, so that a client receives what a call printed
before it receives the call's result. This module is pure.
"""

from __future__ import annotations

from collections.abc import Sequence
from operator import attrgetter

from msgspec.structs import replace

from peerdisco.node.coordination.state.history import PRINTED_MAX, JobHistory
from peerdisco.node.coordination.state.messages import DoneBatches, DoneRequest, Event
from peerdisco.spec.call_warnings import CALL_WARNING

PRINTED = "MSG: "


def has_new_lines(history: JobHistory, request: DoneRequest) -> bool:
    """Return True if the request asks for printed lines, and new ones are available."""
    if request.said_after < 0 or not (request.with_lines and history.printed):
        return False
    return history.printed[-1].number > request.said_after


def with_said(page: DoneBatches, events: Sequence[Event], request: DoneRequest) -> DoneBatches:
    """Return `page` with the warnings and printed lines that the request asks for."""
    after = request.said_after
    if after < 0:
        return page
    new = [one for one in events if one.number > after]
    warned = [one for one in new if one.message.startswith(CALL_WARNING)]
    lines = [one for one in new if request.with_lines and one.message.startswith(PRINTED)]
    return replace(
        page,
        said=tuple(sorted((*warned, *lines), key=attrgetter("number"))),
        lacks_lines=len(lines) >= PRINTED_MAX and lines[0].number > after + 1,
    )
