"""Detects that a file changed while it was read, so that nobody gets parts of two versions.

A file that has only grown, as logs do, still contains its earlier version. It is told from a
rewritten one by samples, since comparing all bytes would mean reading them twice.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from io import UnsupportedOperation
from typing import BinaryIO
from zlib import crc32

SAMPLES = 8
SAMPLE_BYTES = 4096


class FileChanged(OSError):
    """A file no longer contains the version that was being read."""

    def __init__(self, name: str, change: str) -> None:
        super().__init__(
            f"{name} was {change} while it was being read; try again when it no longer changes"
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
        samples = sampled(partial(_read, descriptor), now.st_size)
        return cls((now.st_dev, now.st_ino), now.st_size, now.st_mtime_ns, samples)

    def check(self, descriptor: int, name: str) -> None:
        """Raises FileChanged unless an open file has this version, or has only grown."""
        now = os.fstat(descriptor)
        if (now.st_dev, now.st_ino) != self.inode:
            raise FileChanged(name, "replaced")
        if now.st_size < self.size:
            raise FileChanged(name, "truncated")
        is_overwritten = now.st_size == self.size and now.st_mtime_ns != self.modified_ns
        if is_overwritten or sampled(partial(_read, descriptor), self.size) != self.samples:
            raise FileChanged(name, "rewritten")


@contextmanager
def unchanged(file: BinaryIO, name: str) -> Iterator[None]:
    """Raises FileChanged after the block if a local file has changed; the block may close it."""
    if not _is_stored(file):
        yield
        return
    descriptor = os.dup(file.fileno())
    try:
        version = FileVersion.of(descriptor)
        yield
        version.check(descriptor, name)
    finally:
        os.close(descriptor)


def sampled(read: Callable[[int, int], bytes], size: int) -> int:
    """A checksum of evenly spread parts of the first `size` bytes; `read` gets start and stop."""
    last = max(0, size - SAMPLE_BYTES)
    checksum = 0
    for start in sorted({last * number // (SAMPLES - 1) for number in range(SAMPLES)}):
        checksum = crc32(read(start, min(size, start + SAMPLE_BYTES)), checksum)
    return checksum


def _is_stored(file: BinaryIO) -> bool:
    """Pipes and the files of /proc and /sys are made while they are read."""
    try:
        status = os.fstat(file.fileno())
    except UnsupportedOperation:
        return False
    return stat.S_ISREG(status.st_mode) and status.st_blocks > 0


def _read(descriptor: int, start: int, stop: int) -> bytes:
    return os.pread(descriptor, stop - start, start)
