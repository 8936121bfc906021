"""`Ledger`: which parts of a folder are its table, if jobs have partitioned it or added to it.

    day=2026-01-01/part-00001-MARK-WRITE-KIND.parquet    see `spec/table_changes.py`
    _writes/MARK-WRITE                                   says that this job has committed

A part counts once its job has such a *record*, and until a record lists it as removed. A record is
emptied when these files are deleted. No two jobs write the same file, so commits need no lock.
Parts of a plain `output` count if `_SUCCESS` lists them. Next: `worker/output/changing.py`.
"""

from __future__ import annotations

from contextlib import suppress
from typing import NamedTuple

from peerdisco.spec.table_changes import parse_part_path
from peerdisco.spec.written_output import SUCCESS, WRITES
from peerdisco.stores.store import Store

LISTINGS_MAX = 8
"""How often a folder is listed while jobs commit into it."""
COPIED = (
    f"which was copied there, or whose {SUCCESS} or {WRITES} is gone. Nothing was written: read "
    "the files, and write them to a new folder first"
)
"""Refuses a part that no failed job has left, and whose rows a ledger would hide."""


class Ledger(NamedTuple):
    """A folder at one moment.

    Attributes:
        records: The paths that each committed job has still to delete, by its record's name.
        parts: The paths of the table.
        uncommitted: Those of jobs that are committing, or have failed at it.
        others: Those of all files that are no parts.
    """

    records: dict[str, list[str]]
    parts: list[str]
    uncommitted: list[str]
    others: list[str]


def read_ledger(store: Store) -> Ledger:
    """List a folder. Raises the errors of its store."""
    records = _records(store)
    for _ in range(LISTINGS_MAX):
        paths, listed = store.paths(), _listed(store)
        # A job that has committed meanwhile may have deleted parts that were listed as current.
        before, records = records, _records(store)
        if before == records:
            break
    else:
        raise OSError("other jobs keep changing the folder: try again")
    removed = {path for some in records.values() for path in some}
    ledger = Ledger(records, [], [], [])
    for path in paths:
        if (part := parse_part_path(path)) is None:
            ledger.others.append(path)
        elif path not in removed:
            counts = f"{part.mark}-{part.write}" in records if part.write else path in listed
            (ledger.parts if counts else ledger.uncommitted).append(path)
    return ledger


def _records(store: Store) -> dict[str, list[str]]:
    return {
        name: store.read(f"{WRITES}/{name}").decode().splitlines() if size else []
        for name, size in sorted(store.files(WRITES))
    }


def _listed(store: Store) -> set[str]:
    with suppress(FileNotFoundError):
        return set(store.read(SUCCESS).decode().split())
    return set()
