"""Presents a job's events as an append-only text, which Disco's clients follow by byte offset.

A job keeps only its latest events, so the offsets would shift if the text were rebuilt for each
request. A node therefore caches the text that it has served, for the most recently requested jobs.
"""

import json
from collections.abc import Iterable

import msgspec

from peerdisco_common.bounded import BoundedDict
from peerdisco_common.rest.disco_urls import calendar
from peerdisco_common.rest.jobs import EventView

MASTER = "master"
"""The host that is reported for events about the job itself."""
JOBS_MAX = 100
BYTES_MAX = 32 << 20
"""The least recently used texts are evicted if all texts together exceed this size."""

type LogKey = tuple[str, float, bool]
"""Identifies a cached text by job name, submission time, and whether credentials are shown.

The submission time is needed because the name of a purged job may be used again.
"""


def to_disco_event(event: EventView) -> tuple[str, str, str]:
    """Convert an event to Disco's format, which is (time, host, message)."""
    return calendar(event.at), event.node or MASTER, event.text


class _Log(msgspec.Struct):
    last: int = 0
    text: bytearray = msgspec.field(default_factory=bytearray)


class EventLogs:
    """Caches the event logs, as text, of the jobs that Disco's clients recently asked about."""

    def __init__(self) -> None:
        self._logs: BoundedDict[LogKey, _Log] = BoundedDict(JOBS_MAX)

    def find_last_number(self, key: LogKey) -> int:
        """Return the number of the last event in a job's cached event log, or 0 if it is empty."""
        return self._logs.get(key, _Log()).last

    def extend(self, key: LogKey, events: Iterable[EventView]) -> bytearray:
        """Append events to a job's cached event log as JSON lines, and return the whole log."""
        log = self._logs[key] = self._logs.pop(key, _Log())
        for event in events:
            if event.number > log.last:
                log.last = event.number
                log.text += (
                    json.dumps(to_disco_event(event), separators=(",", ":")).encode() + b"\n"
                )
        while sum(len(log.text) for log in self._logs.values()) > BYTES_MAX:
            self._logs.popitem(last=False)
        return log.text
