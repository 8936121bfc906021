"""Lets the built-in readers report their current line and bad rows to the running task.

Pure: it does no I/O and reads no clock.

Outside a task there is no watcher, and a bad row is an error. See `worker/bad_records.py`.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from peerdisco.dataflow.errors import BadRow
from peerdisco.spec.running_task import RUNNING, RowWatcher


def skipping_watcher() -> RowWatcher | None:
    """Return the running task's row watcher if the job skips bad rows, and otherwise None."""
    watcher = RUNNING.watcher
    return watcher if watcher is not None and watcher.skips else None


@contextmanager
def at_lines(name: str, line: Callable[..., int]) -> Iterator[None]:
    """Register a function that returns a reader's current line number, for the block's duration.

    The task calls it only when needed, so there is no cost per row. If the entries are tables,
    `line` may be passed the number of a row in the latest table.
    """
    watcher = RUNNING.watcher
    if watcher is not None:
        watcher.follow(name, line)
    try:
        yield
    except Exception as error:
        if isinstance(error, BadRow) or isinstance(error.__cause__, BadRow):
            watcher = None  # it stays at this line, for the task's error
        raise
    finally:
        if watcher is not None:
            watcher.follow(name, None)
