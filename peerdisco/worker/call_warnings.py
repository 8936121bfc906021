"""Captures the Python warnings of a user's function, so that its task can report them.

The worker's warning filters still apply, and a call that records or logs its warnings keeps them.
`peerdisco/spec/calls/call_warnings.py` defines the format of the reports.
"""

import os
import sys
import warnings
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from traceback import walk_stack
from typing import ClassVar, TextIO

from peerdisco.spec.calls.call_warnings import CALL_WARNS, CallWarning
from peerdisco.worker.messages import escape_surrogates

TASK_WARNINGS_MAX = 20
"""The most warnings that one task reports; further ones are only printed."""


class _Current:
    """Holds the warnings of the running map task.

    This is not a context variable, because the user's function may start threads.
    """

    reported: ClassVar[dict[str, None] | None] = None


@contextmanager
def reported_in(reported: dict[str, None]) -> Iterator[None]:
    """Collect the Python warnings from the `with` block in `reported`.

    This works only if the process has called `intercept`.
    """
    _Current.reported = reported
    try:
        yield
    finally:
        _Current.reported = None


def intercept() -> None:
    """Replace `warnings.showwarning`, so that the warnings of calls go to their task."""
    show_as_usual = warnings.showwarning
    pid = os.getpid()

    def show(
        message: Warning | str,
        category: type[Warning],
        filename: str,
        lineno: int,
        file: TextIO | None = None,
        line: str | None = None,
    ) -> None:
        reported = _Current.reported if file is None and os.getpid() == pid else None
        if reported is None or not _report(
            reported, _describe_warning(str(message), category, filename, lineno)
        ):
            show_as_usual(message, category, filename, lineno, file, line)

    warnings.showwarning = show


def _describe_warning(message: str, category: type[Warning], file: str, line: int) -> CallWarning:
    frames = (frame for frame, _ in walk_stack(None) if frame.f_code.co_filename == file)
    module = next((str(frame.f_globals.get("__name__", "")) for frame in frames), "")
    name = f"{category.__module__}.{category.__name__}".removeprefix("builtins.")
    return CallWarning(name, message, str(file), max(0, line or 0), module)


def _report(reported: dict[str, None], warning: CallWarning) -> bool:
    """Add a warning to `reported`, and return False if there are already too many."""
    text = escape_surrogates(warning.text())
    if text not in reported:
        if len(reported) >= TASK_WARNINGS_MAX:
            return False
        reported[text] = None
        # Print a line now, since the task reports only at its end, which may be late or never.
        first_line = warning.message.partition("\n")[0]
        with suppress(Exception):  # the call may have closed or replaced the stream
            sys.stderr.write(f"{CALL_WARNS}{warning.category}: {first_line}\n")
    return True
