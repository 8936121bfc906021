"""A remote file that is fetched in ranges while it is read, and that can seek like a local one.

It reads ahead while the reading is sequential, except in Parquet, whose readers ask for just what
they need. It switches to a full local copy, unnoticed by its reader, when the file has grown, when
the reader wants a descriptor or a path, or when the same bytes are fetched again and again.
"""

import io
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, BinaryIO, Protocol, cast

from peerdisco.dataflow.formats import PARQUET, detect
from peerdisco.dataflow.texts.streams import HEAD_BYTES, buffered
from peerdisco.spec.disk_space import NO_SPACE
from peerdisco.spec.input_versions import Checksums, FileChanged
from peerdisco.spec.reports.library_notes import WHERE_NEEDED
from peerdisco.spec.reports.timing import Phase
from peerdisco_common.range_file import RangeFile

if TYPE_CHECKING:
    from _typeshed import WriteableBuffer

STREAMED_BYTES_MIN = 1 << 20
"""A smaller file is copied, which takes fewer requests."""
RANGE_BYTES_MAX = 16 << 20
PASSES_MAX = 3
"""When a reader has fetched this many times the size of a file, the file is copied."""


class InputError(OSError):
    """An input could not be opened, or it changed while it was read."""


class RangeSource(Protocol):
    """One version of a remote file, which has `size` bytes. Its methods may raise anything.

    Attributes:
        block_bytes: A range costs as much as the blocks of this size that it touches.
    """

    size: int
    block_bytes: int

    def fetch(self, offset: int, size: int, *, goes_on: bool) -> bytes | None:
        """Fetch a byte range of the remote file.

        The result is shorter than `size` only at the end of the file. Returns None if the caller
        must use `copy` instead.

        `goes_on` says that the following bytes will probably be wanted next.
        """

    def copy(self) -> BinaryIO:
        """Download the whole file to this machine, and open the copy.

        The file may have grown in the meantime.
        """

    def close(self) -> None:
        """Release the file."""


def open_ranged(source: RangeSource, url: str) -> BinaryIO:
    """Open a `RangeSource` as a seekable file.

    Closing the file closes the source. The source's errors are raised as InputError.
    """
    file = _RangedFile(source, url)
    try:
        is_parquet = detect(file.read(HEAD_BYTES)) is PARQUET
    except BaseException:
        file.close()
        raise
    file.seek(0)
    file.reads_ahead = not is_parquet
    return cast("BinaryIO", file) if is_parquet else buffered(file)


def without_read_ahead(file: BinaryIO) -> BinaryIO:
    """Return a view of a file that, if the file is remote, fetches only the requested bytes."""
    if isinstance(raw := getattr(file, "raw", file), _RangedFile):
        raw.reads_ahead = False
        return cast("BinaryIO", raw)
    return file


def check_whole(file: BinaryIO) -> None:
    """Re-raise any error that occurred while a remote file was being read in ranges.

    The file's reader may have mistaken that error for the end of the file.
    """
    if isinstance(raw := getattr(file, "raw", file), _RangedFile) and raw.failure is not None:
        raise raw.failure


@contextmanager
def failures_naming(url: str) -> Iterator[None]:
    """Re-raise errors from the `with` block as an InputError that names `url`.

    This covers whatever the job's own opener functions or a library may raise.
    """
    try:
        with Phase.FETCHING:
            yield
    except Exception as error:
        if isinstance(error, InputError) or getattr(error, "errno", None) in NO_SPACE:
            raise  # a full disk is the fault of the local copy, not of the input
        reason = f"{type(error).__name__}: {error}"
        if isinstance(error, ImportError):
            reason += f"; install that library {WHERE_NEEDED}"
        raise InputError(f"cannot read {url}: {reason}") from error


class _RangedFile(RangeFile):
    def __init__(self, source: RangeSource, url: str) -> None:
        self._source = source
        self._url = url
        self.size = source.size
        self._start, self._window = 0, memoryview(b"")
        self._fetched = 0
        self._checksums = Checksums()
        self._copy: BinaryIO | None = None
        self.reads_ahead = False
        self.failure: OSError | None = None

    @property
    def name(self) -> _Path:
        return _Path(self)

    def fileno(self) -> int:
        return self.copied().fileno()

    def seek(self, offset: int, whence: int = io.SEEK_SET, /) -> int:
        """Seek in this file, and also in its local copy if there is one.

        A reader may use the copy's file descriptor directly.
        """
        position = super().seek(offset, whence)
        if self._copy is not None:
            self._copy.seek(position)
        return position

    def readinto(self, buffer: WriteableBuffer, /) -> int:
        """Fills the buffer, unless the file ends."""
        view = memoryview(buffer).cast("B")
        count = 0
        while count < len(view) and (added := super().readinto(view[count:])):
            count += added
        return count

    def readall(self) -> bytes:
        return b"".join(iter(lambda: self.read(RANGE_BYTES_MAX), b""))

    def close(self) -> None:
        self._window = memoryview(b"")
        super().close()
        if self._copy is not None:
            self._copy.close()
        self._source.close()

    def copied(self) -> BinaryIO:
        """Return a local copy of the whole file, downloading it on first use.

        The copy is checked against the bytes that have already been read.
        """
        if self._copy is None:
            with self._failing():
                self._copy = self._source.copy()
                if not self._checksums.match(self._copy.fileno()):
                    raise FileChanged("it", "changed")
                self._copy.seek(self.position)
        return self._copy

    def read_at(self, offset: int, size: int) -> bytes | memoryview:
        if self.failure is not None:
            raise self.failure
        if self._copy is None and not 0 <= offset - self._start < len(self._window):
            self._fetch(offset, size)
        if self._copy is not None:
            self._copy.seek(offset)
            return self._copy.read(size)
        return self._window[offset - self._start :][:size]

    def _fetch(self, offset: int, size: int) -> None:
        goes_on = self.reads_ahead and offset == self._start + len(self._window)
        size = min(max(size, 2 * len(self._window)) if goes_on else size, RANGE_BYTES_MAX)
        block = self._source.block_bytes
        start = offset // block * block
        end = -(-(offset + size) // block) * block
        data = None
        if self._fetched < PASSES_MAX * self._source.size:
            with self._failing():
                data = self._source.fetch(start, end - start, goes_on=goes_on)
        if data is None:
            self.copied()
            return
        self._checksums.add(start, data)
        self._fetched += len(data)
        self._start, self._window = start, memoryview(data)

    @contextmanager
    def _failing(self) -> Iterator[None]:
        try:
            with failures_naming(self._url):
                yield
        except OSError as error:
            self.failure = error
            raise


class _Path:
    """A lazy path: the file is copied only when the path is used, not when `name` is read."""

    def __init__(self, file: _RangedFile) -> None:
        self._file = file

    def __fspath__(self) -> str:
        return str(self._file.copied().name)

    __str__ = __fspath__
