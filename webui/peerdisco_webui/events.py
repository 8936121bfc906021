"""Classifies a job's events by severity, and filters them.

Pure: it does no I/O and reads no clock.

As in Disco, an event is a line of text whose first word indicates its severity.
"""

from collections.abc import Mapping

import msgspec

from peerdisco_common.rest.errors import BadRequest
from peerdisco_common.rest.jobs import EventView

LEVELS = {
    "error": ("error",),
    "warning": ("error", "warning"),
    "printed": ("printed",),
    "info": ("info",),
}
"""Maps each value of the `level` filter to the event levels that it selects."""

PRINTED = "MSG:"
"""The prefix of the events that hold a task's printed output."""

_LEVEL_BY_PREFIX = {
    "ERROR": "error",
    "FATAL": "error",
    "WARNING": "warning",
    "WARN": "warning",
    "MSG": "printed",
}


def level_of(event: EventView) -> str:
    """Return an event's level: `error`, `warning`, `info`, or `printed` for a task's output."""
    return _LEVEL_BY_PREFIX.get(event.text.partition(":")[0], "info")


class EventFilter(msgspec.Struct, frozen=True):
    """Selects events by text (ignoring case), node and level; empty fields match everything."""

    text: str = ""
    node: str = ""
    level: str = ""

    @classmethod
    def of(cls, query: Mapping[str, str]) -> EventFilter:
        """Build the filter from a request's query parameters.

        Raises BadRequest for an unknown level.
        """
        level = query.get("level", "")
        if level and level not in LEVELS:
            raise BadRequest(f"invalid level {level[:40]!r}: use one of {', '.join(LEVELS)}")
        return cls(query.get("text", ""), query.get("node", ""), level)

    def selects(self, event: EventView) -> bool:
        """Return True if the event matches all fields of the filter."""
        return (
            self.node in ("", event.node)
            and (not self.level or level_of(event) in LEVELS[self.level])
            and self.text.casefold() in event.text.casefold()
        )
