"""Finds out whether a row is at fault for a failed call of a parallel step, by repeating calls.

After an error that `worker/evidence.py` cannot attribute, the last successful call is repeated as a
*control*.

- If the control works, the failed call is tried once more, since its cause may have passed. After a
  second failure, its row is bad.
- If the control fails, the process is broken and ends, so `watching.py` searches for the row as
  after a crash. A call is suspected only if it follows a success in the same run of the task.
- A process in which no call works blames no row, and its task is retried.

The row of a task's first call has no such control. The step's first successful call on each node is
therefore stored in a file, from which other tasks and processes take their first control.
"""

import os
import pickle
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from itertools import takewhile
from pathlib import Path
from typing import Any, ClassVar

import pyarrow as pa

from peerdisco.dataflow.columns.tables import copy_table
from peerdisco.dataset.execution.image_frames import has_open_images
from peerdisco.program import enums
from peerdisco.spec.bad_records import TooManyBadRecords
from peerdisco.spec.running_task import RUNNING
from peerdisco.worker.evidence import Blame, Evidence, find_blame, refuse_to_skip, release_frames
from peerdisco.worker.failure import blame_process, last_line
from peerdisco.worker.process.call_marks import CallMarks

type Saved = bytes | pa.Table | None
"""A call's arguments as they were before the call: pickled, a batch, or None if they are lost."""

FAILURES_MAX = 50
"""A task is retried once this many of its rows have failed before any success of its process."""
TRUSTED_CONTROLS = 1
"""A function that caches its results passes every control, even during an outage. A task therefore
runs again in another process if it ends after more controls than this, with no new success."""
NO_SUCCESS = "its process has not shown that other rows still work"


class Repeats(Evidence):
    """The evidence for one parallel step in one task.

    Args:
        block: The step's block in `marks`.
        is_warm: Whether a call of the step has succeeded in an earlier task of this process.
    """

    _controls: ClassVar[Counter[Path | None]] = Counter()
    """How many rows each step has blamed in this process since its last new success."""

    def __init__(
        self, number: int, step: str, marks: CallMarks, block: int, *, is_warm: bool
    ) -> None:
        super().__init__(number, step)
        folder = RUNNING.facts.job_folder if RUNNING.facts else None
        self._path = folder / f"control-{number}" if folder else None
        self._marks = marks
        self._block = block
        self._is_warm = is_warm
        self._control: Saved = None
        self._has_success = False
        self._first_failure = b""
        """The mark of the first call that has failed since the function was last seen to work."""
        self._failures = 0
        self._must_retry = False
        self._unproven: list[Saved] = []
        """The calls whose rows were skipped before the process had a success."""

    def warm_up(self, function: Callable[..., Any]) -> None:
        """Prove that the process works before it meets a row that may have broken another one."""
        self._repeat(function, self._load_control())

    def call[T](self, function: Callable[..., T], *arguments: Any, rows: int = 1) -> T:
        saved = _save(arguments)
        before = dict(self._counts)
        try:
            result = function(*arguments)
        except Exception as error:
            if not self._deserves_second_try(function, saved, error, rows):
                raise
            first_error = last_line(error)
        else:
            return self._keep(function, saved, result)
        _reset(self._counts, before)
        try:
            result = function(*_restore(saved))
        except Exception as error:
            if find_blame(error) is not Blame.ELSEWHERE:
                self.count_skipped(rows)
            if last_line(error) != first_error:  # A bad row would fail in the same way again.
                self._controls[self._path] += TRUSTED_CONTROLS
            raise
        return self._keep(function, saved, result)

    def follow[T](self, outputs: Iterable[T]) -> Iterator[T]:
        try:
            yield from takewhile(lambda _: not self._must_retry, outputs)
        except TooManyBadRecords:
            if self._suspect is None:  # Otherwise, the count includes rows that may be good.
                raise
        if self._suspect is not None:
            raise blame_process(refuse_to_skip(self._suspect, NO_SUCCESS))
        is_doubtful = self._failures and self._controls[self._path] > TRUSTED_CONTROLS
        if is_doubtful and not self._marks.crashes:
            self._marks.crash(self._block, b"", "only repeated calls have succeeded")

    def _deserves_second_try(
        self, function: Callable[..., Any], saved: Saved, error: Exception, rows: int
    ) -> bool:
        """Judge a failed call. The process ends if it turns out to be broken."""
        blame = find_blame(error)
        if blame is Blame.UNKNOWN:
            self._first_failure = self._first_failure or self._marks.read(self._block)
        if blame is Blame.UNKNOWN and rows:
            self._failures += 1
            if len(self._unproven) >= FAILURES_MAX:
                blame_process(
                    refuse_to_skip(error, f"{FAILURES_MAX} rows before it have failed too")
                )
                return False
            release_frames(error)
            if not self._repeat(function, self._load_control()):
                self._give_up_process(saved, error)
            elif saved is not None:
                self._controls[self._path] += 1
                return True
        if blame is not Blame.ELSEWHERE:
            self.count_skipped(rows)
        return False

    def _give_up_process(self, saved: Saved, error: Exception) -> None:
        """End a process that once worked. A new process goes on, since later rows may succeed."""
        if self._has_success or self._is_warm:
            reason = f"the function stopped working after {last_line(error)}"
            self._marks.crash(
                self._block, self._first_failure if self._has_success else b"", reason
            )
        self._suspect = self._suspect or error
        self._unproven.append(saved)

    def _keep[T](self, function: Callable[..., Any], saved: Saved, result: T) -> T:
        """Note a successful call, and judge the rows that have failed before it."""
        if not self._has_success:
            self._store_control(saved)
        self._control = self._control if saved is None else saved
        self._has_success = True
        self._first_failure = b""
        self._failures = 0
        del self._controls[self._path]
        self._counts[self._succeeded] = 1
        if self._unproven and not self._must_retry:
            # If a skipped row works now, it was good, and only a retry can bring it back.
            has_good_row = any(self._repeat(function, call) for call in self._unproven)
            self._must_retry = has_good_row or not self._repeat(function, self._control)
            self._suspect = self._suspect if self._must_retry else None
            self._unproven.clear()
        return result

    def _repeat(self, function: Callable[..., Any], saved: Saved) -> bool:
        """Repeat a call, and return True if it succeeds. Its result and counters are discarded."""
        if saved is None:
            return False
        side_results = RUNNING.facts.side_results if RUNNING.facts else {}
        counts_before, results_before = dict(self._counts), dict(side_results)
        try:
            function(*_restore(saved))
        except Exception:
            return False
        finally:
            _reset(self._counts, counts_before)
            _reset(side_results, results_before)
        self._has_success = True
        self._first_failure = b""
        return True

    def _load_control(self) -> Saved:
        if self._control is None and self._path is not None:
            with suppress(OSError):
                self._control = pickle.loads(self._path.read_bytes())  # noqa: S301 - the job's own
        return self._control

    def _store_control(self, saved: Saved) -> None:
        if saved is None or self._path is None or self._path.exists():
            return
        temporary = Path(f"{self._path}.{os.getpid()}")
        with suppress(OSError):  # Without the file, a task may need a retry.
            # A slice would be pickled with all of its table.
            temporary.write_bytes(
                pickle.dumps(saved if type(saved) is bytes else copy_table(saved))
            )
            temporary.replace(self._path)


def _reset[T](values: dict[str, T], before: dict[str, T]) -> None:
    values.clear()
    values.update(before)


def _save(arguments: tuple[Any, ...]) -> Saved:
    """Preserve a call's arguments, which the function may change."""
    if len(arguments) == 1 and isinstance(arguments[0], pa.Table):
        return arguments[0]
    if has_open_images(arguments):
        return None
    try:
        return enums.dumps(arguments)
    except Exception:  # A row from an earlier step may hold an open file.
        return None


def _restore(saved: Saved) -> tuple[Any, ...]:
    return pickle.loads(saved) if isinstance(saved, bytes) else (saved,)  # noqa: S301 - see `_save`
