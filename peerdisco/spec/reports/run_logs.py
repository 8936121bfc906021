"""The format of the journal and the output log of a run, which is a job that runs a program.

Both logs are append-only. Pure: it does no I/O and reads no clock.

Each log is a tag. An entry is either a record, which is stored inline or as a blob, or a marker
that nodes can read without decoding any record.
"""

import zlib
from base64 import b64decode, b64encode
from collections.abc import Collection, Iterable

from peerdisco_common.codec import Message, decode, encode
from peerdisco_common.rest.messages import RUN_HEADER as RUN_HEADER
from peerdisco_common.urls import BLOB, RUN_TAG

ATTEMPT = "run-attempt:"
"""Precedes the number of the attempt that writes all following entries."""
JOB = "run-job:"
"""Precedes the name of a job that the program is about to submit."""
EXCUSED = "run-excused:"
"""Precedes the name of a job that the program has cancelled, or whose error it has received."""
PURGED = "run-purged:"
"""Precedes an encoded summary of a job that is purged at the end of the run."""
EXIT = "run-exit:"
"""Precedes the program's exit status."""
FILES = "run-files:"
"""Precedes the number of files that are kept in the tag `files_tag`."""
FILES_LOST = "run-files-lost:"
"""Precedes the percent-encoded error about the program's files that could not be kept."""
INTERVAL_USED = "run-interval:true"
"""The program has asked for the interval that it is to process."""
APPEND = "run-append:"
"""Precedes an encoded `TableAppend` that the program is about to request."""
REFUSED = "run-refused:"
"""Precedes the `operation` of a `TableAppend` that the cluster has refused."""
READ = "run-read:"
"""Precedes a table that the program has read within `peerdisco.once`."""
SHRINK = "run-shrink:"
"""Precedes a table whose write was refused, because it would remove rows of an earlier load."""
LOADED = "run-loaded:"
"""Precedes a sentence that reports how many rows a write of the interval has removed and added."""
SKIPPED = "run-skipped:"
"""Precedes an encoded `Skips`. Only the last marker about each job counts."""
CLOSED = "run-closed:true"
"""The run has ended, so no attempt may add an entry."""
INLINE = "run-data:"

FILES_MAGIC = b"\x89PDFILES"
"""The first bytes of a blob with the files that a run's program or a job's task has left."""
IS_CONTINUED = "PEERDISCO.continued"
"""The header of a member in that blob which contains only the new end of a file."""
FILES_MAX = 10_000
FILES_BYTES_MAX = 256 << 20
FILES_LIMIT = f"files exceed the limit of {FILES_MAX:,} files and {FILES_BYTES_MAX >> 20} MiB"
FILES_ADVICE = (
    "Write large results to a tag, an object store or a shared folder, and create scratch files "
    "with tempfile"
)

SKIPS_BYTES_MAX = 12_000
"""The size up to which a compressed `Skips` fits into an entry of a tag."""

STOP_GRACE_S = 10.0
"""How long a program may clean up after SIGTERM before it is killed."""


class OutputChunk(Message, frozen=True, array_like=True):
    """Bytes that a program has printed. A record of the output log is a list of chunks.

    Attributes:
        time: The second in which the bytes were printed, or 0 if a node of 0.6.0 stored them.
    """

    is_stderr: bool
    data: bytes
    time: int = 0


class TableAppend(Message, frozen=True, array_like=True):
    """Records that a scheduled program intends to append to a table, or to rewrite it.

    The append may or may not have taken effect.

    Attributes:
        table: The URL of a tag or a folder, or the name of a table in a database.
        job: The job that performs the append, unless the program changes a tag directly.
        operation: The operation ID of a direct change.
        is_repeatable: Whether the rows were computed from the table itself, as by an anti join.
        is_rewrite: Whether the program replaces rows of a table that it has read, instead of
            appending.
    """

    table: str
    job: str = ""
    operation: str = ""
    is_database: bool = False
    is_repeatable: bool = False
    is_rewrite: bool = False

    @property
    def marker(self) -> str:
        """The entry that announces this append in a journal."""
        return APPEND + b64encode(encode(self)).decode()


def find_appends(entries: Iterable[str]) -> list[TableAppend]:
    """Decode the table appends that are announced in these journal entries.

    Raises BadMessage or ValueError if an entry is invalid.
    """
    return [decode(b64decode(value), TableAppend) for value in find_markers(entries, APPEND)]


class Skips(Message, frozen=True, array_like=True):
    """The numbers of bad records and files that a job of a scheduled program has left out.

    Attributes:
        names: The names of the files, or as many of the last names as fit into a marker.
    """

    job: str
    records: int
    files: int
    names: tuple[str, ...]


def encode_skips(job: str, records: int, files: Collection[str]) -> str:
    """Return the marker that reports what a job has left out."""
    names = tuple(sorted(files))
    while (
        len(data := zlib.compress(encode(Skips(job, records, len(files), names)))) > SKIPS_BYTES_MAX
    ):
        names = names[(len(names) + 1) // 2 :]
    return SKIPPED + b64encode(data).decode()


def sum_skips(entries: Iterable[str]) -> Skips:
    """Return all that the jobs in a journal have left out."""
    markers = (zlib.decompress(b64decode(value)) for value in find_markers(entries, SKIPPED))
    jobs = {skips.job: skips for skips in (decode(data, Skips) for data in markers)}.values()
    names = tuple(dict.fromkeys(name for skips in jobs for name in skips.names))
    unnamed = sum(skips.files - len(skips.names) for skips in jobs)
    return Skips("", sum(skips.records for skips in jobs), len(names) + unnamed, names)


def journal_tag(run: str) -> str:
    """Return the name of the tag that holds a run's journal."""
    return f"{RUN_TAG}journal:{run}"


def output_tag(run: str) -> str:
    """Return the name of the tag that holds a run's output."""
    return f"{RUN_TAG}output:{run}"


def files_tag(run: str) -> str:
    """Return the name of the tag that holds the files that a run's program has left."""
    return f"{RUN_TAG}files:{run}"


def appends_tag(run: str) -> str:
    """Return the name of the tag that lists a failed run's appends to tables.

    The tag exists for a run whose failure has stopped its schedule.
    """
    return f"{RUN_TAG}appends:{run}"


def find_markers(entries: Iterable[str], prefix: str) -> list[str]:
    """Return the distinct values of the log entries that start with `prefix`, in order."""
    values = (entry.removeprefix(prefix) for entry in entries if entry.startswith(prefix))
    return list(dict.fromkeys(values))


def is_record(entry: str) -> bool:
    """Return True if a log entry holds a data record, and False if it is only a marker."""
    return entry.startswith((INLINE, BLOB))


def encode_inline(record: bytes) -> str:
    """Encode a small record as a log entry that contains the record's data directly."""
    return INLINE + b64encode(record).decode()


def decode_inline(entry: str) -> bytes:
    """Return the record in an entry that `encode_inline` created."""
    return b64decode(entry.removeprefix(INLINE))
