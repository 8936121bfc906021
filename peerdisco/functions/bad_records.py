"""Lets peerdisco's own functions skip a bad record, in any stage or thread of a task.

This is internal. A user's map function simply raises an exception. See `worker/bad_records.py`.
"""

from peerdisco.functions.task import Task


def are_allowed() -> bool:
    """Return True if the running task may skip bad records under `max_bad_records`.

    Returns False outside a task.
    """
    watcher = Task.unasked.watcher if Task.unasked else None
    return watcher is not None and watcher.skips


def count_entry_as(records: int) -> None:
    """Count the input entry that was just read as `records` records instead of one.

    A fractional `max_bad_records` is applied to the total number of records.
    """
    if Task.unasked is not None and Task.unasked.watcher is not None:
        Task.unasked.watcher.unread += records - 1


def set_aside(
    error: Exception,
    record: object,
    *,
    count: int = 1,
    file: str = "",
    line: int = 0,
    row: int = 0,
) -> None:
    """Report a bad record that the caller is going to skip.

    Args:
        error: A BadRow means that a reader could not parse the record, and so never yields it;
            it is then added to the records that the task has read.
        record: The record, or its text.
        count: The number of rows, if the record is a batch.
        file: The name of its file. Without `file`, `line` and `row`, the place is that of the entry
            that the task has read last.
        line: Its line in the file, from 1.
        row: Its first row in a file without lines, from 1.

    Raises `error` if the job allows no bad records or the record is not to blame, as for a
    transient error; and TooManyBadRecords.
    """
    if Task.unasked is None or Task.unasked.watcher is None:
        raise error
    Task.unasked.watcher.set_aside(error, record, count=count, file=file, line=line, row=row)
