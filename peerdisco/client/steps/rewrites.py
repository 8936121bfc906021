"""Tracks the tables that a scheduled run has read, in order to recognize its rewrites.

A *rewrite* replaces or upserts a table that the run has read earlier. The new rows may have been
computed from the old rows, as in a running total, so repeating the run could count its interval
twice. Looking for a missing table is a read too, because the next run would find that table.
Next: `appends.py`, which announces rewrites like appends.
"""

from collections.abc import Iterable
from contextlib import AbstractContextManager
from contextvars import ContextVar

from peerdisco.client.steps.current import Steps, is_peeking
from peerdisco.client.table_ids import is_within, table_id
from peerdisco_common.contexts import assigned

_is_rewrite: ContextVar[bool | None] = ContextVar("is_rewrite", default=None)


def note_reads(tables: Iterable[str]) -> None:
    """Note that the program reads these tables. Outside a schedule, they are not even iterated."""
    if _is_rewrite.get() is None and not is_peeking():
        Steps.current.note_reads(filter(None, tables))


def was_read(table: str) -> bool:
    """Return True if the scheduled program has read a table, or a file in the table's folder."""
    return any(is_within(location, table) for location in Steps.current.list_reads())


def classified_write(*, is_rewrite: bool) -> AbstractContextManager[None]:
    """Declare whether the write in a `with` block is a rewrite.

    The write's own inspections of its target do not count as reads.
    """
    return assigned(_is_rewrite, is_rewrite)


def is_rewrite(target: str) -> bool:
    """Return True if replacing rows in the location `target` would be a rewrite."""
    declared = _is_rewrite.get()
    return was_read(table_id(target)) if declared is None else declared
