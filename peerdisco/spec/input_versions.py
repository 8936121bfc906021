"""Has this input changed? Three parts of a job ask, and each has its own answer.

- A *reader* must not get parts of two versions of a local file (`unchanged`). A file that has only
  grown, as logs do, still contains its earlier version; checksums of what was read show that.
- The *splits* of a file must all read the same version: the one with the `checksum` that the client
  saw, and with its *validator*, which is the server's name for that version.
- *Stored outputs* count only for the versions that were read (`InputVersions`). Such a version is a
  text that is equal only if the bytes are; an empty one is unknown, and equals none. A time counts
  only once the source's clock has moved on: until then the next change may get the same time.

Specs and caches of earlier releases hold checksums, validators and versions, so their texts are
fixed. Next: `runner/stamps.py`.
"""

from __future__ import annotations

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
from typing import IO, TYPE_CHECKING, Any, BinaryIO
from zlib import crc32

from peerdisco.spec.splits import footer_size
from peerdisco_common.range_file import ReadAt
from peerdisco_common.urls import split_chain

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
"""How long a file system may give changes the same time; the latter if its times are whole."""

ID_KEYS = ("ETag", "etag", "generation", "version")
TIME_KEYS = ("mtime", "modify")
"""What the file systems of fsspec call the metadata that identify a version, best first."""
_SIGNED = re.compile(r"[?&]([\w-]+-)?sig(nature)?=", re.IGNORECASE)

CHANGED = (
    "it has changed since the job was submitted, and several tasks read parts of it; run the job "
    "again, with split_size=0 if the file differs from machine to machine"
)

Headers = Callable[[str], str | None]
"""Looks up a header of a response."""


class FileChanged(OSError):
    """A file no longer contains the version that was being read."""

    def __init__(self, name: str, change: str) -> None:
        super().__init__(
            f"{name} was {change} while it was being read; try again when it no longer changes"
        )


class Checksums:
    """The checksums of the ranges of a file that one reader has read.

    Those that are not kept match no file.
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
        """Whether an open file still has these bytes."""
        return len(self._ranges) <= self._ranges_max and all(
            checksum == _checksum(descriptor, start, stop) for start, stop, checksum in self._ranges
        )


@dataclass(frozen=True, slots=True)
class FileVersion:
    """What a regular local file contained at one time."""

    inode: tuple[int, int]
    size: int
    modified_ns: int
    samples: int

    @classmethod
    def of(cls, descriptor: int) -> FileVersion:
        """The current version of an open file. Raises OSError."""
        now = os.fstat(descriptor)
        samples = _sampled(descriptor, now.st_size)
        return cls((now.st_dev, now.st_ino), now.st_size, now.st_mtime_ns, samples)

    def check(self, descriptor: int, name: str, read: Iterable[Checksums] = ()) -> None:
        """Raises FileChanged unless an open file has this version, or has only grown."""
        now = os.fstat(descriptor)
        if (now.st_dev, now.st_ino) != self.inode:
            raise FileChanged(name, "replaced")
        if now.st_size < self.size:
            raise FileChanged(name, "truncated")
        is_overwritten = now.st_size == self.size and now.st_mtime_ns != self.modified_ns
        if is_overwritten or _sampled(descriptor, self.size) != self.samples:
            raise FileChanged(name, "rewritten")
        if now.st_size > self.size and not all(one.match(descriptor) for one in read):
            raise FileChanged(name, "rewritten")


@contextmanager
def unchanged(file: BinaryIO, name: str, *, may_grow: bool = True) -> Iterator[BinaryIO]:
    """Yield a reader for a newly opened file; the block may close the reader.

    Raises FileChanged after the block if a local file has changed. One that may not grow, such as
    Parquet, which ends with its footer, needs no checksums of all that is read.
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
    """Reads an open file, which it does not close."""

    def __init__(self, file: BinaryIO, *, is_summed: bool) -> None:
        super().__init__(file.fileno(), closefd=False)
        self.name = file.name
        self.checksums = Checksums(is_kept=is_summed)

    def readinto(self, buffer: WriteableBuffer, /) -> int:
        start, count = self.tell(), super().readinto(buffer) or 0
        self.checksums.add(start, memoryview(buffer).cast("B")[:count])
        return count

    def readall(self) -> bytes:
        start, data = self.tell(), super().readall()
        self.checksums.add(start, data)
        return data


def _sampled(descriptor: int, size: int) -> int:
    """A checksum of evenly spread parts of the first `size` bytes."""
    last = max(0, size - SAMPLE_BYTES)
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
    """Whether a file has blocks: pipes and the files of /proc are made while they are read."""
    return stat.S_ISREG(status.st_mode) and getattr(status, "st_blocks", status.st_size) > 0


def info_differs(before: Mapping[str, Any], now: Mapping[str, Any]) -> bool:
    """Whether two looks at the metadata of fsspec show that a file was written in between."""
    keys = ("size", "created", *ID_KEYS, *TIME_KEYS)
    return bool(before and now) and any(before.get(key) != now.get(key) for key in keys)


def checksum(read_at: ReadAt, size: int, validator: str) -> str:
    """A hash of a Parquet file's size and footer, and of samples if it has no validator.

    The time of a `file://` is no validator, since each node may have a copy. So a rewrite goes
    unnoticed if it keeps the samples and every size and statistic of the footer.
    """
    footer = min(footer_size(read_at, size), FOOTER_BYTES_MAX)
    digest = hashlib.sha256(read_at(size - footer, footer))
    for number in range(0 if validator else SAMPLES):
        digest.update(read_at(size * number // SAMPLES, min(SAMPLE_BYTES, size // SAMPLES)))
    return f"{size}-{digest.hexdigest()[:16]}"


def validator_of_info(info: Mapping[str, Any], keys: Iterable[str] = ID_KEYS + TIME_KEYS) -> str:
    """The validator in the metadata of fsspec; empty if there is none."""
    return next((str(info[key]).strip('"') for key in keys if info.get(key)), "")


def validator_of_headers(header: Headers) -> str:
    """A strong ETag, or else any Last-Modified, which may show a change but never disproves one."""
    return _strong_etag(header) or header("Last-Modified") or ""


def version_of_document(url: str, header: Headers, size: int | None) -> str:
    """A strong ETag, or else a strong Last-Modified (RFC 9110, 8.8.2.2) with the size.

    Either holds only for `url`, at which the redirects end. The query of a signed URL varies with
    each request and is left out; any other query may say which document is meant.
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
    """The versions that one attempt has read; `began_at` is a wall time before it opened any."""

    def __init__(self, began_at: float = 0.0) -> None:
        self._began_at = began_at
        self.by_url: dict[str, str] = {}

    def note(self, url: str, version: str) -> None:
        """Note the version of an input; one that is seen in two versions counts as unknown."""
        self.by_url[url] = version if self.by_url.get(url, version) == version else ""

    def note_file(self, url: str, file: IO[bytes]) -> None:
        """Note the version of an open local file, by its ctime, which only the system sets."""
        version = ""
        with suppress(OSError, ValueError):  # it has no descriptor, or was closed
            now = os.fstat(file.fileno())
            if _is_stored(now) and self._is_past(now.st_ctime):
                version = f"{now.st_size} {now.st_mtime_ns} {now.st_ctime_ns} {now.st_ino}"
        self.note(url, version)

    def note_info(self, url: str, info: Mapping[str, Any]) -> None:
        """Note the version in the metadata of fsspec.

        For a chained URL the version is unknown: the metadata may be a cache's or an archive's.
        """
        found = validator_of_info(info, ID_KEYS)
        if not found and (changed := _seconds(info.get("mtime") or info.get("modify"))):
            created = _seconds(info.get("created"))  # for a local file, this is its ctime
            found = f"{changed} {created}" if self._is_past(max(changed, created)) else ""
        self.note(url, f"{info.get('size')} {found}" if found and not split_chain(url)[1] else "")

    def _is_past(self, changed_at: float) -> bool:
        return changed_at + (TICK_S if changed_at % 1 else COARSE_TICK_S) < self._began_at


def _seconds(time: object) -> float:
    """Convert a time of fsspec, even FTP's text, to seconds since the epoch; 0 if invalid."""
    if isinstance(time, str):
        with suppress(ValueError):
            time = datetime.strptime(time[:14], "%Y%m%d%H%M%S").replace(tzinfo=UTC)
    if isinstance(time, datetime):
        return time.timestamp()
    return float(time) if isinstance(time, int | float) else 0.0
