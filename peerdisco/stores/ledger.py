"""Determines which files belong to a table in a folder that jobs partition or append to.

    day=2026-01-01/part-00001-MARK-WRITE-KIND.parquet    see `spec/table_changes.py`
    _writes/MARK-WRITE                                   shows that this job has committed
    _writes/00000000-0000000000000000                    shows that the last write was partial

A part file belongs to the table once its job has written such a *commit record*, and until a record
lists the file as removed. A record is emptied once those files are deleted. No two jobs write the
same file, so commits need no lock. The parts of a plain `output` count if `_SUCCESS` lists them.
`worker/output/changing.py` writes the records.
"""

from contextlib import suppress
from typing import NamedTuple

from peerdisco.spec.table_changes import parse_part_path
from peerdisco.spec.writing.written_output import SUCCESS, WRITES
from peerdisco.stores.store import Store

LISTINGS_MAX = 8
"""The maximum number of attempts to list a folder while other jobs commit to it."""
COPIED = (
    f"which was copied there, or whose {SUCCESS} or {WRITES} is gone. Nothing was written: read "
    "the files, and write them to a new folder first"
)
"""The end of the error message for a part file that has no commit record and no failed job."""


class Ledger(NamedTuple):
    """The files in a table's folder at one moment, grouped by their commit status.

    Attributes:
        records: Maps each commit record's name to the paths that its job has yet to delete.
        parts: The paths of the table's current part files.
        uncommitted: The part files of jobs that are still committing, or failed to commit.
        others: The paths of all files that are not part files.
    """

    records: dict[str, list[str]]
    parts: list[str]
    uncommitted: list[str]
    others: list[str]


def read_ledger(store: Store) -> Ledger:
    """List a table's folder consistently, and classify its files. Storage errors propagate."""
    records = _read_records(store)
    for _ in range(LISTINGS_MAX):
        paths = store.paths()
        listed = _read_success_file(store)
        # A job that has committed meanwhile may have deleted parts that were listed as current.
        before = records
        records = _read_records(store)
        if before == records:
            break
    else:
        raise OSError("other jobs keep changing the folder: try again")
    removed = {path for record in records.values() for path in record}
    ledger = Ledger(records, [], [], [])
    for path in paths:
        if (part := parse_part_path(path)) is None:
            ledger.others.append(path)
        elif path not in removed:
            is_committed = f"{part.mark}-{part.write}" in records if part.write else path in listed
            (ledger.parts if is_committed else ledger.uncommitted).append(path)
    return ledger


def _read_records(store: Store) -> dict[str, list[str]]:
    return {
        name: store.read(f"{WRITES}/{name}").decode().splitlines() if size else []
        for name, size in sorted(store.files(WRITES))
    }


def _read_success_file(store: Store) -> set[str]:
    with suppress(FileNotFoundError):
        return set(store.read(SUCCESS).decode().split())
    return set()
