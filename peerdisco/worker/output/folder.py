"""`Folder`: the folder of a job's output, in a file system of fsspec.

    part-00000-1f2e3d4c.csv      a part; the digits after its number stand for the job
    _SUCCESS                     the names of the parts, written when all are there
    _temporary/1f2e3d4c/3-17-0   what attempt 17 of task 3 has written; readers skip it

Two attempts may commit the same parts at the same time, and any may die at any step. So each step
can be repeated, and none destroys the earlier output before `_SUCCESS` lists the new one.
"""

from __future__ import annotations

import io
import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from glob import has_magic
from typing import TYPE_CHECKING, Any, BinaryIO, cast

from peerdisco.dataflow.errors import BadRecord
from peerdisco.library_notes import WHERE_NEEDED
from peerdisco.table_folders import is_marker
from peerdisco.worker.loading import BadFunctions, MissingHere, WorkerFailed
from peerdisco.written_output import (
    SUCCESS,
    TEMPORARY,
    is_mark,
    is_part,
    mark_of,
    shown,
    without_credentials,
)
from peerdisco_common.urls import FILE, file_path

if TYPE_CHECKING:
    from _typeshed import ReadableBuffer


class Folder:
    """The folder as one job sees it. As `Files` it has the job's temporary files.

    Errors of the file system are raised as WorkerFailed, which is retried, and have no credentials.
    """

    def __init__(self, url: str, job: str) -> None:
        self._url = url
        self._own = f"{TEMPORARY}/{mark_of(job)}"
        with self._explained():
            from fsspec.core import url_to_fs  # the node may do without

            self._system, path = url_to_fs(file_path(url) if url.startswith(FILE) else url)
        self._root = path.rstrip("/")

    def open_write(self, path: str) -> BinaryIO:
        with self._explained():
            self._system.makedirs(self._path(self._own), exist_ok=True)
            file = self._system.open(self._path(self._own, path), "wb")
        return cast("BinaryIO", _Written(file, self._explained))

    @contextmanager
    def reading(self, path: str) -> Iterator[BinaryIO]:
        """A temporary file."""
        with self._explained(), self._system.open(self._path(self._own, path), "rb") as file:
            yield file

    def remove(self, path: str) -> None:
        self._remove(f"{self._own}/{path}")

    def take_over(self, job: str, theirs: str, ours: str, size: int) -> None:
        """Make a temporary file of another job one of this job, if it still has that size."""
        self._system.invalidate_cache()
        with self._explained():
            self._system.makedirs(self._path(self._own), exist_ok=True)
            self._move(f"{TEMPORARY}/{mark_of(job)}/{theirs}", f"{self._own}/{ours}")
            if self._system.size(self._path(self._own, ours)) != size:
                raise OSError(f"{theirs} has another size than it was written with")

    def abort_uploads(self) -> None:
        """Abort this job's unfinished uploads to S3; its complete files stay."""
        if call := getattr(self._system, "call_s3", None):
            bucket, _, prefix = self._path(self._own, "").partition("/")
            with self._explained():
                found = call("list_multipart_uploads", Bucket=bucket, Prefix=prefix)
                for one in found.get("Uploads", ()):
                    upload = {"Key": one["Key"], "UploadId": one["UploadId"]}
                    call("abort_multipart_upload", Bucket=bucket, **upload)

    def discard(self) -> None:
        """Remove what this job has left."""
        self._discard(self._own)

    def discard_others(self, spared: Sequence[str]) -> None:
        """Remove what other jobs have left, except those that are named."""
        kept = {self._own, *(f"{TEMPORARY}/{mark_of(job)}" for job in spared)}
        for mark in filter(is_mark, self._names(TEMPORARY)):
            if f"{TEMPORARY}/{mark}" not in kept:
                self._discard(f"{TEMPORARY}/{mark}")

    def _discard(self, folder: str) -> None:
        for name in self._names(folder):
            self._remove(f"{folder}/{name}")
        with suppress(WorkerFailed):  # an object store has no folders
            self._remove_empty(folder)

    def check(self) -> list[str]:
        """The parts that it has. Raises BadFunctions if it has other files, which are not ours."""
        names = [name for name in self._names("") if not name.startswith(".")]
        known = (name == TEMPORARY or is_part(name) or is_marker(name) for name in names)
        others = [name for name, is_known in zip(names, known, strict=True) if not is_known]
        staged = self._names(TEMPORARY) if TEMPORARY in names else []
        others += [f"{TEMPORARY}/{one}" for one in staged if one[0] != "." and not is_mark(one)]
        if others:
            raise BadFunctions(
                f"the output {shown(self._url)} has {others[0]!r}, which no job has written: name "
                "a new or empty folder, or one with only the output of a job, which is replaced"
            )
        return list(filter(is_part, names))

    def commit(
        self, parts: Mapping[str, str], prepared: Callable[[str], str], attempt: int
    ) -> Iterator[None]:
        """Make temporary files the only parts, with a pause after each.

        `parts` has the temporary file of each by its name, and `prepared` returns the one to take
        in its place.
        """
        before, staged = self.check(), self._names(TEMPORARY)
        listing = "".join(f"{name}\n" for name in parts).encode()
        try:
            if not self._lists(listing):
                yield from self._move_in(parts, prepared)
                with self.open_write(f"{SUCCESS}-{attempt}") as file:
                    file.write(listing)
                self._move(f"{self._own}/{SUCCESS}-{attempt}", SUCCESS)
        except Exception:
            if not self._lists(listing):  # else another attempt was first
                self._move_out(parts)
                raise
        self._require(list(parts), self._names(""))
        for name in before:
            if name not in parts:
                self._remove(name)
                yield
        for mark in filter(is_mark, staged):
            with suppress(WorkerFailed):  # an attempt that was stopped may still write there
                for name in self._names(f"{TEMPORARY}/{mark}"):
                    self._remove(f"{TEMPORARY}/{mark}/{name}")
                self._remove_empty(f"{TEMPORARY}/{mark}")
        with suppress(WorkerFailed):
            self._remove_empty(TEMPORARY)

    def _move_in(self, parts: Mapping[str, str], prepared: Callable[[str], str]) -> Iterator[None]:
        staged = self._names(self._own)  # first, since another attempt may move them meanwhile
        moved = set(self._names(""))
        waiting = {name: path for name, path in parts.items() if name not in moved}
        self._require(list(waiting.values()), staged)
        ready = {}
        for name, path in waiting.items():  # before any is visible, since this may take long
            with self._unless_there(name):
                ready[name] = prepared(path)
            yield
        for name, path in ready.items():
            with self._unless_there(name):
                self._move(f"{self._own}/{path}", name)
            yield

    @contextmanager
    def _unless_there(self, name: str) -> Iterator[None]:
        """A failure is none if another attempt has moved the part."""
        try:
            yield
        except WorkerFailed:
            with self._explained():
                self._system.invalidate_cache()
                is_there = self._system.exists(self._path(name))
            if not is_there:
                raise

    def _move_out(self, parts: Mapping[str, str]) -> None:
        with suppress(WorkerFailed):
            for name in self._names(""):
                if name in parts:
                    self._move(name, f"{self._own}/{parts[name]}")

    def _require(self, wanted: Sequence[str], found: Sequence[str]) -> None:
        if missing := set(wanted) - set(found):
            raise BadFunctions(
                f"{len(missing)} of the parts that tasks have written to {shown(self._url)} are "
                "not there: all nodes must see the same folder, and only one job may write to it "
                "at a time"
            )

    def _lists(self, listing: bytes) -> bool:
        with self._explained(), suppress(FileNotFoundError):
            self._system.invalidate_cache()
            return bool(self._system.cat_file(self._path(SUCCESS)) == listing)
        return False

    def _names(self, folder: str) -> list[str]:
        with self._explained(), suppress(FileNotFoundError):
            self._system.invalidate_cache()
            path = self._path(folder).rstrip("/")
            if self._system.isfile(path):
                raise BadFunctions(f"the output {shown(self._url)} is a file: name a folder")
            found = (one.rstrip("/") for one in self._system.ls(path, detail=False))
            # Object stores may list a folder as a part of itself.
            return sorted(one.rpartition("/")[2] for one in found if one != path)
        return []

    def _move(self, source: str, target: str) -> None:
        from fsspec import AbstractFileSystem

        with self._explained():
            # The general `mv` copies and removes, too, but takes its paths for patterns.
            if has_magic(self._root) and type(self._system).mv is AbstractFileSystem.mv:
                self._system.cp_file(self._path(source), self._path(target))
                self._system.rm_file(self._path(source))
            else:
                self._system.mv(self._path(source), self._path(target))

    def _remove(self, name: str) -> None:
        with self._explained(), suppress(FileNotFoundError):
            self._system.rm_file(self._path(name))

    def _remove_empty(self, folder: str) -> None:
        if not self._names(folder):
            with self._explained():
                self._system.rmdir(self._path(folder))

    def _path(self, *names: str) -> str:
        return "/".join((self._root, *names))

    @contextmanager
    def _explained(self) -> Iterator[None]:
        try:
            yield
        except (BadFunctions, BadRecord, MemoryError):
            raise
        except Exception as error:  # the errors of fsspec's file systems have no common base
            reason = without_credentials(f"{type(error).__name__}: {error}", self._url)
            message = f"cannot write the output {shown(self._url)}: {reason}"
            if isinstance(error, ImportError):
                remedy = f"install 'peerdisco[fsspec]' and the library of the URL {WHERE_NEEDED}"
                raise MissingHere(f"{message}; {remedy}") from None
            raise WorkerFailed(message) from None


class _Written(io.RawIOBase):
    """A file of fsspec whose errors are explained, and which is on the disk when it is closed."""

    def __init__(self, file: Any, explained: Callable[[], Any]) -> None:
        self._file = file
        self._explained = explained

    def writable(self) -> bool:
        return True

    def write(self, data: ReadableBuffer, /) -> int:
        with self._explained():
            self._file.write(data)
        return memoryview(data).nbytes

    def close(self) -> None:
        if self.closed:
            return
        super().close()
        not_local = suppress(io.UnsupportedOperation, AttributeError)
        with self._explained(), self._file, not_local:
            descriptor = self._file.fileno()
            self._file.flush()
            os.fsync(descriptor)
