"""The format of the files that store memoized results.

Each file is called a run, and is stored as one blob.

    head     MAGIC, and the number of results
    index    for each result its key, and the sizes of its value and of its arguments
    records  for each result its value, and then its arguments

So keys are read without values, and runs are merged by joining their parts. Only workers and
clients decode a record (`dataflow/remembered.py`).
"""

import json
import struct
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import ExitStack
from typing import NamedTuple, Protocol

import msgspec

from peerdisco.spec.calls.call_limits import CallLimits, Result

MAGIC = b"\x89PDMEM\n\x01"
KEY_BYTES = 16
HEAD = struct.Struct(f"<{len(MAGIC)}sI")
ENTRY = struct.Struct(f"<{KEY_BYTES}sII")
EXTENSION = "remembered"
"""The file extension of a run, by which `peerdisco.read` recognizes memoized results."""
CODE = "remembered:code"
"""The tag's attribute with the hash of the function that has made its results."""
FUNCTION_NOTE = "remembered:function"
"""The attribute with the hashes of the function's files, and the versions of its libraries."""
VERSIONS_NOTE = "remembered:versions"
"""The attribute with the versions of Python and of the libraries that have made the keys."""
KEYS = "the key format"
"""The entry of `VERSIONS_NOTE` that says how paths and the user's own objects were hashed.

It is missing or `OLD_KEY_FORMAT` in results of 0.11.0 and earlier. It is `UNCONVERTED` if a client
has tried to convert these, and some results still have their old keys.
"""
KEY_FORMAT, OLD_KEY_FORMAT, UNCONVERTED = "2", "1", "1 (partly converted)"
CLASS = "class "
"""The prefix of an entry of `VERSIONS_NOTE` with the hash of a class among the arguments."""
SEPARATOR = " or "
"""The separator between the versions of a library, if the keys are valid for several versions."""
NOTES = (FUNCTION_NOTE, VERSIONS_NOTE)
NOTE_BYTES_MAX = 4000
FILE, VERSION = "file:", "version:"
"""Prefixes of the entries that describe a file or a library."""
CHANGES_SHOWN_MAX = 6


class Listing(NamedTuple):
    """Lists the files of memoized results that are stored under one `remember` name.

    If there are no such files (`runs`), any function may use the name.
    """

    runs: tuple[str, ...] = ()
    code: str = ""
    version: int = 0
    notes: Mapping[str, str] = {}


class MemoStore(Protocol):
    """Storage for the memoized results of one name. Methods raise StorageError and OSError."""

    def try_lock(self, job: str, locks: ExitStack) -> str:
        """Try to lock the store against other clusters, until `locks` is closed.

        If another cluster holds the lock, this returns a description of that cluster's job.
        """

    async def list(self, known: Listing) -> Listing:
        """Return the current listing of stored results, or `known` if nothing has changed."""

    async def mark(self, code: str) -> None:
        """Record the hash of the function that computes the stored results."""

    async def note(self, key: str, text: str) -> None:
        """Store a metadata entry under `key`, which must be one of `NOTES`.

        Call `mark` first.
        """

    async def put(self, run: bytes) -> str:
        """Store a file of memoized results, and return the name to pass to `add`."""

    async def add(self, known: Listing, run: str, instead_of: Collection[str]) -> Listing | None:
        """Add a stored result file to the listing, and return the new listing.

        The file `run` replaces the files in `instead_of`.

        Return None if `known` is outdated, in which case the caller must call `list` first.
        """

    async def read(self, run: str, offset: int, size: int) -> bytes:
        """Read a byte range of the result file `run`, stopping at the end of the file.

        Raises LookupError if the file is lost.
        """


def objection(found: Listing, limits: CallLimits) -> str:
    """Return the reason why a function must not reuse the stored results, or an empty string."""
    name = limits.remember
    if found.runs and not found.code:
        return f"the tag {name!r} has other data than remembered results: choose another name"
    if not found.runs or limits.accepts_old:
        return ""
    old, new = decode_note(found.notes.get(FUNCTION_NOTE)), decode_note(limits.description)
    if found.code == limits.code:
        files = (key for key in new if key.startswith(FILE) and old.get(key, new[key]) != new[key])
        return (file := next(files, "")) and (
            f"the file {file.removeprefix(FILE)} has changed since the results in {name!r} were "
            "made. To ask again for everything, give remember= a new name. To keep the old "
            "results, pass accept_remembered=True once"
        )
    changes = _changes(old, new)
    named = f" (changed: {', '.join(changes[:CHANGES_SHOWN_MAX])})" if changes else ""
    return (
        f"the results in {name!r} were not made by the current version of {limits.function}: its "
        f"code, or a value that it uses, differs{named}. To ask again for everything, give "
        "remember= a new name. To keep the old results, pass accept_remembered=True "
        "(--accept-remembered) once"
    )


def _changes(old: Mapping[str, str], new: Mapping[str, str]) -> list[str]:
    return [
        f"{key.removeprefix(VERSION)} from {old[key]} to {value}"
        for key, value in new.items()
        if key.startswith(VERSION) and old.get(key, value) != value
    ]


def read_versions(listing: Listing) -> dict[str, str]:
    """Return the entries of `VERSIONS_NOTE`, with those that earlier releases did not record."""
    unrecorded = {} if FUNCTION_NOTE in listing.notes else {"Python": "an unknown version"}
    return {KEYS: OLD_KEY_FORMAT} | unrecorded | decode_note(listing.notes.get(VERSIONS_NOTE))


def describe_entry(name: str) -> str:
    """Return the name of an entry of `VERSIONS_NOTE` without the hash that a class's entry has."""
    return name.rpartition(" ")[0] if name.startswith(CLASS) else name


def encode_note(entries: Mapping[str, str]) -> str:
    """Encode a mapping as JSON for a tag attribute, dropping the last entries if it is too long."""
    kept = dict(entries)
    while len(text := json.dumps(kept)) > NOTE_BYTES_MAX:
        kept.popitem()
    return text


def decode_note(text: str | None) -> dict[str, str]:
    """Decode a JSON note into a dictionary, which is empty if the note is missing or corrupt."""
    try:
        return msgspec.json.decode(text or "{}", type=dict[str, str])
    except msgspec.DecodeError:
        return {}


def run_of(results: Collection[Result]) -> bytes:
    """Encode memoized results as the content of one result file (a run)."""
    index = (ENTRY.pack(result.key, len(result.value), len(result.arguments)) for result in results)
    records = (part for result in results for part in (result.value, result.arguments))
    return b"".join([HEAD.pack(MAGIC, len(results)), *index, *records])


def records_offset(head: bytes) -> int:
    """Return the offset at which the records of a result file start.

    Raises ValueError if the file's header is invalid.
    """
    if len(head) < HEAD.size or not head.startswith(MAGIC):
        raise ValueError("the blob does not hold remembered results")
    count: int = HEAD.unpack_from(head)[1]
    return HEAD.size + count * ENTRY.size


def results_in(run: bytes) -> Iterator[Result]:
    """Decode a file of memoized results (a run), and yield the results.

    Raises ValueError if the file is invalid.
    """
    end = records_offset(run)
    for key, value_bytes, argument_bytes in ENTRY.iter_unpack(run[HEAD.size : end]):
        start = end
        middle = end + value_bytes
        end = middle + argument_bytes
        yield Result(key, run[start:middle], run[middle:end])


def merge_runs(runs: Sequence[bytes]) -> bytes:
    """Merge several encoded files of memoized results into one."""
    offsets = [records_offset(run) for run in runs]
    parts = [(run[HEAD.size : end], run[end:]) for run, end in zip(runs, offsets, strict=True)]
    index = b"".join(index for index, _ in parts)
    head = HEAD.pack(MAGIC, len(index) // ENTRY.size)
    return b"".join([head, index, *(records for _, records in parts)])
