"""Splits a plain text file into pieces at line endings, so that no record is split.

Only the bytes around each split point are read. The pieces are streamed from the file when they are
uploaded, and again if another node has to be tried. `chunking.py` handles all other kinds of input.
"""

import io
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from itertools import repeat
from pathlib import Path
from threading import Event
from typing import TYPE_CHECKING, BinaryIO

from peerdisco.client.errors import BadInput
from peerdisco.spec.input_versions import Checksums, FileChanged, FileVersion, identify_file
from peerdisco_common.range_file import RangeFile

if TYPE_CHECKING:
    from _typeshed import WriteableBuffer

CHUNK_BYTES = 32 << 20
CHUNK_BYTES_MIN = 1 << 20
LINE_BYTES_MAX = 64 << 20


class Stopped(Exception):
    """An upload was abandoned because another upload failed."""


@dataclass(frozen=True, slots=True)
class Piece:
    """A byte range of one version of a local file, from `start` up to but excluding `stop`.

    Attributes:
        read: Checksums of what was read of the file so far, shared by all pieces cut from it.
        on_read: Receives the number of bytes of each read, for a progress display.
    """

    path: Path
    version: FileVersion
    start: int
    stop: int
    read: list[Checksums] = field(default_factory=list, compare=False)
    on_read: Callable[[int], None] | None = field(default=None, compare=False)

    @property
    def size(self) -> int:
        return self.stop - self.start

    def open(self, stopped: Event | None = None) -> BinaryIO:
        """Open the piece as a file of its own; reading raises Stopped once `stopped` is set.

        A failure to open or read it raises BadInput, since an OSError would be mistaken for a
        network error. So does a change of the file, before the last bytes are returned.
        """
        with _errors_naming(self.path):
            file = self.path.open("rb", buffering=0)
            return io.BufferedReader(_Window(self, file, stopped), 1 << 20)

    def check(self) -> None:
        """Raise BadInput if the pieces that were read came from different versions of the file."""
        if len(self.read) < 2:
            return
        # A log may be rotated once it has been read.
        with _errors_naming(self.path), suppress(FileNotFoundError), self.path.open("rb") as file:
            now = os.fstat(file.fileno())
            if identify_file(now) == self.version.inode and now.st_size > self.version.size:
                self.version.check(file.fileno(), str(self.path), self.read)


def whole(path: Path) -> Piece:
    """Return a piece that covers the current version of a whole file. Raises OSError."""
    with path.open("rb", buffering=0) as file:
        version = FileVersion.of(file.fileno())
    return Piece(path, version, 0, version.size)


def cut(
    text: Piece, size: int = CHUNK_BYTES, limit: int | None = None, *, is_growing: bool = False
) -> Iterator[Piece]:
    """Split a text file at line endings into pieces of at least `size` bytes, except the last.

    An empty text has no pieces. See `chunk_sizes` for `is_growing`. Raises OSError, or BadInput if
    the file has changed or a line at a split point exceeds `limit` (default: LINE_BYTES_MAX).
    """
    limit = LINE_BYTES_MAX if limit is None else limit
    path = text.path
    start = text.start
    end = text.stop
    with path.open("rb") as file:
        lengths = chunk_sizes(size, is_growing=is_growing)
        while start < end:
            stop = end
            earliest_stop = start + next(lengths)
            if earliest_stop < end:
                file.seek(earliest_stop - 1)
                rest = file.readline(limit + 1)
                stop = min(earliest_stop - 1 + len(rest), end)
                if len(rest) > limit:
                    raise too_long(str(path), f"the line around byte {earliest_stop}", limit)
            yield replace(text, start=start, stop=stop)
            start = stop
        with _errors_naming(path):
            text.version.check(file.fileno(), str(path))


def chunk_sizes(size: int, *, is_growing: bool) -> Iterator[int]:
    """Yield the target sizes of a file's successive chunks, without end.

    With `is_growing`, the sizes start small and double after every second chunk. A small file then
    gets several tasks, even though no chunk's size depends on the length of the file.
    """
    step = CHUNK_BYTES_MIN if is_growing else size
    while step < size:
        yield from (step, step)
        step *= 2
    yield from repeat(size)


def too_long(name: str, what: str, limit: int) -> BadInput:
    """Return the error for a record that exceeds the size limit."""
    return BadInput(
        f"{name}: {what} exceeds {limit} bytes. If that is intended, raise the limit (`-Z "
        "MIB` of `peerdisco ddfs chunk`, max_record_size= in Python); to store a file "
        "that has no records, use `peerdisco ddfs push`"
    )


def choose_chunk_size(total: int, slots: int) -> int:
    """Return a chunk size that gives each slot about four tasks, within the size limits."""
    return max(CHUNK_BYTES_MIN, min(CHUNK_BYTES, total // max(1, 4 * slots)))


@contextmanager
def _errors_naming(path: Path) -> Iterator[None]:
    """Convert an OSError or FileChanged into a BadInput that names the file."""
    try:
        yield
    except FileChanged as error:
        raise BadInput(str(error)) from None
    except OSError as error:
        raise BadInput(f"cannot read {path}: {error.strerror}") from error


class _Window(RangeFile):
    """A file object over a byte range of a file, which reads directly into the caller's buffer."""

    def __init__(self, piece: Piece, file: io.FileIO, stopped: Event | None) -> None:
        self._path = piece.path
        self._version = piece.version
        self._file = file
        self._start = piece.start
        self.size = piece.size
        self._stopped = stopped
        self._on_read = piece.on_read
        self._checksums = Checksums()
        piece.read.append(self._checksums)

    def readinto(self, buffer: WriteableBuffer, /) -> int:
        if self._stopped is not None and self._stopped.is_set():
            raise Stopped
        view = memoryview(buffer).cast("B")
        with _errors_naming(self._path):
            offset = self._file.seek(self._start + self.position)
            remaining = max(0, self.size - self.position)
            count = self._file.readinto(view[:remaining]) or 0
            self.position += count
            self._checksums.add(offset, view[:count])
            is_short = bool(remaining and view and not count)
            if is_short or (remaining and count == remaining):
                self._version.check(self._file.fileno(), str(self._path), [self._checksums])
            if is_short:
                raise FileChanged(str(self._path), "truncated")
        if self._on_read is not None:
            self._on_read(count)
        return count

    def close(self) -> None:
        self._file.close()
        super().close()
