"""Marks an attempt as stopped, so that its program can clean up but cannot change the cluster.

The mark is a file, because the program's child processes must see it too, and because the program
may install its own handler for SIGTERM. Whoever creates the file sends that signal afterwards.
"""

from __future__ import annotations

import os
from pathlib import Path

from peerdisco.client.runs.current import Attempt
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
