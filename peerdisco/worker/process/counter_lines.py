"""The counters of shell commands: Hadoop Streaming's `reporter:counter:GROUP,NAME,AMOUNT`."""

import re

from peerdisco.functions.counters import increment_counter
from peerdisco.functions.task import Task
from peerdisco.spec.reports.counters import NAME_CHARACTERS_MAX, NAMES_MAX

LINE_BYTES_MAX = 1000
NOT_COUNTED = (
    "some reporter:counter: lines are not counted: each needs GROUP,NAME,INTEGER, and a task can "
    f"have {NAMES_MAX} counters with names of up to {NAME_CHARACTERS_MAX} characters"
)

_PREFIX = b"reporter:counter:"
_LINE = re.compile(rb"^%s(.*)\n?" % _PREFIX, re.MULTILINE)


class CounterLines:
    """Extracts counter lines from a command's standard error, which arrives in pieces.

    Otherwise, one counter line per record would push the command's messages out of the job's
    events.
    """

    def __init__(self) -> None:
        self._held = b""
        """The beginning of what may become a counter line."""
        self._is_in_message = False

    def others(self, data: bytes) -> bytes:
        """Process a piece of error output, and return its non-counter text.

        Empty data means the end.
        """
        if not data:
            return count_lines(self._held)
        shown = b""
        if self._is_in_message:
            message, end, data = data.partition(b"\n")
            shown = message + end
            self._is_in_message = not end
        lines, end, rest = (self._held + data).rpartition(b"\n")
        shown += count_lines(lines + end)
        if _PREFIX.startswith(rest[: len(_PREFIX)]):
            self._held = rest[:LINE_BYTES_MAX]
            return shown
        self._held = b""
        self._is_in_message = True
        return shown + rest


def count_lines(stderr: bytes) -> bytes:
    """Apply the counter lines in a command's error output, and return the remaining lines."""
    for line in _LINE.findall(stderr):
        try:
            group, name, amount = (field.strip() for field in line.decode().split(","))
            increment_counter(f"{group}.{name}" if group else name, int(amount))
        except ValueError:  # as in Hadoop, the command does not fail for it
            if (task := Task.unasked) is not None:
                task.warn(NOT_COUNTED)
    return _LINE.sub(b"", stderr)
