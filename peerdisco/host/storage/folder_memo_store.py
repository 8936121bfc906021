"""Stores memoized results as local files, for programs that use an embedded node.

Only one program at a time can use the tags of such a node, but all programs share these files.
"""

import asyncio
import os
import tempfile
from collections.abc import Collection
from contextlib import ExitStack, suppress
from hashlib import sha256
from pathlib import Path

from peerdisco.spec.calls.remembered import EXTENSION, NOTES, Listing

CODE_FILE = "code"
LOCK_FILE = ".lock"


def folder_of(name: str) -> Path:
    """Return the local folder for the memoized function results that are stored under `name`.

    All embedded nodes of the current user share this folder.
    """
    state = os.environ.get("XDG_STATE_HOME") or os.path.expanduser("~/.local/state")
    return Path(state, "peerdisco-remembered", name).absolute()


class FolderMemoStore:
    """Stores memoized function results in a local folder, which several programs may share.

    Each batch of results, called a *run*, is one file that is named after its hash. Sharing is safe
    because a file is never modified, but only replaced as a whole.
    """

    def __init__(self, name: str) -> None:
        self._folder = folder_of(name)
        self._unlisted: dict[str, bytes] = {}
        """The runs that were passed to `put`, by name. They are written to disk only by `add`."""

    def listing(self) -> Listing:
        """List the files of memoized function results in the folder, if any. This call blocks."""
        with suppress(FileNotFoundError, NotADirectoryError):
            code = (self._folder / CODE_FILE).read_text()
            runs = sorted(path.name for path in self._folder.glob(f"*.{EXTENSION}"))
            paths = {key: self._folder / _note_file(key) for key in NOTES}
            notes = {key: path.read_text() for key, path in paths.items() if path.exists()}
            return Listing(tuple(runs), code, notes=notes)
        return Listing()

    def try_lock(self, job: str, locks: ExitStack) -> str:
        import fcntl  # Clients import this module, also on Windows, but only nodes take the lock.

        # A folder that is read-only, or whose file system has no locks, is used without one.
        with suppress(OSError), ExitStack() as opened:
            self._folder.mkdir(mode=0o700, parents=True, exist_ok=True)
            file = opened.enter_context((self._folder / LOCK_FILE).open("a+b", buffering=0))
            try:
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                file.seek(0)
                return file.read().decode(errors="replace") or "another program"
            # Unlock explicitly, because a forked child may keep the file open.
            opened.callback(fcntl.flock, file, fcntl.LOCK_UN)
            file.truncate(0)
            file.write(f"job {job} of process {os.getpid()}".encode())
            locks.push(opened.pop_all())
        return ""

    async def list(self, known: Listing) -> Listing:
        current = await asyncio.to_thread(self.listing)
        return known if current == known else current

    async def mark(self, code: str) -> None:
        await asyncio.to_thread(self._write, CODE_FILE, code.encode())

    async def note(self, key: str, text: str) -> None:
        await asyncio.to_thread(self.write_note, key, text)

    def write_note(self, key: str, text: str) -> None:
        """Store a metadata entry, as `note` does. This call blocks."""
        self._write(_note_file(key), text.encode())

    async def put(self, run: bytes) -> str:
        name = _run_file(run)
        self._unlisted[name] = run
        return name

    async def add(self, known: Listing, run: str, instead_of: Collection[str]) -> Listing | None:
        def add() -> Listing | None:
            if self.listing() != known:
                return None
            self._write(run, self._unlisted.pop(run))
            for old in instead_of:
                (self._folder / old).unlink(missing_ok=True)
            kept = (name for name in known.runs if name not in instead_of)
            return known._replace(runs=tuple(sorted({run, *kept})))

        return await asyncio.to_thread(add)

    async def read(self, run: str, offset: int, size: int) -> bytes:
        def read() -> bytes:
            with (self._folder / run).open("rb") as file:
                file.seek(offset)
                return file.read(size)

        return await asyncio.to_thread(read)

    def replace(self, old: str, run: bytes) -> None:
        """Replace the file of memoized results named `old` with a file that contains `run`.

        If `run` is empty, the old file is only deleted.
        """
        if run:
            self._write(_run_file(run), run)
        (self._folder / old).unlink()

    def _write(self, name: str, data: bytes) -> None:
        self._folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        descriptor, temporary = tempfile.mkstemp(dir=self._folder, prefix=".")
        try:
            with open(descriptor, "wb") as file:
                file.write(data)
                file.flush()
                os.fsync(descriptor)
            os.replace(temporary, self._folder / name)
        except BaseException:
            os.unlink(temporary)
            raise


def _note_file(key: str) -> str:
    return key.partition(":")[2] + ".json"


def _run_file(run: bytes) -> str:
    return f"{sha256(run).hexdigest()[:32]}.{EXTENSION}"
