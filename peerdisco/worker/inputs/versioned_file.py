"""Reads a local file whose URL names the version that the client saw.

The version is checked after each read, and not after the last record. Every byte that a reader
receives thus belongs to that version, and a file that has been read may change or move.
"""

import io
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, BinaryIO

from peerdisco.spec.input_versions import BLOCK_BYTES, FileChanged, FileVersion, has_named_version
from peerdisco.worker.inputs.ranged_file import InputError

if TYPE_CHECKING:
    from _typeshed import WriteableBuffer


@contextmanager
def reading_named_version(
    url: str, file: BinaryIO, name: str, on_bypass: Callable[[str], None]
) -> Iterator[BinaryIO]:
    """Yield a reader for a newly opened file. Raises InputError or FileChanged after a change.

    Code that asks the reader for its descriptor or its path can bypass the checks. `on_bypass` then
    receives the URL, and the file must stay unchanged until the block ends.
    """
    sampled = FileVersion.of(file.fileno())
    raw = _VersionedFile(url, file, name, sampled.size, on_bypass)
    raw.check()
    with io.BufferedReader(raw, BLOCK_BYTES) as reader:
        yield reader
    # A reader may have mistaken the error of a read for the end of the file.
    if raw.has_failed or raw.is_bypassed:
        raw.check()
    if has_named_version(url, file):  # A write through a memory map may change no time.
        sampled.check(file.fileno(), name)


class _VersionedFile(io.FileIO):
    """Reads one version of an open file, which it does not close."""

    def __init__(
        self, url: str, file: BinaryIO, name: str, size: int, on_bypass: Callable[[str], None]
    ) -> None:
        super().__init__(file.fileno(), closefd=False)
        self._url = url
        self._file = file
        self._shown_name = name
        self._size = size
        self._on_bypass = on_bypass
        self.is_bypassed = False
        self.has_failed = False

    def check(self) -> None:
        if not has_named_version(self._url, self._file):
            self.has_failed = True
            raise InputError(str(FileChanged(self._shown_name, "changed")))

    def readinto(self, buffer: WriteableBuffer, /) -> int:
        if self.tell() >= self._size:
            return 0
        count = super().readinto(buffer) or 0
        self.check()
        return count

    def read(self, size: int | None = -1, /) -> bytes:
        if self.tell() >= self._size:
            return b""
        data = super().read(size)
        self.check()
        return data

    def readall(self) -> bytes:
        return self.read()

    def seek(self, offset: int, whence: int = os.SEEK_SET, /) -> int:
        if whence == os.SEEK_END:
            return super().seek(self._size + offset)
        return super().seek(offset, whence)

    def fileno(self) -> int:
        self._note_bypass()
        return super().fileno()

    @property
    def name(self) -> str:
        self._note_bypass()
        return self._file.name

    @name.setter
    def name(self, _descriptor: object) -> None:
        """Ignore the name that the constructor of `FileIO` sets."""

    def _note_bypass(self) -> None:
        self.is_bypassed = True
        self._on_bypass(self._url)
