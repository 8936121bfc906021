"""Builds the phrases that describe a write in a table's history, such as its row count.

Pure: it does no I/O and reads no clock.
"""

from peerdisco.messages import TableChange
from peerdisco.spec.table_changes import APPEND, REPLACE_PARTITIONS, REPLACE_WHERE, UPSERT

REPLACED_TABLE = "replaced the table"


def summarize_write(change: TableChange | None, written_rows: int | None) -> str:
    """Describe a write, given the number of rows in its new files, if that is known."""
    change = change or TableChange()
    if change.mode == APPEND:
        return f"appended {_rows(written_rows)}"
    if change.mode == REPLACE_PARTITIONS:
        return f"replaced partitions with {_rows(written_rows)}"
    # A merge also rewrites the rows that stay, so the client counts the added and removed rows.
    if change.mode == UPSERT:
        replaced = f", replacing {change.replaced_rows:,}" if change.replaced_rows else ""
        return f"upserted {_rows(change.new_rows)}{replaced}"
    if change.mode == REPLACE_WHERE:
        if change.new_rows == 0:
            return f"deleted {_rows(change.replaced_rows)}"
        return f"replaced {_rows(change.replaced_rows)} with {_rows(change.new_rows)}"
    if change.snapshot is not None:
        return f"rewrote the table with {_rows(written_rows)}"
    return f"{REPLACED_TABLE} with {_rows(written_rows)}" if written_rows else ""


def _rows(count: int | None) -> str:
    if count is None:
        return "rows"
    return "1 row" if count == 1 else f"{count:,} rows"
