"""The rules that keep a write without a `mode` from erasing a table.

Pure: it does no I/O and reads no clock.

The client applies these rules before it submits the job (`dataset/writes/forgotten_mode.py`). The
commit applies them again, because only the commit knows the new partitions and sees concurrent
appends, and because some folders are visible only to the nodes. `JobSpec.output_guard` says what
the commit must keep.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from peerdisco.messages import GUARDED_PARTITIONS
from peerdisco.spec.table_changes import REPLACING, PartName, in_partitions, parse_part_path

TABLE = "table"
"""The write must keep every partition, and all appended rows."""
PARTITIONS = GUARDED_PARTITIONS
"""Like `TABLE`, but the client has seen partitions, so it relies on the commit's check."""
ROWS = "rows"
"""The write has only the rows of one interval, so it must not replace any rows."""

REFUSAL = "a write without a mode would erase "
"""Clients recognize the error of a commit by these words."""
APPENDED = "00000000-0000000000000000"
"""An empty record in a folder's ledger, which exists from an append until the next replacement."""


class Refusal(ValueError):
    """A commit has refused to erase rows."""


def check_tag(
    guard: str, removed: Iterable[str], added: Sequence[str], *, has_appends: bool = False
) -> None:
    """Raise Refusal if a guarded write to a tag would erase rows that it must keep."""
    if guard and (loss := describe_loss(guard, list(removed), added, has_appends=has_appends)):
        raise Refusal(loss)


def describe_loss(
    guard: str, present: Sequence[str], new: Sequence[str], *, has_appends: bool
) -> str:
    """Return the error for a write whose `new` parts must not replace a table, or else ""."""
    if not parts_with_rows(present):
        return ""
    if guard == ROWS:
        return describe_interval_loss()
    if has_appends or has_appended_parts(present):
        return describe_append_loss()
    return describe_partition_loss(present, new)


def describe_interval_loss() -> str:
    """Return the error for a write of one interval that would replace earlier rows."""
    return (
        f"{REFUSAL}the earlier rows. Pass the interval's condition as replace_where to keep them, "
        "or mode='replace' to erase them. Nothing was written"
    )


def describe_append_loss() -> str:
    """Return the error for a write that would replace appended rows."""
    return (
        f"{REFUSAL}rows that were appended. Pass mode='append' to keep them, or mode='replace' to "
        "erase them. Nothing was written"
    )


def describe_partition_loss(present: Iterable[str], new: Iterable[str]) -> str:
    """Return the error for a write whose `new` parts lack a partition of the table, or else ""."""
    folders = dict.fromkeys(part.folder for part in parts_with_rows(present) if part.folder)
    new_folders = dict.fromkeys(part.folder for part in parts_with_rows(new))
    # A finer partition keeps the partition that it lies in.
    columns = {_column_of(name) for folder in folders for name in folder.split("/") if name}
    kept = set()
    for folder in new_folders:
        names = [name for name in folder.split("/") if _column_of(name) in columns]
        if len(names) == len(columns):
            kept.add("/".join(names))
    dropped = folders.keys() - in_partitions(folders, kept)
    if not dropped:
        return ""
    return (
        f"{REFUSAL}the partition {min(dropped).rstrip('/'):.60}. Pass mode='replace_partitions' "
        "to keep it, or mode='replace' to erase it. Nothing was written"
    )


def _column_of(folder_name: str) -> str:
    return folder_name.partition("=")[0]


def has_appended_parts(paths: Iterable[str]) -> bool:
    """Return True if the names of a table's parts prove that rows were appended.

    A replacement removes all earlier parts, and the IDs of the other writes show that they replace
    rows. If the remaining parts come from two jobs, one of those jobs has therefore appended.
    """
    parts = parts_with_rows(paths)
    return len({part.mark for part in parts if not part.write.startswith(REPLACING)}) > 1


def parts_with_rows(paths: Iterable[str]) -> list[PartName]:
    """Parse the paths of a table's parts, except for a part that only keeps the columns."""
    return [part for part in map(parse_part_path, paths) if part and not part.keeps_columns]
