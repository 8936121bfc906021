"""What the task of a query that runs as one statement reports. This module is pure.

DuckDB plans its operators in the task, so the job's spec cannot list them.
"""

import re
from collections.abc import Mapping

from peerdisco.spec.reports.counters import INTERNAL
from peerdisco_common.codec import Message

GIVES_UP = "the statement gives way to stages, because {}"
LACKS_MEMORY = "it has run out of memory"
PERCENT = f"{INTERNAL}percent"
"""The counter in which a running task reports DuckDB's estimate of its progress."""
THREADS = f"{INTERNAL}threads"
"""The counter in which the task reports how many slots it has received."""
OPERATORS_MAX = 300

_ROWS = re.compile(r"operator (\d+) reads ([\d,]*): (.*)", re.DOTALL)


class OperatorReport(Message, frozen=True, array_like=True):
    """One of DuckDB's operators. `inputs` are the indexes of the operators that it reads."""

    text: str
    inputs: tuple[int, ...]
    rows: int
    time_us: int


Operators = tuple[OperatorReport, ...]


def migrate_operators(step_counts: Mapping[str, int]) -> list[OperatorReport]:
    """Return the operators of a job that 0.10.0 has stored, which kept them in counters' names."""
    matches = filter(None, map(_ROWS.fullmatch, step_counts))
    return [
        OperatorReport(
            text=match[3],
            inputs=tuple(map(int, filter(None, match[2].split(",")))),
            rows=step_counts[match[0]],
            time_us=step_counts.get(f"operator {match[1]} time", 0),
        )
        for match in sorted(matches, key=lambda match: int(match[1]))
    ]
