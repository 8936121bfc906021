"""Encodes a Python warning from a user's function as the text of a job event.

Pure: it does no I/O and reads no clock.

`worker/call_warnings.py` makes these texts, and `client/items/echo.py` shows them in the program.
"""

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
    """The details of a Python warning.

    `category` is a dotted class name, unless it is a builtin.
    """

    category: str
    message: str
    file: str
    line: int
    module: str

    def text(self) -> str:
        """Return the text with which a task reports this warning."""
        more = "..." if len(self.message) > MESSAGE_CHARACTERS_MAX else ""
        return (
            f"{CALL_WARNS}{self.category}: {self.message[:MESSAGE_CHARACTERS_MAX]}{more} "
            f"(at {self.file:.300}, line {self.line}, in {self.module})"
        )

    @classmethod
    def of_event(cls, text: str) -> CallWarning | None:
        """Parse the warning in an event's text. Return None if the event is not such a warning."""
        match = _EVENT.fullmatch(text)
        return match and cls(match[1], match[2], match[3], int(match[4]), match[5])
