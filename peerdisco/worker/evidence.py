"""Decides whether a row is at fault for a failed call, so that `max_bad_records` may skip it.

An error about a value blames its row at once. Any other error may come from a lost connection or a
broken device, so the function must prove that it still works. Here, the proof is its next call.
Parallel steps may repeat calls, and use `dataset/execution/repeats.py` instead.
"""

import enum
import sys
import traceback
from collections.abc import Callable, Iterable, Iterator
from typing import Any

from peerdisco.errors import BadQuery
from peerdisco.program import cloudpickle_internals
from peerdisco.program.modules import is_own_module
from peerdisco.spec.calls.timed_calls import name_skip_counter, name_success_counter
from peerdisco.spec.running_task import RUNNING
from peerdisco.worker.failure import (
    BAD_CONTENT,
    add_note,
    blame_record,
    is_damaged_image,
    is_fault_of_record,
    last_line,
)
from peerdisco.worker.inputs.ranged_file import InputError

VALUE_ERRORS = (
    ValueError,
    LookupError,
    TypeError,
    AttributeError,
    ArithmeticError,
    AssertionError,
    BadQuery,
)
NOT_SKIPPED = (
    "max_bad_records does not skip the row, because the cause may be an outage or a broken device: "
    "{reason}. If the row is at fault, use `raise ValueError(...) from error` in the function."
)


class Blame(enum.Enum):
    """What an exception says about its cause."""

    ROW = "the error is about a value"
    UNKNOWN = "the row is at fault only if the function still works"
    ELSEWHERE = "the error is never skipped"


class Evidence:
    """Follows the calls of one step in one task. `number` identifies the step within its job."""

    def __init__(self, number: int, step: str) -> None:
        self._counts = RUNNING.counts
        self._succeeded = name_success_counter(number)
        self._skipped = name_skip_counter(number, step)
        self._suspect: Exception | None = None
        """The error of a skipped row for which the evidence is still missing."""
        self._counts.setdefault(self._succeeded, 0)

    def call[T](self, function: Callable[..., T], *arguments: Any, rows: int = 1) -> T:
        """Call a function, and mark its exception with the verdict for `is_fault_of_record`.

        `rows` is the number of rows that a failure skips. It is 0 for a batch that will be split.
        """
        try:
            result = function(*arguments)
        except Exception as error:
            if rows:
                self.note_failure(error, rows)
            raise
        self.note_success()
        return result

    def note_success(self) -> None:
        self._suspect = None
        self._counts[self._succeeded] = 1

    def note_failure(self, error: Exception, rows: int) -> None:
        """Mark an exception with the verdict for `is_fault_of_record`."""
        blame = find_blame(error)
        if blame is not Blame.ELSEWHERE and self._suspect is not None:
            reason = f"the call before it has failed too ({last_line(self._suspect)})"
            refuse_to_skip(error, reason)
        elif blame is not Blame.ELSEWHERE:
            self.count_skipped(rows)
            if blame is Blame.UNKNOWN:
                self._suspect = release_frames(error)

    def count_skipped(self, rows: int) -> None:
        self._counts[self._skipped] = self._counts.get(self._skipped, 0) + rows

    def follow[T](self, outputs: Iterable[T]) -> Iterator[T]:
        """Pass the step's outputs on, and then `finish`."""
        yield from outputs
        self.finish()

    def finish(self) -> None:
        """Raise the error of a skipped row whose evidence can no longer arrive."""
        if self._suspect is not None:
            raise refuse_to_skip(self._suspect, "no later call of its task has succeeded")


def refuse_to_skip(error: Exception, reason: str) -> Exception:
    """Mark and return an exception as no fault of its row, with advice for the user."""
    blame_record(error, is_bad_record=False)
    add_note(error, NOT_SKIPPED.format(reason=reason))
    return error


def release_frames(error: Exception) -> Exception:
    """Free the variables of a failed call, such as its tensors, so that the next call has room."""
    traceback.clear_frames(error.__traceback__)
    return error


def find_blame(error: Exception) -> Blame:
    """Return what a function's exception says about its row, and mark whether it may be skipped."""
    from peerdisco.worker.calls.classification import Cause, classify  # Most calls succeed.

    retry_on = RUNNING.facts.retry_on if RUNNING.facts else ()
    diagnosis = classify(error, 0.0)
    is_declared = type(error) is ValueError and error.__cause__ is not None
    is_rejected = diagnosis.cause is Cause.REJECTED and bool(diagnosis.message)
    if is_rejected and isinstance(error, OSError):  # requests and urllib raise one for HTTP 404.
        blame_record(error, not isinstance(error, (InputError, *retry_on)))
    elif diagnosis.cause is Cause.THROTTLED and not is_declared:
        refuse_to_skip(error, "the server has asked for a pause")
    may_skip = is_fault_of_record(error, retry_on)
    blame_record(error, may_skip)
    if not may_skip:
        return Blame.ELSEWHERE
    is_local = diagnosis.cause is Cause.OTHER
    is_evident = is_declared or is_rejected or (is_local and _is_about_values(error))
    return Blame.ROW if is_evident else Blame.UNKNOWN


def _is_about_values(error: Exception) -> bool:
    if isinstance(error, ExceptionGroup):
        return all(map(_is_about_values, error.exceptions))
    is_damaged = type(error).__name__ in BAD_CONTENT or is_damaged_image(error)
    return isinstance(error, VALUE_ERRORS) or is_damaged or _is_of_program(error)


def _is_of_program(error: Exception) -> bool:
    """Return True if the user's program, and not a library, defines an exception's class."""
    name = type(error).__module__
    if name in sys.modules:
        return name not in sys.stdlib_module_names and is_own_module(name)
    # The program's modules arrive by value. So does the class, unless a function defines it.
    frames = traceback.walk_tb(error.__traceback__)
    is_running = any(frame.f_globals.get("__name__") == name for frame, _ in frames)
    return is_running or type(error) in cloudpickle_internals.class_ids()
