"""Detects whether an input has changed.

Three parts of a job check this, in different ways:

- A reader must not mix two versions of a local file (`unchanged`). A file that has only grown, such
  as a log, is accepted if checksums show that the bytes already read are the same.

- All splits of a file must read the version that the client saw. That version is identified by its
  `checksum` and its validator, which is an identifier from the server, such as an ETag. A file
  that a dataset reads in place has its version in its URL (`has_named_version`).

- Stored outputs are valid only for the input versions that were read (`InputVersions`). A version
  is a string that is equal only if the bytes are equal. An empty string means unknown, and matches
  nothing. A modification time is used only once the source's clock has advanced, because until then
  another change could receive the same time.

The specs and caches of earlier releases contain checksums, validators and versions, so their
formats must not change. `runner/stamps.py` uses the versions.
"""

import hashlib
import io
import os
import re
import stat
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime
from functools import lru_cache
from pathlib import Path
from typing import IO, TYPE_CHECKING, Any, BinaryIO
from zlib import crc32

from peerdisco.spec.inputs.splits import footer_size
from peerdisco_common.local_paths import is_windows
from peerdisco_common.range_file import ReadAt
from peerdisco_common.urls import FILE_VERSION, split_chain

if TYPE_CHECKING:
    from _typeshed import WriteableBuffer

SAMPLES = 8
SAMPLE_BYTES = 4096
BLOCK_BYTES = 1 << 16
RANGES_MAX = 100_000
"""A file that is read at more places than this must not grow."""
FOOTER_BYTES_MAX = 16 << 20
"""Only this much of a footer is in a file's checksum."""
TICK_S, COARSE_TICK_S = 0.05, 2.0
"""The resolution of file modification times. The coarse one applies to whole seconds."""
COARSE_TIME_NS = 10_000_000
"""File systems whose times are multiples of this, such as FAT and SSHFS, have no change time."""
MOUNTS = Path("/proc/self/mountinfo")
DEVICES_MAX = 64
"""The number of devices whose type of file system is remembered."""

ID_KEYS = ("ETag", "etag", "generation", "version")
TIME_KEYS = ("mtime", "modify")
"""The keys of fsspec's metadata that identify a file's version, in order of preference."""
_SIGNED = re.compile(r"[?&]([\w-]+-)?sig(nature)?=", re.IGNORECASE)

CHANGED = (
    "it has changed since the job was submitted, and several tasks read parts of it; run the job "
    "again, with split_size=0 if the file differs from machine to machine"
)

type Headers = Callable[[str], str | None]
"""Looks up a header of a response."""


class FileChanged(OSError):
    """A file no longer contains the version that was being read."""

    def __init__(self, name: str, change: str) -> None:
        super().__init__(
            f"{name} was {change} while it was being read; try again when it no longer changes"
        )


class Checksums:
    """The checksums of the byte ranges that one reader has read from a file.

    If `is_kept` is false, or there are too many ranges, `match` always returns False.
    """

    def __init__(self, *, is_kept: bool = True) -> None:
        self._ranges: list[tuple[int, int, int]] = []
        self._ranges_max = RANGES_MAX if is_kept else -1

    def add(self, start: int, data: bytes | memoryview) -> None:
        """Note bytes that were read at an offset."""
        if data and len(self._ranges) <= self._ranges_max:
            continues = self._ranges and self._ranges[-1][1] == start
            first, _, checksum = self._ranges.pop() if continues else (start, start, 0)
            self._ranges.append((first, start + len(data), crc32(data, checksum)))

    def match(self, descriptor: int) -> bool:
        """Return True if an open file still contains the same bytes in all recorded ranges."""
        return len(self._ranges) <= self._ranges_max and all(
            checksum == _checksum(descriptor, start, stop) for start, stop, checksum in self._ranges
        )


@dataclass(frozen=True, slots=True)
class FileVersion:
    """The identity, size, modification time and sampled checksum of a local file at one time."""

    inode: tuple[int, int]
    size: int
    modified_ns: int
    samples: int

    @classmethod
    def of(cls, descriptor: int) -> FileVersion:
        """Return the current version of an open file. Raises OSError."""
        status = os.fstat(descriptor)
        samples = _checksum_samples(descriptor, status.st_size)
        return cls(identify_file(status), status.st_size, status.st_mtime_ns, samples)

    def check(self, descriptor: int, name: str, read: Iterable[Checksums] = ()) -> None:
        """Raise FileChanged unless an open file still has this version, or has only grown."""
        status = os.fstat(descriptor)
        if identify_file(status) != self.inode:
            raise FileChanged(name, "replaced")
        if status.st_size < self.size:
            raise FileChanged(name, "truncated")
        is_overwritten = status.st_size == self.size and status.st_mtime_ns != self.modified_ns
        if is_overwritten or _checksum_samples(descriptor, self.size) != self.samples:
            raise FileChanged(name, "rewritten")
        if status.st_size > self.size and not all(
            checksums.match(descriptor) for checksums in read
        ):
            raise FileChanged(name, "rewritten")


@contextmanager
def unchanged(file: BinaryIO, name: str, *, may_grow: bool = True) -> Iterator[BinaryIO]:
    """Yield a reader for a newly opened file, and check afterwards that the file is unchanged.

    The block may close the reader. Raises FileChanged after the block if a local file has changed.
    Pass `may_grow=False` for formats that cannot be appended to, such as Parquet, to avoid
    computing checksums of everything that is read.
    """
    is_stored = False
    with suppress(io.UnsupportedOperation):  # it has no descriptor
        is_stored = _is_stored(os.fstat(file.fileno()))
    if not is_stored:
        yield file
        return
    version = FileVersion.of(file.fileno())
    raw = _Checksummed(file, is_summed=may_grow)
    with io.BufferedReader(raw, BLOCK_BYTES) as reader:
        yield reader
    version.check(file.fileno(), name, [raw.checksums])


class _Checksummed(io.FileIO):
    """Reads an open file and records checksums of the bytes read. It does not close the file."""

    def __init__(self, file: BinaryIO, *, is_summed: bool) -> None:
        super().__init__(file.fileno(), closefd=False)
        self.name = file.name
        self.checksums = Checksums(is_kept=is_summed)

    def readinto(self, buffer: WriteableBuffer, /) -> int:
        start = self.tell()
        count = super().readinto(buffer) or 0
        self.checksums.add(start, memoryview(buffer).cast("B")[:count])
        return count

    def readall(self) -> bytes:
        start = self.tell()
        data = super().readall()
        self.checksums.add(start, data)
        return data


def _checksum_samples(descriptor: int, size: int) -> int:
    """Return a checksum of evenly spaced samples of a file's first `size` bytes."""
    if size <= SAMPLES * SAMPLE_BYTES:  # The samples would overlap.
        return _checksum(descriptor, 0, size)
    last = size - SAMPLE_BYTES
    checksum = 0
    for start in sorted({last * number // (SAMPLES - 1) for number in range(SAMPLES)}):
        checksum = _checksum(descriptor, start, min(size, start + SAMPLE_BYTES), checksum)
    return checksum


def _checksum(descriptor: int, start: int, stop: int, checksum: int = 0) -> int:
    for offset in range(start, stop, BLOCK_BYTES):
        checksum = crc32(_read_at(descriptor, min(BLOCK_BYTES, stop - offset), offset), checksum)
    return checksum


def _read_at(descriptor: int, size: int, offset: int) -> bytes:
    """Read a part of a file, and leave the descriptor's position unchanged."""
    if hasattr(os, "pread"):
        return os.pread(descriptor, size, offset)
    position = os.lseek(descriptor, 0, os.SEEK_CUR)
    try:
        os.lseek(descriptor, offset, os.SEEK_SET)
        return os.read(descriptor, size)
    finally:
        os.lseek(descriptor, position, os.SEEK_SET)


def _is_stored(status: os.stat_result) -> bool:
    """Return True for a regular file with data on disk, unlike a pipe or a file in /proc."""
    return stat.S_ISREG(status.st_mode) and getattr(status, "st_blocks", status.st_size) > 0


def identify_file(status: os.stat_result) -> tuple[int, int]:
    """Return a file's device and inode number.

    The number is 0 on FUSE, which may renumber an unchanged file that the kernel has forgotten.
    """
    is_fuse = find_file_system(status.st_dev).partition(".")[0] in ("fuse", "fuseblk")
    return status.st_dev, 0 if is_fuse else status.st_ino


@lru_cache(maxsize=DEVICES_MAX)
def find_file_system(device: int) -> str:
    """Return the type of a device's file system on Linux, such as `fuse.sshfs`, or else ""."""
    with suppress(OSError):
        for mount in MOUNTS.read_bytes().splitlines():
            if mount.split()[2].decode() == f"{os.major(device)}:{os.minor(device)}":
                return mount.partition(b" - ")[2].partition(b" ")[0].decode(errors="replace")
    return ""


def version_of_file(status: os.stat_result, separator: str = " ") -> str:
    """Return a string that changes with a local file, provided that it `has_change_time`."""
    parts = status.st_size, status.st_mtime_ns, status.st_ctime_ns, identify_file(status)[1]
    return separator.join(map(str, parts))


def has_change_time(status: os.stat_result) -> bool:
    """Return True if a file's ctime reveals every change. On Windows, it is the creation time."""
    return not is_windows() and status.st_ctime_ns % COARSE_TIME_NS != 0


def has_named_version(url: str, file: BinaryIO) -> bool:
    """Return True if an open file has the version that its `file://` URL names."""
    return url.partition(FILE_VERSION)[2] == version_of_file(os.fstat(file.fileno()), "-")


def info_differs(before: Mapping[str, Any], now: Mapping[str, Any]) -> bool:
    """Return True if two readings of fsspec's metadata show that a file changed between them."""
    keys = ("size", "created", *ID_KEYS, *TIME_KEYS)
    return bool(before and now) and any(before.get(key) != now.get(key) for key in keys)


def checksum(read_at: ReadAt, size: int, validator: str) -> str:
    """Return a hash that identifies the version of a Parquet file.

    It covers the file's size and footer. If the file has no validator, such as an ETag, it also
    covers samples of the content.

    The modification time of a `file://` URL is not a validator, because each node may have its own
    copy. A rewrite therefore goes unnoticed if it preserves the samples and the whole footer.
    """
    footer = min(footer_size(read_at, size), FOOTER_BYTES_MAX)
    digest = hashlib.sha256(read_at(size - footer, footer))
    for number in range(0 if validator else SAMPLES):
        digest.update(read_at(size * number // SAMPLES, min(SAMPLE_BYTES, size // SAMPLES)))
    return f"{size}-{digest.hexdigest()[:16]}"


def version_of_text(descriptor: int) -> str:
    """Return the validator of a local text file, which is equal on all machines that share it.

    Unlike a Parquet file, a text has no footer that reveals a rewrite, so its time must count.
    """
    version = FileVersion.of(descriptor)
    return f"{version.size}-{version.modified_ns}-{version.samples}"


def validator_of_info(info: Mapping[str, Any], keys: Iterable[str] = ID_KEYS + TIME_KEYS) -> str:
    """Return a version identifier, such as an ETag, from fsspec's metadata, or an empty string."""
    return next((str(info[key]).strip('"') for key in keys if info.get(key)), "")


def validator_of_headers(header: Headers) -> str:
    """Return a response's strong ETag, or else its Last-Modified header, or an empty string.

    A different Last-Modified reveals a change, but an equal one does not rule out a change.
    """
    return _strong_etag(header) or header("Last-Modified") or ""


def version_of_document(url: str, header: Headers, size: int | None) -> str:
    """Return the version of a web document, or an empty string if it cannot be determined.

    The version is based on a strong ETag, or else on a strong Last-Modified (RFC 9110, 8.8.2.2) and
    the size. It includes `url`, the final URL after redirects. With an ETag, the query of a signed
    URL is omitted, because it varies with each request.
    """
    if etag := _strong_etag(header):
        return f"{url.partition('?')[0] if _SIGNED.search(url) else url} {etag}"
    with suppress(ValueError, TypeError, OverflowError):
        modified = parsedate_to_datetime(header("Last-Modified") or "")
        if size is not None and modified < parsedate_to_datetime(header("Date") or ""):
            return f"{url} {modified} {size}"
    return ""


def _strong_etag(header: Headers) -> str:
    etag = header("ETag") or ""
    return "" if etag.startswith("W/") else etag


class InputVersions:
    """Records the version of each input that a task attempt reads.

    `began_at` is a wall-clock time before the attempt opened its first input.

    Attributes:
        bypassed: The URLs with a version whose files may have been read without checking it.
    """

    def __init__(self, began_at: float = 0.0) -> None:
        self._began_at = began_at
        self.by_url: dict[str, str] = {}
        self.bypassed: set[str] = set()

    def note(self, url: str, version: str) -> None:
        """Record the version of an input.

        If an input is seen in two different versions, its version counts as unknown.
        """
        self.by_url[url] = version if self.by_url.get(url, version) == version else ""

    def note_file(self, url: str, file: IO[bytes]) -> None:
        """Record the version of an open local file.

        The version includes the file's ctime, which only the operating system can set.
        """
        version = ""
        with suppress(OSError, ValueError):  # it has no descriptor, or was closed
            now = os.fstat(file.fileno())
            if _is_stored(now) and self._is_past(now.st_ctime):
                version = version_of_file(now)
        self.note(url, version)

    def note_info(self, url: str, info: Mapping[str, Any]) -> None:
        """Record the version of a remote file, based on its fsspec metadata.

        For a chained URL the version is unknown: the metadata may be a cache's or an archive's.
        """
        version = validator_of_info(info, ID_KEYS)
        if not version and (changed := _seconds(info.get("mtime") or info.get("modify"))):
            created = _seconds(info.get("created"))  # for a local file, this is its ctime
            version = f"{changed} {created}" if self._is_past(max(changed, created)) else ""
        self.note(
            url, f"{info.get('size')} {version}" if version and not split_chain(url)[1] else ""
        )

    def _is_past(self, changed_at: float) -> bool:
        return changed_at + (TICK_S if changed_at % 1 else COARSE_TICK_S) < self._began_at


def _seconds(time: object) -> float:
    """Convert a time from fsspec, or an FTP time string, to epoch seconds (0 if invalid)."""
    if isinstance(time, str):
        with suppress(ValueError):
            time = datetime.strptime(time[:14], "%Y%m%d%H%M%S").replace(tzinfo=UTC)
    if isinstance(time, datetime):
        return time.timestamp()
    return float(time) if isinstance(time, int | float) else 0.0
