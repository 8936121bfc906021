"""The state of an attempt that is running on this node, including its output and its timing."""

from collections import deque
from collections.abc import Mapping
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from itertools import accumulate, islice

import msgspec

from peerdisco.node.runner.job_variables import NO_VARIABLES, ProcessVariables
from peerdisco.spec.calls.call_marks import MarkedCall
from peerdisco.spec.messages.task_messages import Assignment, InputsLost, Outcome
from peerdisco.spec.reports.counters import Counters
from peerdisco.spec.reports.masking import Mask
from peerdisco.spec.reports.timing import Stopwatch, Timing, with_node
from peerdisco.worker.messages import (
    Check,
    Progress,
)

LINE_CHARACTERS = 40
"""A long printed line counts as one line per this many characters, to bound the job log's size."""


class PrintBuffer:
    """Collects the lines that a task prints, and masks the secrets in them.

    Arguments:
        lines_max: How many of the last lines are kept.
        taken_max: The most lines that `take` returns. A long line counts as several; see
            `LINE_CHARACTERS`.
        characters_max: The maximum length of a line; longer ones are cut.
    """

    def __init__(self, lines_max: int, taken_max: int, characters_max: int) -> None:
        self._last: deque[str] = deque(maxlen=lines_max)
        self._taken_max = taken_max
        self._characters_max = characters_max
        self._new = 0
        """Lines since the last `take`."""
        self._rest = b""
        self.mask = Mask()

    def write(self, data: bytes) -> None:
        """Add a piece of output. An unfinished line is buffered until its newline arrives."""
        *lines, rest = (self._rest + data).split(b"\n")
        self._rest = rest[: self._bytes_max]
        self._new += len(lines)
        self._last.extend(map(self._decode_line, lines[-(self._last.maxlen or 0) :]))

    def take(self, *, last: bool = False) -> tuple[str, ...]:
        """Return the lines that the task has printed since the last call.

        If `last` is set, an unfinished final line is included too.

        If there are too many, the oldest are replaced by a line that reports how many were omitted.
        """
        if last and self._rest:
            self.write(b"\n")
        new = self._new
        self._new = 0
        if not new:
            return ()
        latest = list(islice(reversed(self._last), new))
        totals = accumulate(max(1, len(line) // LINE_CHARACTERS) for line in latest)
        fitting = sum(total <= self._taken_max for total in totals)
        lines = latest[: max(1, fitting)][::-1]
        left_out = new - len(lines)
        if left_out:
            lines.insert(0, f"({left_out} more lines of output omitted here)")
        return tuple(lines)

    def tail(self) -> str:
        """Return the task's last printed lines, whether or not they were already reported."""
        unfinished = [self._decode_line(self._rest)] if self._rest else []
        return "\n".join([*self._last, *unfinished])

    @property
    def _bytes_max(self) -> int:
        return 4 * self._characters_max

    def _decode_line(self, line: bytes) -> str:
        line = self.mask.apply(line[: self._bytes_max])
        text = line.decode(errors="backslashreplace").removesuffix("\r")
        return text if len(text) <= self._characters_max else f"{text[: self._characters_max]}..."


@dataclass(slots=True)
class Running:
    """The state of an attempt that is running on this node. Status pages read it too.

    Attributes:
        started_at: The start time on the event loop's clock.
        forgotten: True if the job is over. All of the attempt's files must then be deleted.
        ranges: The local path of the blob with the key ranges by which the task partitions its
            output.
        blob_paths: The local paths of the blobs that the task's `map` or Executor calls need, by
            URL.
        held: Keeps `blob_paths` and combined blobs on this node until the attempt ends.
        inline: The contents of results that the worker has sent instead of writing files, by path.
        has_files: Whether the directory of the attempt's outputs may exist.
        devices: The numbers of the attempt's GPUs.
        check: If set, the worker performs this check instead of running the task.
        is_waiting: Whether the attempt waits for a job, and has lent its slots.
        stopwatch: Times the phases of the attempt that the node performs. All time in the worker
            process is counted as loading.
        counters, timing: The counters and timings from the worker's last message. `timing` also
            includes the node's phases.
        crashes: The calls that have ended the attempt's processes; see `crashes.py`.
    """

    assignment: Assignment
    started_at: float
    printed: PrintBuffer
    stopwatch: Stopwatch
    records_in: int = 0
    records_out: int = 0
    forgotten: bool = False
    ranges: str = ""
    blob_paths: dict[str, str] = field(default_factory=dict)
    held: AsyncExitStack = field(default_factory=AsyncExitStack)
    inline: Mapping[str, bytes] = field(default_factory=dict)
    has_files: bool = True
    devices: tuple[int, ...] = ()
    check: Check | None = None
    is_waiting: bool = False
    counters: Counters = ()
    timing: Timing | None = None
    variables: ProcessVariables = NO_VARIABLES
    crashes: list[MarkedCall] = field(default_factory=list)

    def report(self, progress: Progress) -> None:
        self.records_in = progress.records_in
        self.records_out = progress.records_out
        self.counters = progress.counters
        self.record_timing(progress.timing)

    def record_timing(self, in_worker: Timing | None) -> None:
        """Update the attempt's timing from the worker's measurements and the node's own."""
        if in_worker is not None:
            self.timing = with_node(in_worker, self.stopwatch.timing())

    def attach_timing(self, outcome: Outcome) -> Outcome:
        """Return a task's completion report with its timing set to this attempt's measurements.

        This replaces any timing that was restored from the cache.
        """
        if isinstance(outcome, InputsLost):
            return outcome
        timing = self.timing and self.timing.plus(Timing(storing=self.stopwatch.timing().storing))
        return msgspec.structs.replace(outcome, timing=timing)
