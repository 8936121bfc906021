"""A `Store` for object stores, which lack folders and renaming, and create files atomically.

The libraries of such stores imitate folders, at a price: they create buckets, query paths above the
prefix, mistake errors for missing files, and ignore failed deletions. This class uses only the
store's real operations. Credentials therefore need rights only below their prefix, and errors are
the store's own. `s3.py` and `azure.py` extend it.
"""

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
    """A file that is being uploaded to an object store, and appears there when it is closed.

    The callback `ended` is called when the upload is closed or discarded.
    """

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
        """Always return "", because writing to an object store never creates a bucket.

        Writing to a bucket that does not exist raises NoBucket instead.
        """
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
        """Move objects, by copying them and then deleting the sources.

        A source that cannot be deleted is left in place, and is not reported as an error.
        """

        def copy(source: str) -> Awaitable[str]:
            return self._copy(source, paths[source], source if temporary else paths[source])

        results = self._at_once(copy, paths)
        copied = {source: result for source, result in results.items() if isinstance(result, str)}
        self._delete(copied if temporary else dict.fromkeys(copied, ""))
        return {
            source: result for source, result in results.items() if isinstance(result, Exception)
        }

    def remove(self, paths: Sequence[str]) -> None:
        if errors := self._delete(dict.fromkeys(paths, "")):
            raise errors[0]

    def remove_empty(self, folder: str) -> None:
        """Do nothing: an object store has no folders."""

    def _upload(self, path: str, scratch: str) -> NewFile:
        del scratch
        return Upload(self._system.open(self._path(path), "wb"))

    def _list_folder(self, path: str) -> list[Any]:
        entries = list(self._system.ls(path, detail=True))
        # An object is listed as itself; an empty one may stand for a folder.
        if any(
            entry["name"] == path and entry["type"] == "file" and entry["size"] for entry in entries
        ):
            raise NotADirectoryError(f"{path} is a file")
        return entries

    @contextmanager
    def _reading(self, path: str) -> Iterator[None]:
        """Turn a PermissionError for a nonexistent object into FileNotFoundError.

        AWS reports a missing object as forbidden if the user may not list the bucket.
        """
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
        """Copy an object completely, and return the source's version id, or "" if it has none.

        A crash may leave an object whose path begins with `scratch`.
        """
        del scratch
        await self._system._cp_file(self._path(source), self._path(target))
        return ""

    def _delete(self, versions: Mapping[str, str]) -> list[Exception]:
        """Delete objects, given as a mapping from path to version id, and return the errors.

        An object with a version id is deleted permanently, if the store supports and allows that.
        """
        results = self._at_once(lambda path: self._system._rm_file(self._path(path)), versions)
        errors = (result for result in results.values() if isinstance(result, Exception))
        return [error for error in errors if not isinstance(error, FileNotFoundError)]

    def _at_once(
        self, call: Callable[[str], Awaitable[Any]], paths: Iterable[str]
    ) -> dict[str, Any]:
        """Send a request for each path concurrently; return each path's result or error."""
        import asyncio  # slow to import, and most programs need none

        from fsspec.asyn import sync

        waiting = iter(paths)
        results: dict[str, Any] = {}

        async def work() -> None:
            for path in waiting:
                try:
                    results[path] = await call(path)
                except Exception as error:
                    results[path] = error

        async def run() -> None:
            await asyncio.gather(*(work() for _ in range(REQUESTS_MAX)))

        sync(self._system.loop, run)
        self._system.invalidate_cache()
        return results


def _no_bucket(path: str) -> NoBucket:
    return NoBucket(f"the bucket {path.partition('/')[0]} does not exist: create it first")
