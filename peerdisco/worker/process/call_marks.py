"""Marks the call that a dataset's task is making, as `spec/calls/call_marks.py` describes.

The worker also samples the marks every second, to find a step that keeps its task busy for long.
"""

import _thread
import faulthandler
import mmap
import os
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from itertools import chain, islice
from typing import Any, BinaryIO, ClassVar

from peerdisco.spec.calls.call_marks import BLOCK, BLOCK_BYTES, BROKEN, MarkedCall
from peerdisco.spec.reports.counters import BUSY, Counters
from peerdisco.spec.reports.masking import Mask
from peerdisco.spec.running_task import RUNNING

FIRST_CALL_FACTOR = 5
"""A first call may take this many times its timeout, because many models warm up then."""
QUICK_ROW_S = 20e-6
TIMED_ROWS = 256
UNMARKED_ROWS = 8192
"""After timed rows that were quick, this many pass without marks, whose cost would show."""


class CallMarks:
    """The marks of one task. Without a `path`, they stay in memory, and calls have no timeout.

    Attributes:
        crashes: The calls that have ended earlier processes of the same attempt.
        sampled: The names of the steps whose time is sampled, by block.
    """

    current: ClassVar[CallMarks | None] = None
    """The marks of the running task, if this is the worker process of a node."""

    def __init__(
        self, path: str = "", crashes: Sequence[MarkedCall] = (), *, is_retry: bool = False
    ) -> None:
        self.is_retry = is_retry
        self.crashes = crashes
        self.sampled: dict[int, str] = {}
        self._path = path
        self._file: BinaryIO | None = None
        self._memory: mmap.mmap | bytearray = bytearray(BLOCK_BYTES)
        self._numbers = memoryview(self._memory).cast("q")
        self._busy_s: dict[str, float] = {}
        self._sampled_at: float | None = None
        self._timer_lock = _thread.allocate_lock()
        self._timeout_s = 0.0
        self._builds = 0

    @classmethod
    def open(cls, functions: int) -> CallMarks:
        """Return the running task's marks, with the blocks 1 to `functions`. Raises OSError."""
        marks = cls.current
        if marks is None or marks.is_open:  # A function may run a query inline.
            marks = cls()
        marks._create(functions)
        return marks

    @property
    def is_open(self) -> bool:
        return self._file is not None

    def _create(self, functions: int) -> None:
        self._memory = bytearray(BLOCK_BYTES * (functions + 1))
        if self._path:
            self._file = open(self._path, "w+b")  # noqa: SIM115 - see `close`
            self._file.write(self._memory)
            self._file.flush()
            self._memory = mmap.mmap(self._file.fileno(), 0)
        self._numbers = memoryview(self._memory).cast("q")
        self._numbers[1] = functions + 1

    def close(self) -> None:
        self.sampled = {}
        if self._file is not None:
            with suppress(OSError):  # The node removes the job's whole folder in the end.
                os.remove(self._path)
                self._file.close()
            self._file = None

    def describe(self, block: int, first: int, rows: int, text: bytes, *, may_skip: bool) -> None:
        """Describe the next call of a function. See `MarkedCall`."""
        BLOCK.pack_into(self._memory, block * BLOCK_BYTES, first, rows, may_skip, text)

    def read(self, block: int) -> bytes:
        """Return the description of a function's latest call, for `crash`."""
        return bytes(self._memory[block * BLOCK_BYTES : (block + 1) * BLOCK_BYTES])

    def crash(self, block: int, call: bytes, reason: str) -> None:
        """End the process as if a `call` had crashed it, so that the node runs the task again.

        An empty `call` suspects no row. This returns if the task has no process of its own.
        """
        if self._file is None:
            return
        call = call or BLOCK.pack(-1, 0, True, b"a task began")
        self._memory[block * BLOCK_BYTES : (block + 1) * BLOCK_BYTES] = call
        self._numbers[0] = block
        with suppress(OSError):
            self._file.write(BROKEN + Mask.current.apply(reason).encode(errors="backslashreplace"))
            self._file.flush()
        os._exit(1)

    def run(
        self,
        block: int,
        timeout_s: float,
        function: Callable[..., Any],
        *arguments: Any,
        is_first: bool = False,
    ) -> Any:
        """Call a function while its block is marked. The process exits after a nonzero timeout."""
        outer = self._numbers[0]
        self._numbers[0] = block
        if timeout_s:
            with self._timer_lock:
                self._timeout_s = timeout_s
                self._reset_timer(is_first=is_first)
        try:
            return function(*arguments)
        finally:
            if timeout_s:
                with self._timer_lock:
                    self._timeout_s = 0.0
                    self._reset_timer()
            self._numbers[0] = outer

    @contextmanager
    def building(self) -> Iterator[None]:
        """Suspend the running call's timeout and mark while a `per_process` object is built.

        No row is to blame for a model that crashes or is slow to load. Any thread may build the
        object. The call then continues as a first call, because it is the object's first one.
        """
        self._count_builds(1)
        try:
            yield
        finally:
            self._count_builds(-1)

    def _count_builds(self, change: int) -> None:
        if RUNNING.is_forked:  # A child has no timer thread, and would wait for it forever.
            return
        with self._timer_lock:
            self._builds += change
            self._numbers[2] = self._builds
            if self._timeout_s:
                self._reset_timer(is_first=True)

    def _reset_timer(self, *, is_first: bool = False) -> None:
        if self._file is None:
            return
        if self._builds or not self._timeout_s:
            faulthandler.cancel_dump_traceback_later()
            return
        limit_s = self._timeout_s * (FIRST_CALL_FACTOR if is_first else 1)
        # This timer works even if native code holds the interpreter's lock.
        faulthandler.dump_traceback_later(limit_s, file=self._file, exit=True)

    def count(self, block: int, rows: Iterable[Any], *, is_last_try: bool) -> Iterator[Any]:
        """Pass rows on to a function, and mark each row until the next one is requested.

        This is cheaper than `run`, but the mark also covers the use of the call's result. Most rows
        of a very quick function stay unmarked, unless a crash would fail the job or has happened.
        """
        remaining = iter(rows)

        def split() -> Iterator[Iterable[Any]]:
            first = 0
            for row in remaining:
                began = time.monotonic()
                yield self._mark_each(block, chain([row], islice(remaining, TIMED_ROWS - 1)), first)
                first += TIMED_ROWS
                is_quick = time.monotonic() - began < TIMED_ROWS * QUICK_ROW_S
                if is_quick and not (is_last_try or self.is_retry):
                    yield islice(remaining, UNMARKED_ROWS)
                    first += UNMARKED_ROWS

        return chain.from_iterable(split())

    def _mark_each(self, block: int, rows: Iterable[Any], first: int) -> Iterator[Any]:
        numbers = self._numbers
        position = block * BLOCK_BYTES // numbers.itemsize
        for numbers[position], row in enumerate(rows, first):
            outer = numbers[0]
            numbers[0] = block
            yield row
            numbers[0] = outer

    def sample(self, now: float) -> Counters:
        """Add the time since the last sample to the running step, and return all steps' seconds."""
        step = self.sampled.get(self._numbers[0])
        if step and self._sampled_at is not None:
            self._busy_s[step] = self._busy_s.get(step, 0.0) + now - self._sampled_at
        self._sampled_at = now
        return tuple((BUSY + step, int(seconds)) for step, seconds in self._busy_s.items())
