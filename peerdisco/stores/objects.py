"""`ObjectStore`: a `Store` without folders or renaming, where a file appears whole or not at all.

The libraries of such stores imitate folders, at a price: they create buckets, ask about what is
above a prefix, take errors for absence, and ignore deletions that fail. This class uses only the
store's real operations, so credentials need rights below their prefix alone, and errors are the
store's own.

Next: `s3.py` and `azure.py`.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Any

from peerdisco.stores.store import ABSENT, NewFile, Store

if TYPE_CHECKING:
    from _typeshed import ReadableBuffer

REQUESTS_MAX = 32
"""The maximum number of concurrent requests."""


class NoBucket(FileNotFoundError):
    """The bucket of a URL does not exist."""


class Upload(NewFile):
    """An object that exists once it is closed. `ended` is called when it is closed or abandoned."""

    def __init__(self, file: Any, ended: Callable[[], None] = lambda: None) -> None:
        super().__init__(file, ended)

    def write(self, data: ReadableBuffer, /) -> None:
        with self._or_discarded():
            self._file.write(data)

    def close(self) -> None:
        with self._or_discarded():
            self._file.close()
        self._end()

    def discard(self) -> None:
        with suppress(Exception):
            self._file.discard()
        self._file.closed = True  # else fsspec completes the upload when it is collected
        self._end()

    def _end(self) -> None:
        with suppress(Exception):  # clearing the folder later reports what is left
            self._remove()

    @contextmanager
    def _or_discarded(self) -> Iterator[None]:
        try:
            yield
        except BaseException as error:
            # Once an upload has begun, "not found" means that it was aborted, not a missing bucket.
            has_begun = getattr(self._file, "mpu", None) or getattr(self._file, "location", None)
            self.discard()
            if isinstance(error, FileNotFoundError) and not has_begun:
                raise _no_bucket(self._file.path) from error
            raise


class ObjectStore(Store):
    """A store of objects, reached through an asynchronous file system of fsspec."""

    def missing_bucket(self) -> str:
        """Always empty: writing creates no bucket here, and raises NoBucket."""
        return ""

    def create(self, path: str) -> NewFile:
        return self._upload(path, path)

    @contextmanager
    def writing(self, path: str, scratch: str) -> Iterator[NewFile]:
        file = self._upload(path, scratch)
        try:
            yield file
        except BaseException:
            file.discard()
            raise
        file.close()

    def put(self, source: str) -> None:
        try:
            super().put(source)
        except FileNotFoundError as error:
            raise _no_bucket(self.root) from error

    def move(self, paths: Mapping[str, str], *, temporary: bool = True) -> dict[str, Exception]:
        """Copy, then delete the sources. A source that cannot be deleted stays, without error."""

        def copy(source: str) -> Awaitable[str]:
            return self._copy(source, paths[source], source if temporary else paths[source])

        ends = self._at_once(copy, paths)
        copied = {source: end for source, end in ends.items() if isinstance(end, str)}
        self._delete(copied if temporary else dict.fromkeys(copied, ""))
        return {source: end for source, end in ends.items() if isinstance(end, Exception)}

    def remove(self, paths: Sequence[str]) -> None:
        if errors := self._delete(dict.fromkeys(paths, "")):
            raise errors[0]

    def remove_empty(self, folder: str) -> None:
        """Do nothing: an object store has no folders."""

    def _upload(self, path: str, scratch: str) -> NewFile:
        del scratch
        return Upload(self._system.open(self._path(path), "wb"))

    def _listed(self, path: str) -> list[Any]:
        found = list(self._system.ls(path, detail=True))
        # An object is listed as itself; an empty one may stand for a folder.
        if any(one["name"] == path and one["type"] == "file" and one["size"] for one in found):
            raise NotADirectoryError(f"{path} is a file")
        return found

    @contextmanager
    def _reading(self, path: str) -> Iterator[None]:
        """Raise FileNotFoundError where AWS says "forbidden" because we may not list the bucket."""
        try:
            yield
        except PermissionError:
            folder, _, name = path.rpartition("/")
            if name not in self.names(folder):
                raise FileNotFoundError(f"{self._path(path)} does not exist") from None
            raise

    def _try_copy(self) -> None:
        self._system.cp_file(self._path(ABSENT), self._path(f"{ABSENT}-copy"))

    async def _copy(self, source: str, target: str, scratch: str) -> str:
        """Copy an object to its end; return the version of the source to delete for good, or ''.

        A crash may leave an object whose path begins with `scratch`.
        """
        del scratch
        await self._system._cp_file(self._path(source), self._path(target))
        return ""

    def _delete(self, versions: Mapping[str, str]) -> list[Exception]:
        """Delete objects, permanently those with a version if allowed; returns the errors."""
        ends = self._at_once(lambda path: self._system._rm_file(self._path(path)), versions)
        errors = (end for end in ends.values() if isinstance(end, Exception))
        return [error for error in errors if not isinstance(error, FileNotFoundError)]

    def _at_once(
        self, call: Callable[[str], Awaitable[Any]], paths: Iterable[str]
    ) -> dict[str, Any]:
        """Send a request for each path concurrently; return each path's result or error."""
        import asyncio  # slow to import, and most programs need none

        from fsspec.asyn import sync

        waiting, ends = iter(paths), {}

        async def work() -> None:
            for path in waiting:
                try:
                    ends[path] = await call(path)
                except Exception as error:
                    ends[path] = error

        async def run() -> None:
            await asyncio.gather(*(work() for _ in range(REQUESTS_MAX)))

        sync(self._system.loop, run)
        self._system.invalidate_cache()
        return ends


def _no_bucket(path: str) -> NoBucket:
    return NoBucket(f"the bucket {path.partition('/')[0]} does not exist: create it first")
