"""What the task of a query that runs as one statement reports. This module is pure.

DuckDB plans its operators in the task, so the job's spec cannot list them. They travel as counters,
which the job's log and archive already keep.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from peerdisco.errors import PeerdiscoError
from peerdisco.spec.reports.counters import INTERNAL, STEP

LACKS_MEMORY = "it has run out of memory"
PERCENT = f"{INTERNAL}percent"
"""The counter in which a running task reports DuckDB's estimate of its progress."""
THREADS = f"{INTERNAL}threads"
"""The counter in which the task reports how many slots it has received."""
OPERATORS_MAX = 300
TEXT_CHARACTERS_MAX = 200

_ROWS = re.compile(r"operator (\d+) reads ([\d,]*): (.*)", re.DOTALL)


class Shortage(PeerdiscoError):
    """A statement's task has given up, because it lacks resources. Its job fails at once."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason

    def __str__(self) -> str:
        return f"the statement gives way to stages, because {self.reason}"


class OperatorReport(NamedTuple):
    """One of DuckDB's operators. `inputs` are the indexes of the operators that it reads."""

    text: str
    inputs: tuple[int, ...]
    rows: int
    time_us: int


def encode_operators(operators: Sequence[OperatorReport]) -> Iterator[tuple[str, int]]:
    """Yield the counters that describe a statement's operators."""
    for index, operator in enumerate(operators):
        inputs = ",".join(map(str, operator.inputs))
        text = operator.text[:TEXT_CHARACTERS_MAX].encode(errors="backslashreplace").decode()
        yield f"{STEP}operator {index} reads {inputs}: {text}", operator.rows
        yield f"{STEP}operator {index} time", max(1, operator.time_us)


def decode_operators(step_counts: Mapping[str, int]) -> list[OperatorReport]:
    """Return the operators in a stage's `step_counts`, or [] if the stage has run no statement."""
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
