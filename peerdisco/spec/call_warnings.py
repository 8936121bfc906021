"""A warning of a call, as the text of a job's event. Pure.

`worker/call_warnings.py` makes these texts, and `client/items/echo.py` shows them in the program.
"""

from __future__ import annotations

import re
from typing import NamedTuple

CALL_WARNS = "a call warns: "
CALL_WARNING = f"WARNING: {CALL_WARNS}"
"""The prefix of the event of a call's warning."""
MESSAGE_CHARACTERS_MAX = 1000

_EVENT = re.compile(
    CALL_WARNING + r"([^\s:]+): (.*) \(at (.*), line (\d{1,9}), in (\S*)\)", re.DOTALL
)


class CallWarning(NamedTuple):
    """Python's facts about a warning. `category` is a dotted name, unless it is builtin."""

    category: str
    message: str
    file: str
    line: int
    module: str

    def text(self) -> str:
        """The warning as a task reports it."""
        more = "..." if len(self.message) > MESSAGE_CHARACTERS_MAX else ""
        return (
            f"{CALL_WARNS}{self.category}: {self.message[:MESSAGE_CHARACTERS_MAX]}{more} "
            f"(at {self.file:.300}, line {self.line}, in {self.module})"
        )

    @classmethod
    def of_event(cls, text: str) -> CallWarning | None:
        """The warning in an event; None for any other event."""
        found = _EVENT.fullmatch(text)
        return found and cls(found[1], found[2], found[3], int(found[4]), found[5])
