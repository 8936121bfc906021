"""`Folder`: the folder of a job's output, in a file system of fsspec.

    part-00000-1f2e3d4c.csv      a part; the digits after its number stand for the job
    _SUCCESS                     the names of the parts, written when all are there
    _temporary/1f2e3d4c/3-17-0   what attempt 17 of task 3 has written; readers skip it

Two attempts may commit the same parts at the same time, and any may die at any step. So each step
can be repeated, and none destroys the earlier output before `_SUCCESS` lists the new one.

An attempt that has lost against its backup runs on until its node hears of that, perhaps past the
commit. The commit writes `_SUCCESS` and then clears `_temporary`; an attempt creates its file and
then looks at `_SUCCESS`. So one of the two removes that file.
"""

import io
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from itertools import batched
from typing import TYPE_CHECKING, Any, BinaryIO, cast

from peerdisco.dataflow.errors import BadRecord
from peerdisco.spec.reports.library_notes import WHERE_NEEDED
from peerdisco.spec.table_changes import APPEND, REPLACE, parse_part_path
from peerdisco.spec.writing import output_guards
from peerdisco.spec.writing.table_folders import is_marker, is_partition
from peerdisco.spec.writing.written_output import (
    SUCCESS,
    TEMPORARY,
    WRITES,
    is_mark,
    is_part,
    mark_of,
    shown,
    without_credentials,
)
from peerdisco.stores.ledger import Ledger, read_ledger
from peerdisco.stores.objects import NoBucket, Upload
from peerdisco.stores.store import NewFile
from peerdisco.stores.urls import open_store
from peerdisco.worker.loading import BadFunctions, MissingHere, WorkerFailed
from peerdisco_common.urls import FILE, file_path

if TYPE_CHECKING:
    from _typeshed import ReadableBuffer

BATCH_PARTS = 256
"""How many parts are moved or removed between two pauses of a commit."""
CLEARINGS_MAX = 4
"""How often a commit clears the job's temporary files, if late attempts add more meanwhile."""


class Folder:
    """A job's output folder. Its `Files` methods work on that job's temporary files.

    Errors of the file system are raised as WorkerFailed, which is retried, without credentials.

    Attributes:
        guard: The job's `output_guard`, which the commit obeys.
    """

    guard = ""

    def __init__(self, url: str, job: str) -> None:
        self._url = url
        self._mark = mark_of(job)
        self._own = f"{TEMPORARY}/{self._mark}"
        with self._explained():
            self._store = open_store(FILE + file_path(url) if url.startswith(FILE) else url)

    def open_write(self, path: str) -> BinaryIO:
        """Create one of the job's temporary files.

        If the job has already committed, anything written to the file is discarded.
        """
        if self._is_committed():
            return cast("BinaryIO", _Written(None, self._explained))
        with self._explained():
            file = self._store.create(f"{self._own}/{path}")
        if isinstance(file, Upload):  # it appears only when it is closed
            return cast("BinaryIO", _Written(file, self._explained, self._clear_if_committed))
        self._clear_if_committed()
        return cast("BinaryIO", _Written(file, self._explained))

    @contextmanager
    def reading(self, path: str) -> Iterator[BinaryIO]:
        """Open one of the job's temporary files."""
        with self._explained(), self._store.open(f"{self._own}/{path}") as file:
            yield cast("BinaryIO", file)

    def remove(self, path: str) -> None:
        with self._explained():
            self._store.remove([f"{self._own}/{path}"])

    def take_over(self, job: str, theirs: str, ours: str, size: int) -> None:
        """Move another job's temporary file into this job, and check the file's size."""
        source = f"{TEMPORARY}/{mark_of(job)}/{theirs}"
        target = f"{self._own}/{ours}"
        with self._explained():
            if self._is_committed():
                raise OSError("another attempt has already finished this task")
            errors = self._store.move({source: target})  # creates our folder, even if it fails
            self._clear_if_committed()
            if errors:
                raise errors[source]
            if self._store.size(target) != size:
                raise OSError(f"{theirs} has a different size than when it was written")

    def abort_uploads(self) -> None:
        """Abort this job's unfinished uploads, and keep its complete files."""
        with self._explained():
            self._store.abort_uploads(self._own)

    def discard(self) -> None:
        """Remove this job's temporary files, and any table files that it has not committed."""
        if self.has_ledger():
            parts = ((path, parse_part_path(path)) for path in self._ledger().uncommitted)
            self._delete(
                [path for path, part in parts if part and part.write and part.mark == self._mark]
            )
        self._discard(self._own)

    def has_ledger(self) -> bool:
        """Return True if writes to this folder must go through a commit log (ledger).

        That is the case if the folder has a ledger, or has partitioned files that require one.
        """
        return any(name == WRITES or _is_of_table(name) for name in self._names(""))

    def _delete(self, paths: Sequence[str]) -> None:
        """Delete output files, and any partition folders that become empty as a result."""
        with self._explained():
            self._store.remove(paths)
        folders = {
            path[:index]
            for path in paths
            for index, character in enumerate(path)
            if character == "/"
        }
        for folder in sorted(folders, reverse=True):
            self._store.remove_empty(folder)

    def discard_others(self, spared: Sequence[str]) -> None:
        """Remove the temporary files of all other jobs except the `spared` ones."""
        kept = {self._own, *(f"{TEMPORARY}/{mark_of(job)}" for job in spared)}
        for mark in filter(is_mark, self._names(TEMPORARY)):
            if f"{TEMPORARY}/{mark}" not in kept:
                self._discard(f"{TEMPORARY}/{mark}")

    def _discard(self, folder: str) -> None:
        with self._explained():
            self._store.abort_uploads(folder)
            self._store.remove([f"{folder}/{name}" for name in self._names(folder)])
            self._store.remove_empty(folder)

    def _is_committed(self) -> bool:
        """Return True if the `_SUCCESS` file lists this job's output files."""
        with suppress(Exception):  # writing will explain what is wrong with the store
            return f"-{self._mark}.".encode() in self._store.read(SUCCESS).partition(b"\n")[0]
        return False

    def _clear_if_committed(self) -> None:
        if self._is_committed():
            with suppress(WorkerFailed):
                self._clear([self._mark])

    def _clear(self, marks: Sequence[str]) -> None:
        """Remove the temporary files of these jobs, and `TEMPORARY` if nothing else is in it."""
        for _ in range(CLEARINGS_MAX):
            for mark in marks:
                self._discard(f"{TEMPORARY}/{mark}")
            self._store.remove_empty(TEMPORARY)
            if not (marks := [name for name in self._names(TEMPORARY) if name in marks]):
                return

    def check(self) -> list[str]:
        """Return the output files that jobs have written to the folder.

        Raises BadFunctions if the folder contains files that no job has written.
        """
        names = [name for name in self._names("") if not name.startswith(".")]
        paths = [name for name in names if name != TEMPORARY and not is_partition(name)]
        if any(map(is_partition, names)):
            with self._explained():
                paths += (path for path in self._store.paths() if is_partition(path.split("/")[0]))
        staged = self._names(TEMPORARY) if TEMPORARY in names else []
        if objection := self._foreign([*paths, *(f"{TEMPORARY}/{entry}" for entry in staged)]):
            raise BadFunctions(objection)
        return list(filter(is_part, names))

    def _find_loss(self, ledger: Ledger, new: Iterable[str]) -> str:
        """Return an error message if the `new` parts would erase what `guard` protects."""
        last_write = APPEND if output_guards.APPENDED in ledger.records else REPLACE
        try:
            output_guards.check(self.guard, ledger.parts, new, last_write)
        except output_guards.Refusal as refusal:
            return str(refusal)
        return ""

    def _foreign(self, paths: Sequence[str]) -> str:
        """Return an error message if any of these files was not written by a job, or else ""."""
        if not (others := [path for path in paths if not _is_known(path)]):
            return ""
        return (
            f"the output {shown(self._url)} has {others[0]!r}, which no job has written: name "
            "a new or empty folder, or one with only the output of a job, which is replaced"
        )

    def commit(
        self,
        parts: Mapping[str, str],
        prepared: Callable[[str], str],
        attempt: int,
        warn: Callable[[str], None] = lambda _: None,
    ) -> Iterator[None]:
        """Replace the folder's output files with this job's temporary files.

        This generator yields between steps.

        `parts` maps each part's name to its temporary file, and `prepared` returns the file to move
        in place of that one. `warn` is told about temporary files that cannot be removed.
        """
        # List now: later, the folder may have the next job's files.
        before = self.check()
        if self.guard and before:
            loss = self._find_loss(self._ledger(), parts)
            if loss and not self._is_committed():  # Another attempt may have passed this check.
                raise BadFunctions(loss)
        staged = self._names(TEMPORARY)
        listing = "".join(f"{name}\n" for name in parts).encode()
        try:
            if not self._lists(listing):
                yield from self._move_in(parts, prepared)
            if not self._lists(listing):  # also now, since another attempt may have overtaken us
                scratch = f"{self._own}/{SUCCESS}-{attempt}"
                with self._explained(), self._store.writing(SUCCESS, scratch) as file:
                    file.write(listing)
        except Exception:
            if not self._lists(listing):  # else another attempt was first
                self._move_out(parts)
                raise
        self._require(list(parts), self._names(""))
        replaced = (name for name in before if name not in parts)
        for batch in batched(replaced, BATCH_PARTS, strict=False):
            with self._explained():
                self._store.remove(batch)
            yield
        for mark in dict.fromkeys([*filter(is_mark, staged), self._mark]):
            try:
                self._clear([mark])
            except WorkerFailed as error:
                warn(f"the output is complete, but its {TEMPORARY} stays and takes space: {error}")

    def _move_in(self, parts: Mapping[str, str], prepared: Callable[[str], str]) -> Iterator[None]:
        # Listed first, since another attempt may move the parts meanwhile.
        staged = self._names(self._own)
        moved = set(self._present())
        waiting = {name: path for name, path in parts.items() if name not in moved}
        self._require(list(waiting.values()), staged)
        ready = {}
        for name, path in waiting.items():  # slow, so done before any part is visible
            try:
                ready[f"{self._own}/{prepared(path)}"] = name
            except WorkerFailed:
                if name not in self._present():  # else another attempt has moved it
                    raise
            yield
        for batch in batched(ready, BATCH_PARTS, strict=False):
            self._move({path: ready[path] for path in batch})
            yield

    def _move(self, paths: Mapping[str, str]) -> None:
        """Move output files into place, ignoring those that another attempt has already moved."""
        with self._explained():
            while errors := self._store.move(paths):
                moved = set(self._present())
                first = next(iter(errors))
                if paths[first] not in moved:
                    raise errors[first]
                paths = {path: paths[path] for path in errors if paths[path] not in moved}

    def _move_out(self, parts: Mapping[str, str]) -> None:
        with suppress(WorkerFailed), self._explained():
            moved = {
                name: f"{self._own}/{parts[name]}" for name in self._names("") if name in parts
            }
            self._store.move(moved, temporary=False)  # two attempts may have copied a part

    def _require(self, wanted: Sequence[str], found: Sequence[str]) -> None:
        if missing := set(wanted) - set(found):
            raise BadFunctions(
                f"{len(missing)} of the parts that tasks have written to {shown(self._url)} are "
                "not there: all nodes must see the same folder, and only one job may write to it "
                "at a time"
            )

    def _lists(self, listing: bytes) -> bool:
        with self._explained(), suppress(FileNotFoundError):
            return self._store.read(SUCCESS) == listing
        return False

    def _present(self) -> list[str]:
        """List the existing paths in the folder that could be output files."""
        return self._names("")

    def _ledger(self) -> Ledger:
        with self._explained():
            return read_ledger(self._store)

    def _names(self, folder: str) -> list[str]:
        with self._explained():
            try:
                return self._store.names(folder)
            except NotADirectoryError:
                message = f"the output {shown(self._url)} is a file: name a folder"
                raise BadFunctions(message) from None

    @contextmanager
    def _explained(self) -> Iterator[None]:
        try:
            yield
        except BadFunctions, BadRecord, MemoryError, WorkerFailed:
            raise
        except NoBucket as error:
            raise BadFunctions(f"cannot write the output {shown(self._url)}: {error}") from None
        except Exception as error:  # the errors of fsspec's file systems have no common base
            reason = without_credentials(f"{type(error).__name__}: {error}", self._url)
            message = f"cannot write the output {shown(self._url)}: {reason}"
            if isinstance(error, ImportError):
                remedy = f"install 'peerdisco[fsspec]' and the library of the URL {WHERE_NEEDED}"
                raise MissingHere(f"{message}; {remedy}") from None
            raise WorkerFailed(message) from None


def _is_of_table(name: str) -> bool:
    return is_partition(name) or bool((part := parse_part_path(name)) and part.write)


def _is_known(path: str) -> bool:
    """Return True if a path was created by a job, or is a hidden or metadata file."""
    first, *rest = path.split("/")
    if first == WRITES or any(name.startswith(".") for name in (first, *rest)):
        return True
    if first == TEMPORARY:
        return not rest or is_mark(rest[0])
    return parse_part_path(path) is not None or (not rest and is_marker(first))


class _Written(io.RawIOBase):
    """A wrapper around an output file that is being written.

    If `file` is None, the bytes are discarded. The context manager `explained` converts the file's
    errors.
    """

    def __init__(
        self,
        file: NewFile | None,
        explained: Callable[[], Any],
        after_close: Callable[[], None] = lambda: None,
    ) -> None:
        self._file = file
        self._after_close = after_close
        self._explained = explained

    def writable(self) -> bool:
        return True

    def write(self, data: ReadableBuffer, /) -> int:
        if self._file is not None:
            with self._explained():
                self._file.write(data)
        return memoryview(data).nbytes

    def close(self) -> None:
        if self.closed:
            return
        super().close()
        if self._file is not None:
            with self._explained():
                self._file.close()
        self._after_close()
