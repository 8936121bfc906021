"""Detects that a file changed while it was read, so that nobody gets parts of two versions.

A file that has only grown, as logs do, still contains its earlier version. It is told from a
rewritten one by checksums of what was read, for which only a file that has grown is read again.
Samples of the earlier version also cover what is yet to be read, or is read by its descriptor.
"""

from __future__ import annotations

import io
import os
import stat
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING, BinaryIO
from zlib import crc32

if TYPE_CHECKING:
    from _typeshed import WriteableBuffer

SAMPLES = 8
SAMPLE_BYTES = 4096
BLOCK_BYTES = 1 << 16
RANGES_MAX = 100_000
"""A file that is read at more places than this must not grow."""


class FileChanged(OSError):
    """A file no longer contains the version that was being read."""

    def __init__(self, name: str, change: str) -> None:
        super().__init__(
            f"{name} was {change} while it was being read; try again when it no longer changes"
        )


class Checksums:
    """Of the ranges of a file that one reader has read."""

    def __init__(self) -> None:
        self._ranges: list[tuple[int, int, int]] = []

    def add(self, start: int, data: bytes | memoryview) -> None:
        """Note bytes that were read at an offset."""
        if data and len(self._ranges) <= RANGES_MAX:
            continues = self._ranges and self._ranges[-1][1] == start
            first, _, checksum = self._ranges.pop() if continues else (start, start, 0)
            self._ranges.append((first, start + len(data), crc32(data, checksum)))

    def match(self, descriptor: int) -> bool:
        """Whether an open file still has these bytes."""
        return len(self._ranges) <= RANGES_MAX and all(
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
def unchanged(file: BinaryIO, name: str) -> Iterator[BinaryIO]:
    """A file to read in place of a newly opened one; the block may close it.

    Raises FileChanged after the block if a local file has changed.
    """
    if not _is_stored(file):
        yield file
        return
    version = FileVersion.of(file.fileno())
    raw = _Checksummed(file)
    with io.BufferedReader(raw, BLOCK_BYTES) as reader:
        yield reader
    version.check(file.fileno(), name, [raw.checksums])


class _Checksummed(io.FileIO):
    """Reads an open file, which it does not close."""

    def __init__(self, file: BinaryIO) -> None:
        super().__init__(file.fileno(), closefd=False)
        self.name = file.name
        self.checksums = Checksums()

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


def _is_stored(file: BinaryIO) -> bool:
    """Pipes and the files of /proc and /sys are made while they are read."""
    try:
        status = os.fstat(file.fileno())
    except io.UnsupportedOperation:
        return False
    return stat.S_ISREG(status.st_mode) and status.st_blocks > 0


def _checksum(descriptor: int, start: int, stop: int, checksum: int = 0) -> int:
    for offset in range(start, stop, BLOCK_BYTES):
        checksum = crc32(os.pread(descriptor, min(BLOCK_BYTES, stop - offset), offset), checksum)
    return checksum
