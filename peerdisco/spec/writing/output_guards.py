"""The rules that keep a write without a `mode` from erasing a table.

Pure: it does no I/O and reads no clock.

Such a write creates a table. It also replaces a table whose last write has replaced it without
reading it, provided that no partition is dropped. A tag's history records the kind of each write.
A folder has the record `APPENDED` instead.

The client applies these rules before it submits the job (`client/jobs/write_modes.py`). The commit
applies them again, because only the commit knows the new partitions and sees concurrent writes, and
because some folders are visible only to the nodes. `JobSpec.output_guard` selects the rules.
"""

from collections.abc import Collection, Iterable, Sequence
from typing import TYPE_CHECKING

from peerdisco.spec.table_changes import (
    APPEND,
    REPLACE,
    REPLACING,
    REPLACING_ALL,
    REWRITE,
    PartName,
    in_partitions,
    parse_part_path,
)
from peerdisco.spec.writing.write_summaries import REPLACED_TABLE

if TYPE_CHECKING:
    from peerdisco_common.rest.messages import TagEvent
    from peerdisco_dht.tags.messages import Event

TABLE = "table"
"""The write may replace a table under the rules of this module."""
ROWS = "rows"
"""The write may have only the rows of one interval, so it may only create a table."""

REFUSAL = "a write without a mode would erase "
"""Clients recognize the error of a commit by these words."""
READS_TARGET = (
    f"{REFUSAL}the rows that it reads from that table and does not return. Pass mode='append' to "
    "add the result to the table, or mode='replace' to keep only the result. Nothing was written"
)
APPENDED = "00000000-0000000000000000"
"""An empty record in a folder's ledger, which exists unless the last write replaced all parts."""


class Refusal(ValueError):
    """A commit has refused to erase rows."""


def find_last_write(events: Iterable[Event | TagEvent]) -> str:
    """Return the kind of the write that a tag's entries come from, given its newest events first.

    Returns "" if the history does not tell, as after a tag was copied or restored from a backup.
    """
    restored_version = None
    for event in events:
        if restored_version is not None and event.version > restored_version:
            continue
        if event.what == "revert":
            restored_version = int(event.detail)
        elif event.what in (APPEND, REPLACE):
            return event.kind or _infer_kind(event)
    return ""


def _infer_kind(event: Event | TagEvent) -> str:
    """Return the kind of a write from an event that a release before 0.12.0 has stored."""
    if event.summary:
        return REPLACE if event.summary.startswith(REPLACED_TABLE) else REWRITE
    job = getattr(event, "job", event.detail)
    return event.what if job else ""


def check(guard: str, present: Collection[str], new: Iterable[str] | None, last_write: str) -> None:
    """Raise Refusal unless a write with this guard may replace the `present` parts of a table.

    `new` contains the paths of the write's own parts, or is None if they are not known yet.
    """
    parts = [part for part in map(parse_part_path, present) if part]
    if not (guard and parts):
        return
    if guard == ROWS:
        raise Refusal(
            f"{REFUSAL}the rows of earlier intervals. Pass mode='append', or the interval's "
            "condition as replace_where to keep them. If the write computes the whole table, pass "
            "mode='replace'. Nothing was written"
        )
    if not _is_from_replacement(parts, last_write):
        by_partition = any(part.folder for part in parts)
        raise Refusal(
            f"{REFUSAL}rows that were appended or updated. Pass mode='append' to keep them, "
            + (
                "a dataset's mode='replace_partitions' to keep the other partitions, "
                if by_partition
                else ""
            )
            + "or mode='replace' to erase them. Nothing was written"
        )
    if new is not None and (dropped := _find_dropped_partitions(present, new)):
        raise Refusal(
            f"{REFUSAL}the partition {min(dropped).rstrip('/'):.60}. Pass "
            "mode='replace_partitions' to keep it, or mode='replace' to erase it. Nothing was "
            "written"
        )


def _is_from_replacement(parts: Sequence[PartName], last_write: str) -> bool:
    """Return True if all parts come from one write that has replaced the table unread."""
    first = parts[0]
    if first.write.startswith(REPLACING) or any(part.mark != first.mark for part in parts):
        return False
    if last_write:
        return last_write == REPLACE
    return not first.write or first.write.startswith(REPLACING_ALL)


def _find_dropped_partitions(present: Iterable[str], new: Iterable[str]) -> set[str]:
    folders = dict.fromkeys(part.folder for part in parts_with_rows(present) if part.folder)
    new_folders = dict.fromkeys(part.folder for part in parts_with_rows(new))
    # A finer partition keeps the partition that it lies in.
    columns = {_column_of(name) for folder in folders for name in folder.split("/") if name}
    kept = set()
    for folder in new_folders:
        names = [name for name in folder.split("/") if _column_of(name) in columns]
        if len(names) == len(columns):
            kept.add("/".join(names))
    return folders.keys() - in_partitions(folders, kept)


def _column_of(folder_name: str) -> str:
    return folder_name.partition("=")[0]


def parts_with_rows(paths: Iterable[str]) -> list[PartName]:
    """Parse the paths of a table's parts, except for a part that only keeps the columns."""
    return [part for part in map(parse_part_path, paths) if part and not part.keeps_columns]
