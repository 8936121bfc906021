"""How remembered results are stored: as *runs*, each a blob of one tag. Pure.

    head     MAGIC, and the number of results
    index    for each result its key, and the sizes of its value and of its arguments
    records  for each result its value, and then its arguments

So keys are read without values, and runs are merged by joining their parts. Only workers and
clients decode a record (`dataflow/remembered.py`).
"""

from __future__ import annotations

import struct
from collections.abc import Collection, Sequence
from contextlib import ExitStack
from typing import NamedTuple, Protocol

from peerdisco.spec.call_limits import CallLimits, Result

MAGIC = b"\x89PDMEM\n\x01"
KEY_BYTES = 16
HEAD = struct.Struct(f"<{len(MAGIC)}sI")
ENTRY = struct.Struct(f"<{KEY_BYTES}sII")
EXTENSION = "remembered"
"""That of a run's file name, by which `peerdisco.read` knows it."""
CODE = "remembered:code"
"""The tag's attribute with the hash of the function that has made its results."""


class Listing(NamedTuple):
    """What is stored under a name. A name without runs is free for any function."""

    runs: tuple[str, ...] = ()
    code: str = ""
    version: int = 0


class Shelf(Protocol):
    """Holds the runs of one name. Methods raise StorageError and OSError."""

    def try_lock(self, job: str, locks: ExitStack) -> str:
        """Exclude other clusters until `locks` closes. If one has the lock, describe its job."""

    async def list(self, known: Listing) -> Listing:
        """What is there now; `known` itself if that is still true."""

    async def mark(self, code: str) -> None:
        """Note the function whose results the runs are."""

    async def put(self, run: bytes) -> str:
        """Store a run, and return its name for `add`."""

    async def add(self, known: Listing, run: str, instead_of: Collection[str]) -> Listing | None:
        """List a run; None if others must be listed first, since `known` is outdated."""

    async def read(self, run: str, offset: int, size: int) -> bytes:
        """Read a part of a run, up to its end. Raises LookupError if it is lost."""


def objection(found: Listing, limits: CallLimits) -> str:
    """Say why a function must not use what is stored; empty if it may."""
    name = limits.remember
    if found.runs and not found.code:
        return f"the tag {name!r} has other data than remembered results: choose another name"
    if not found.runs or found.code == limits.code or limits.accepts_old:
        return ""
    return (
        f"the results in {name!r} were not made by today's {limits.function}: its code, or a value "
        "that it uses, differs. To ask again for everything, give remember= a new name. To keep "
        "the old results, pass accept_remembered=True (--accept-remembered) once"
    )


def run_of(results: Collection[Result]) -> bytes:
    """Encode results as a run."""
    index = (ENTRY.pack(one.key, len(one.value), len(one.arguments)) for one in results)
    records = (part for one in results for part in (one.value, one.arguments))
    return b"".join([HEAD.pack(MAGIC, len(results)), *index, *records])


def records_offset(head: bytes) -> int:
    """Where the index of a run ends. Raises ValueError if these are not a run's first bytes."""
    if len(head) < HEAD.size or not head.startswith(MAGIC):
        raise ValueError("it does not hold remembered results")
    count: int = HEAD.unpack_from(head)[1]
    return HEAD.size + count * ENTRY.size


def merged(runs: Sequence[bytes]) -> bytes:
    """Make one run of several."""
    parts = [(run[HEAD.size : (end := records_offset(run))], run[end:]) for run in runs]
    index = b"".join(index for index, _ in parts)
    head = HEAD.pack(MAGIC, len(index) // ENTRY.size)
    return b"".join([head, index, *(records for _, records in parts)])
