"""Marks an attempt of a run as stopped.

The attempt's program can then still clean up, but it cannot change the cluster.

The mark is a file, because the program's child processes must see it too, and because the program
may install its own handler for SIGTERM. Whoever creates the file sends that signal afterwards,
unless the signal has already arrived from elsewhere.
"""

import os
import signal
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

from peerdisco.client.steps.current import Attempt
from peerdisco.errors import PeerdiscoError


def mark_stopped(attempt: Attempt) -> bool:
    """Mark an attempt as stopped, and return False if it was already marked.

    Raises OSError, in which case the caller must kill the program without a grace period.
    """
    try:
        Path(attempt.stop_file).touch(exist_ok=False)
    except FileExistsError:
        return False
    return True


def is_stopped(attempt: Attempt) -> bool:
    """Return True if the attempt's program has been asked to stop."""
    return os.path.exists(attempt.stop_file)


def refuse_if_stopped(attempt: Attempt) -> None:
    """Raise PeerdiscoError if the attempt's program has been asked to stop."""
    if is_stopped(attempt):
        raise PeerdiscoError(
            f"the run {attempt.run} is being stopped, so this attempt can no longer change "
            "anything in the cluster. Clean up only outside the cluster after SIGTERM"
        )


def mark_stopped_on_sigterm(attempt: Attempt) -> None:
    """Wrap future SIGTERM handlers so that they first mark the attempt as stopped.

    The signal may bypass the launcher, as when an administrator sends it. A handler that exits with
    status 0 must not turn half a load into a success.
    """
    install, program = signal.signal, os.getpid()

    def with_mark(handler: Callable[..., Any]) -> Callable[..., Any]:
        def mark_and_handle(*arguments: Any) -> Any:
            if os.getpid() == program:  # A pool ends its forked workers with the same signal.
                with suppress(OSError):
                    mark_stopped(attempt)
            return handler(*arguments)

        return mark_and_handle

    def install_with_mark(signalnum: int, handler: Any) -> Any:
        is_marked = signalnum == signal.SIGTERM and callable(handler)
        return install(signalnum, with_mark(handler) if is_marked else handler)

    # A job that refers to the function must pickle only its name.
    install_with_mark.__module__ = install_with_mark.__qualname__ = "signal"
    signal.signal = install_with_mark
