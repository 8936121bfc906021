"""The events of jobs as texts that only grow: Disco's clients follow them by byte offsets.

A job keeps only its latest events, so a text made anew for each request would shift under its
reader. A node therefore remembers what it has told, for the jobs that were asked for last.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from dataclasses import dataclass, field

from peerdisco_common.bounded import BoundedDict
from peerdisco_webui.rest.disco_urls import calendar
from peerdisco_webui.rest.jobs import EventView

MASTER = "master"
"""The sender in events about the job itself."""
JOBS_MAX = 100
BYTES_MAX = 32 << 20
"""Of all texts. Beyond either limit those are forgotten that were not asked for longest."""

Job = tuple[str, float]
"""A name and the time of submission: after a purge the name may be another job's."""


def as_disco(event: EventView) -> tuple[str, str, str]:
    """Time, host and message."""
    return calendar(event.at), event.node or MASTER, event.text


@dataclass(slots=True)
class _Log:
    last: int = 0
    text: bytearray = field(default_factory=bytearray)


class EventLogs:
    """What this node has told of the events of jobs."""

    def __init__(self) -> None:
        self._logs: BoundedDict[Job, _Log] = BoundedDict(JOBS_MAX)

    def last(self, job: Job) -> int:
        """The number of the last event in the text of a job."""
        return self._logs.get(job, _Log()).last

    def extended(self, job: Job, events: Iterable[EventView]) -> bytearray:
        """The text of a job, with a line of JSON more for each event that is new."""
        log = self._logs[job] = self._logs.pop(job, _Log())
        for event in events:
            if event.number > log.last:
                log.last = event.number
                log.text += json.dumps(as_disco(event), separators=(",", ":")).encode() + b"\n"
        while self._size() > BYTES_MAX:
            self._logs.popitem(last=False)
        return log.text

    def _size(self) -> int:
        return sum(len(log.text) for log in self._logs.values())
