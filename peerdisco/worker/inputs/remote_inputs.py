"""Opens the remote inputs that a worker must fetch itself, because its node does not.

They are opened with the job's own opener functions, or with fsspec.

A large file of fsspec is read in ranges as its reader asks for them (`ranged_file.py`). Any other
is first copied, so that readers can seek. Each range and each copy is checked against the file's
metadata before it is used, since most file systems do not notice a change between two ranges.
"""

import io
from collections.abc import Callable, Mapping
from contextlib import ExitStack, closing, suppress
from functools import partial
from typing import Any, BinaryIO

from peerdisco.dataflow.files import Files
from peerdisco.dataflow.texts.streams import READ_BYTES
from peerdisco.spec.input_versions import (
    CHANGED,
    FileChanged,
    InputVersions,
    info_differs,
    validator_of_info,
)
from peerdisco.spec.running_task import RUNNING
from peerdisco.stores.urls import content_encoding_of, is_encoded, locate
from peerdisco.worker.inputs.ranged_file import STREAMED_BYTES_MIN, open_ranged
from peerdisco_common.content_codings import IGNORED_CODING, has_ignored_value

type Schemes = Mapping[str, Callable[[str], BinaryIO]]
"""For each scheme a function that gets a URL and returns an open binary file."""

ENCODED_BYTES_MAX = 64 << 20
"""The largest object with a Content-Encoding: it has no ranges, so it is read into memory."""


class RemoteInputs:
    """The remote inputs of one task, whose copies are in `directory`.

    Attributes:
        versions: Collects the versions of the files read, except those that `schemes` opens.
    """

    def __init__(
        self, files: Files, directory: str, schemes: Schemes, versions: InputVersions | None = None
    ) -> None:
        self.versions = versions or InputVersions()
        self._files = files
        self._directory = directory
        self._schemes = schemes
        self._copies = 0

    def open(self, url: str, validator: str = "") -> BinaryIO:
        """Open a URL for reading.

        If a `validator`, such as an ETag, is given, the file must still have that version.

        Raises what its opener raises, OSError and ImportError.
        """
        self._copies += 1
        copy = f"{self._directory}/remote-{self._copies}"
        if (opener := self._schemes.get(url.partition(":")[0])) is not None:
            _copy(opener(url), self._files, copy)
            return self._files.open_read(copy)
        source = _Source(url, validator, self._files, copy, partial(self.versions.note_info, url))
        if not source.is_read_at_once and source.size >= STREAMED_BYTES_MIN and source.open():
            return open_ranged(source, url)
        return source.copy()

    def look_up(self, url: str) -> None:
        """Record the current version of the file at `url`, without reading the file.

        Raises the same errors as `open`.
        """
        if url.partition(":")[0] not in self._schemes:
            _Source(url, "", self._files, "", partial(self.versions.note_info, url))


class _Source:
    """A `RangeSource` that reads a remote file through fsspec."""

    block_bytes = 1

    def __init__(
        self,
        url: str,
        validator: str,
        files: Files,
        copy: str,
        note: Callable[[Mapping[str, Any]], None],
    ) -> None:
        self._system, self._path = locate(url)  # an archive closes when its system is collected
        self._files = files
        self._copy = copy
        self._opened = ExitStack()
        self._note = note
        self._before = self._info()
        if self._before.get("type") == "directory":  # s3fs would open it as an empty file
            raise IsADirectoryError(
                "the input is not a file: it is a folder; pass the files in it, as in FOLDER/*"
            )
        if validator and self._before and validator != validator_of_info(self._before):
            raise OSError(CHANGED)
        self._has_validator = bool(validator)
        self.size: int = self._before.get("size") or 0
        self._is_encoded = is_encoded(self._before)
        if has_ignored_value(content_encoding_of(self._before)) and (warn := RUNNING.warn):
            warn(IGNORED_CODING)
        if self._is_encoded and self.size > ENCODED_BYTES_MAX:
            raise OSError(
                f"the file has a Content-Encoding and more than {ENCODED_BYTES_MAX >> 20} MiB, so "
                "it cannot be read in ranges; remove the Content-Encoding from its metadata, "
                "because gzip is recognised without it"
            )
        # The open files of fsspec end at the listed size, whatever the content has.
        is_small = self._before.get("size") is not None and self.size < STREAMED_BYTES_MIN
        self.is_read_at_once = self._is_encoded or (is_small and self._system.async_impl)

    def open(self) -> bool:
        """Open the file for `fetch`, and return False if its file system cannot seek."""
        self._file = self._opened.enter_context(open_exact(self._system, self._path))
        with suppress(AttributeError, OSError, ValueError):
            if self._file.seekable():
                return True
        self.close()
        return False

    def fetch(self, offset: int, size: int, *, goes_on: bool) -> bytes | None:
        del goes_on
        if self._file.tell() != offset:
            self._file.seek(offset)
        parts: list[bytes] = []
        end = offset
        while end < offset + size and (part := self._file.read(offset + size - end)):
            parts.append(part)
            end += len(part)
        if info_differs(self._before, now := self._info()):
            if self._has_validator or (now.get("size") or 0) <= self.size:
                raise FileChanged("it", "changed")
            return None  # only a full copy can show whether the file has merely grown
        if end < min(offset + size, self.size):
            raise OSError(f"the file ended after {end} of {self.size} bytes")
        if end > offset + size or (end >= self.size and self._goes_on()):
            raise OSError(f"the file has more than the {self.size} bytes that its store lists")
        return b"".join(parts)

    def copy(self) -> BinaryIO:
        if self.is_read_at_once:
            file = io.BytesIO(self._system.cat_file(self._path))
        else:
            file = self._system.open(self._path, "rb")
        size = _copy(file, self._files, self._copy)
        after = self._info()
        if info_differs(self._before, after):
            has_grown = self.size < (after.get("size") or 0) >= size
            if self._has_validator or not (has_grown and self._begins()):
                raise FileChanged("it", "changed")
        elif size == self.size and not self.is_read_at_once and self._goes_on():
            raise OSError(f"the file has more than the {self.size} bytes that its store lists")
        if size < self.size and not self._is_encoded:
            raise OSError(f"the file ended after {size} of {self.size} bytes")
        return self._files.open_read(self._copy)

    def close(self) -> None:
        self._opened.close()

    def _info(self) -> Mapping[str, Any]:
        self._note(info := current_info(self._system, self._path))
        return info

    def _goes_on(self) -> bool:
        """Return True if the server has data beyond the listed size of an unchanged file."""
        if self._system.async_impl:
            with suppress(Exception):  # a read past the end usually fails
                more = self._system.cat_file(self._path, start=self.size, end=self.size + 1)
                return len(more) == 1 and not info_differs(self._before, self._info())
        return False

    def _begins(self) -> bool:
        """Return True if the local copy is a prefix of the remote file."""
        with (
            self._files.open_read(self._copy) as ours,
            closing(self._system.open(self._path, "rb")) as theirs,
        ):
            while block := theirs.read(READ_BYTES):
                known = ours.read(len(block))
                if not block.startswith(known):
                    return False
                if len(known) < len(block):
                    break
            return not ours.read(1)


def open_exact(system: Any, path: str) -> closing[Any]:
    """Open a file with fsspec, with read-ahead disabled.

    The cache is replaced afterwards, because not all file systems accept `cache_type`.
    """
    from fsspec.caching import BaseCache

    file = system.open(path, "rb")
    if isinstance(cache := getattr(file, "cache", None), BaseCache) and cache.name == "readahead":
        file.cache = BaseCache(cache.blocksize, cache.fetcher, cache.size)
    return closing(file)


def current_info(system: Any, path: str) -> Mapping[str, Any]:
    """Fetch a remote file's current metadata, or return an empty mapping after any error.

    Opening the file will report that error.
    """
    system.invalidate_cache()
    with suppress(Exception):  # the errors of fsspec's file systems have no common base
        return dict(system.info(path))
    return {}


def _copy(source: BinaryIO, files: Files, copy: str) -> int:
    size = 0
    with closing(source), files.open_write(copy) as target:
        while block := source.read(READ_BYTES):
            target.write(block)
            size += len(block)
    return size
