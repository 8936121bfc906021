"""Shortens the tracebacks of users' mistakes, so that they end at the user's own line."""

import sys
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from functools import wraps
from inspect import isfunction
from opcode import opname
from traceback import walk_tb
from types import FrameType

from peerdisco.errors import PeerdiscoError

_OPERATORS = ("__getattr__", "__getitem__", "__len__", "__iter__", "__bool__")
_MISTAKES = (TypeError, ValueError, AttributeError)
_SHORTENED = "_peerdisco_shortened"
"""Marks an expected error, whose shortened traceback no longer shows the `raise` statement."""
_FROM_TASK = "_peerdisco_from_task"
"""Marks an error of a task that has run in this process."""


def with_short_traceback[**P, T](function: Callable[P, T]) -> Callable[P, T]:
    """Decorate a public function so that expected errors omit peerdisco's internal frames.

    An unexpected exception keeps its whole traceback, which a bug report needs.
    """

    @wraps(function)
    def call(*arguments: P.args, **named: P.kwargs) -> T:
        try:
            return function(*arguments, **named)
        except BaseException as error:
            # The notes of an interrupt name the job that the program was waiting for.
            is_waiting = isinstance(error, KeyboardInterrupt) and hasattr(error, "__notes__")
            if is_waiting or (is_expected(error) and not has_foreign_frame(error)):
                error.__traceback__ = None
                if type(error) in _MISTAKES:
                    vars(error)[_SHORTENED] = True
            elif _FROM_TASK in vars(error):
                _keep_frames_of_task(error)
            raise

    return call


def with_short_tracebacks[T](cls: type[T]) -> type[T]:
    """Apply `with_short_traceback` to every public method of a class."""
    for name, member in list(vars(cls).items()):
        if isfunction(member) and (name in _OPERATORS or not name.startswith("_")):
            setattr(cls, name, with_short_traceback(member))
    return cls


@contextmanager
def running_task() -> Iterator[None]:
    """Let `with_short_traceback` omit the frames that lead to the user's function in a block."""
    try:
        yield
    except Exception as error:
        vars(error)[_FROM_TASK] = True
        raise


def _keep_frames_of_task(error: BaseException) -> None:
    """Start a traceback at the user's function, or drop it if the error is about the data."""
    entry = error.__traceback__
    while entry is not None and not _is_foreign(entry.tb_frame, ("duckdb", "pyarrow")):
        entry = entry.tb_next
    if entry is not None or type(error).__module__.startswith("peerdisco"):
        error.__traceback__ = entry


def is_expected(error: BaseException) -> bool:
    """Return True if the error was raised on purpose, to report a mistake or a failed job."""
    if type(error) in _MISTAKES and _was_raised_on_purpose(error):
        return True
    # A function's exception from a node has the JobError as its cause.
    return isinstance(error, PeerdiscoError) or isinstance(error.__cause__, PeerdiscoError)


def _was_raised_on_purpose(error: BaseException) -> bool:
    """Return True if the error comes from a `raise` statement, and not from a failed operation."""
    if _SHORTENED in vars(error):
        return True
    last = error.__traceback__
    while last is not None and last.tb_next is not None:
        last = last.tb_next
    return (
        last is not None and opname[last.tb_frame.f_code.co_code[last.tb_lasti]] == "RAISE_VARARGS"
    )


def has_foreign_frame(error: BaseException, libraries: Collection[str] = ()) -> bool:
    """Return True if the error has passed through a user's function, as in an inline job.

    All code is foreign except for peerdisco, the standard library and `libraries`.
    """
    return any(_is_foreign(frame, libraries) for frame, _ in walk_tb(error.__traceback__))


def _is_foreign(frame: FrameType, libraries: Collection[str]) -> bool:
    package = frame.f_globals.get("__name__", "").partition(".")[0]
    is_known = package in sys.stdlib_module_names or package in libraries
    return not (is_known or package.startswith("peerdisco"))
