"""The counters of shell commands: Hadoop Streaming's `reporter:counter:GROUP,NAME,AMOUNT`."""

from __future__ import annotations

import re

from peerdisco.functions.counters import increment_counter
from peerdisco.functions.task import Task
from peerdisco.spec.counters import NAME_CHARACTERS_MAX, NAMES_MAX

LINE_BYTES_MAX = 1000
NOT_COUNTED = (
    "some reporter:counter: lines are not counted: each needs GROUP,NAME,INTEGER, and a task can "
    f"have {NAMES_MAX} counters with names of up to {NAME_CHARACTERS_MAX} characters"
)

_LINE = re.compile(rb"^reporter:counter:(.*)", re.MULTILINE)


def count_lines(stderr: bytes) -> bytes:
    """Count the complete lines of a command's error output, and return the rest."""
    lines, _, rest = stderr.rpartition(b"\n")
    for line in _LINE.findall(lines):
        try:
            group, name, amount = (one.strip() for one in line.decode().split(","))
            increment_counter(f"{group}.{name}" if group else name, int(amount))
        except ValueError:  # as in Hadoop, the command does not fail for it
            if (task := Task.unasked) is not None:
                task.warn(NOT_COUNTED)
    return rest[:LINE_BYTES_MAX]
