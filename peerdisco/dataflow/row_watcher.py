"""How peerdisco's readers tell a task where they are, and which rows are bad. Pure.

Outside a task there is no watcher, and a bad row is an error. Next: `worker/bad_records.py`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from peerdisco.dataflow.errors import BadRow
from peerdisco.spec.running_task import RUNNING, RowWatcher


def skipping_watcher() -> RowWatcher | None:
    """The running task, if it sets bad rows aside."""
    watcher = RUNNING.watcher
    return watcher if watcher is not None and watcher.skips else None


@contextmanager
def at_lines(name: str, line: Callable[..., int]) -> Iterator[None]:
    """Let the task ask for a reader's line, which unlike telling it costs nothing for each row.

    If the entries are tables, `line` may be given the number of a row in the last one.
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
