"""The events of jobs as append-only texts, which Disco's clients follow by byte offsets.

A job keeps only its latest events, so offsets would shift if the text were rebuilt for each
request. A node therefore caches the text that it has served, for the most recently requested jobs.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from dataclasses import dataclass, field

from peerdisco_common.bounded import BoundedDict
from peerdisco_common.rest.disco_urls import calendar
from peerdisco_common.rest.jobs import EventView

MASTER = "master"
"""The sender in events about the job itself."""
JOBS_MAX = 100
BYTES_MAX = 32 << 20
"""The least recently used texts are evicted beyond this total size, or beyond `JOBS_MAX`."""

Job = tuple[str, float, bool]
"""The key of a cached text: the job's name, its time of submission (a purged name may be used
again), and whether the text shows the credentials of URLs."""


def as_disco(event: EventView) -> tuple[str, str, str]:
    """An event in Disco's format: time, host and message."""
    return calendar(event.at), event.node or MASTER, event.text


@dataclass(slots=True)
class _Log:
    last: int = 0
    text: bytearray = field(default_factory=bytearray)


class EventLogs:
    """The event texts that this node has served."""

    def __init__(self) -> None:
        self._logs: BoundedDict[Job, _Log] = BoundedDict(JOBS_MAX)

    def last(self, job: Job) -> int:
        """The number of the last event in the text of a job."""
        return self._logs.get(job, _Log()).last

    def extended(self, job: Job, events: Iterable[EventView]) -> bytearray:
        """Append a line of JSON for each new event, and return the job's whole text."""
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
