"""The metadata store over SQLite: one writer thread, group commit, checkpoints off the commit path.

There is no SQL above this file, so the simulated twin cannot drift from it. The guarantees are
those of `peerdisco.machine.MetadataStore`.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import logging
import math
import os
import sqlite3
import sys
from collections.abc import Callable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import TypeVar

from peerdisco.host.storage.reserve import Reserve
from peerdisco.machine import Write

T = TypeVar("T")

logger = logging.getLogger(__name__)

CHECKPOINTS_BESIDE_COMMITS = (
    sqlite3.sqlite_version_info >= (3, 51, 3)
    or (3, 50, 7) <= sqlite3.sqlite_version_info < (3, 51)
    or (3, 44, 6) <= sqlite3.sqlite_version_info < (3, 45)
)
"""False for SQLite versions that may corrupt the database if a commit resets the log during a
checkpoint (sqlite.org/wal.html#walresetbug). With those, the writer thread makes checkpoints."""

PENDING_BATCHES_MAX = 100_000
"""Batches that may wait for the commit in flight before `commit` refuses."""

CHECKPOINT_WRITES = 4_000
"""Writes after which the log is copied back into the database, in a thread of its own.

A long value counts as one write for each page that it takes.
"""
PAGE_BYTES = 4096

LOG_BYTES_MAX = 64 << 20
"""Above this length of the log, commits wait until it is emptied."""

QUIET_S = 30.0
QUIET_WRITES_MAX = 30
QUIET_LOG_BYTES = 1 << 20
"""After QUIET_S with no more writes than an idle node makes, a log above this size is emptied."""

READER_TIMEOUT_MS = 100
"""How long emptying the log waits for a reader in another process, such as a backup."""

BUSY_TIMEOUT_MS = 10_000

NO_SPACE = (
    sqlite3.SQLITE_FULL,
    sqlite3.SQLITE_IOERR_WRITE,  # SQLite's code for an exhausted user quota
    sqlite3.SQLITE_IOERR_SHMSIZE,
)
"""Errors after which SQLite has committed nothing, so that the write can be retried."""

WITH_LARGE_VALUES = "log"
"""The store that has Raft's snapshots. Its table has row ids, so that values lie apart from keys:
otherwise SQLite reads all of a value whenever a search passes its key. A file that was created
without them stays as it is; every release reads both kinds."""

ROWS_PER_STATEMENT = (64, 8, 1)
"""Batch sizes for the rows of one SQLite call; the largest that fits is used."""


class SqliteStore:
    """One SQLite file as an ordered map from bytes to bytes.

    On a full disk the `reserve` is shrunk to make space for it.
    """

    def __init__(self, path: Path, reserve: Reserve | None = None) -> None:
        path.parent.mkdir(parents=True, exist_ok=True)
        self._path = path
        self._log = Path(f"{path}-wal")
        self._reserve = reserve
        _evict_from_cache(path)
        try:
            self._reader = self._with_reserve(_connect, path)
            self._writer = self._with_reserve(_connect, path)
        except sqlite3.Error as error:
            raise OSError(f"cannot open {path}: {error}") from error
        self._threads = ThreadPoolExecutor(1, thread_name_prefix=f"store-{path.stem}")
        self._checkpoints = (
            ThreadPoolExecutor(1, thread_name_prefix=f"checkpoint-{path.stem}")
            if CHECKPOINTS_BESIDE_COMMITS
            else self._threads
        )
        self._pending: list[tuple[Sequence[Write], asyncio.Future[None]]] = []
        self._in_flight = False
        self._since_checkpoint = 0
        self._checkpointing: Future[None] | None = None
        self._since_quiet_check = 0
        self._quiet_check: asyncio.TimerHandle | None = None
        self._failure: OSError | None = None
        self._closed = False

    @property
    def failure(self) -> OSError | None:
        return self._failure

    def get(self, key: bytes) -> bytes | None:
        try:
            row = self._reader.execute("SELECT value FROM map WHERE key = ?", (key,)).fetchone()
        except sqlite3.Error as error:
            raise self._unreadable(error) from error
        return None if row is None else row[0]

    def scan(
        self, start: bytes, end: bytes, *, limit: int = 1000, reverse: bool = False
    ) -> list[tuple[bytes, bytes]]:
        statement = _SCAN_BACKWARD if reverse else _SCAN
        try:
            return self._reader.execute(statement, (start, end, limit)).fetchall()
        except sqlite3.Error as error:
            raise self._unreadable(error) from error

    async def commit(self, writes: Sequence[Write]) -> None:
        if self._failure is not None:
            raise OSError(f"{self._path}: write refused after an earlier failure: {self._failure}")
        if self._closed:
            raise OSError(f"{self._path}: the store is closed")
        if len(self._pending) >= PENDING_BATCHES_MAX:
            raise OSError(f"{self._path}: too many pending writes ({PENDING_BATCHES_MAX} batches)")
        done: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._pending.append((writes, done))
        self._start()
        # Cancellation affects only `done`: the batch is still committed.
        await done

    async def close(self) -> None:
        if self._closed:
            return
        self._closed = True
        if self._quiet_check is not None:
            self._quiet_check.cancel()
        if self._in_flight:
            last: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            self._pending.append(((), last))
            await asyncio.wait([last])
        self._checkpoints.shutdown()  # first: a running checkpoint may need the writer
        self._threads.shutdown()
        self._writer.close()
        self._reader.close()

    def _unreadable(self, error: sqlite3.Error) -> OSError:
        """Poison the store after a failed read, unless it is closed; return the error to raise."""
        if self._closed:
            return OSError(f"{self._path}: the store is closed")
        return self._poison(f"read failed: {error}")

    def _poison(self, what: str) -> OSError:
        """Make all later commits fail, and return the first failure."""
        if self._failure is None:
            self._failure = OSError(f"{self._path}: {what}")
            logger.critical("store_poisoned error=%s", self._failure)
        return self._failure

    def _with_reserve(
        self,
        function: Callable[..., T],
        *arguments: object,
        recipient: Path | None = None,
        steps: float = math.inf,
    ) -> T:
        """Call SQLite; on a full disk release a step of the reserve and retry, up to `steps` times.

        `recipient` is the file that needs the space, if that is known.
        """
        while True:
            try:
                return function(*arguments)
            except sqlite3.Error as error:
                number = getattr(error, "sqlite_errorcode", None)  # our own errors have none
                if number not in NO_SPACE or steps <= 0 or self._reserve is None:
                    raise
                if not self._reserve.release(recipient):
                    raise
                steps -= 1

    def _commit(self, batches: Sequence[Sequence[Write]]) -> int:
        # SQLite locks the database, not the log, so another descriptor of the log is harmless.
        return self._with_reserve(_apply, self._writer, batches, recipient=self._log)

    def _start(self) -> None:
        """Hand all pending batches to the writer thread, unless it is busy."""
        if self._in_flight or not self._pending:
            return
        self._in_flight = True
        self._running, self._pending = self._pending, []
        batches = [writes for writes, _ in self._running]
        loop = asyncio.get_running_loop()
        result = self._threads.submit(self._commit, batches)
        result.add_done_callback(lambda done: loop.call_soon_threadsafe(self._finished, done))

    def _finished(self, result: Future[int]) -> None:
        """Wake the callers of the commit that just ended, and start the next."""
        self._in_flight = False
        error = result.exception()
        if error is not None:
            self._poison(f"commit failed: {error}")
            self._running += self._pending
            self._pending = []
        for _, done in self._running:
            if done.cancelled():
                continue
            if self._failure is None:
                done.set_result(None)
            else:
                done.set_exception(self._failure)
                done.exception()  # mark as retrieved, since the caller may be gone
        if self._failure is None:
            self._note_writes(result.result())
            self._start()

    def _note_writes(self, count: int) -> None:
        self._since_checkpoint += count
        is_idle = self._checkpointing is None or self._checkpointing.done()
        if self._since_checkpoint >= CHECKPOINT_WRITES and is_idle and not self._closed:
            self._since_checkpoint = 0
            self._checkpointing = self._checkpoints.submit(self._checkpoint)
        self._since_quiet_check += count
        if self._quiet_check is None and not self._closed:
            self._quiet_check = asyncio.get_running_loop().call_later(QUIET_S, self._check_quiet)

    def _check_quiet(self) -> None:
        """Give the log's space back when the work is over. SQLite would only reuse it."""
        writes, self._since_quiet_check, self._quiet_check = self._since_quiet_check, 0, None
        if writes > QUIET_WRITES_MAX or (self._checkpointing and not self._checkpointing.done()):
            self._quiet_check = asyncio.get_running_loop().call_later(QUIET_S, self._check_quiet)
        elif self._failure is None and not (self._reserve and self._reserve.missing_bytes):
            # On a full disk the log keeps its space: other programs would take it.
            self._checkpointing = self._checkpoints.submit(self._checkpoint, QUIET_LOG_BYTES)

    def _checkpoint(self, log_bytes_max: int | None = None) -> None:
        """Copy the log back, in a separate thread if this SQLite allows commits meanwhile.

        SQLite resets the log only when a commit finds all of it copied, which never happens under
        steady writing. So the writer thread copies the small remainder between two commits, and
        truncates the log.
        """
        try:
            if log_bytes_max is not None and not self._is_log_long(log_bytes_max):
                return
            if not CHECKPOINTS_BESIDE_COMMITS:
                self._with_reserve(_copy_log, self._writer, steps=1)
                if self._is_log_long(log_bytes_max):
                    _empty_log(self._writer)
                return
            with contextlib.closing(_connect(self._path)) as connection:
                self._with_reserve(_copy_log, connection, steps=1)
            if self._is_log_long(log_bytes_max):
                self._threads.submit(_empty_log, self._writer).result()
        except (sqlite3.Error, OSError) as error:
            # The log still has everything; the next checkpoint tries again.
            logger.warning("checkpoint_failed path=%s error=%s", self._path, error)

    def _is_log_long(self, bytes_max: int | None) -> bool:
        return self._log.stat().st_size > (bytes_max or LOG_BYTES_MAX)


_SCAN = "SELECT key, value FROM map WHERE key >= ? AND key < ? ORDER BY key LIMIT ?"
_SCAN_BACKWARD = "SELECT key, value FROM map WHERE key >= ? AND key < ? ORDER BY key DESC LIMIT ?"


def _evict_from_cache(path: Path) -> None:
    """Evict what a crash left behind from the page cache, so that it is read from the disk.

    After a failed sync, Linux treats pages as written that never reached the disk. The log's
    checksums show how much of it is intact only if they are compared with what is on the disk.
    """
    log = Path(f"{path}-wal")
    if sys.platform != "linux" or not log.exists():
        return
    for file in (path, log):
        descriptor = os.open(file, os.O_RDONLY | os.O_CLOEXEC)
        try:
            os.posix_fadvise(descriptor, 0, 0, os.POSIX_FADV_DONTNEED)
        finally:
            os.close(descriptor)  # releases all locks, so no connection may be open yet


def _connect(path: Path) -> sqlite3.Connection:
    connection = sqlite3.connect(path, isolation_level=None, check_same_thread=False)
    try:
        _prepare(connection, has_row_ids=path.stem == WITH_LARGE_VALUES)
    except BaseException:
        connection.close()
        raise
    return connection


def _prepare(connection: sqlite3.Connection, *, has_row_ids: bool) -> None:
    [(mode,)] = connection.execute("PRAGMA journal_mode=WAL").fetchall()
    if mode != "wal":
        raise sqlite3.OperationalError(
            "its file system does not support shared memory, as is common for network file "
            "systems; use a local disk for the data directory"
        )
    for pragma in (
        "synchronous=FULL",
        "fullfsync=1",
        "wal_autocheckpoint=0",
        f"busy_timeout={BUSY_TIMEOUT_MS}",
    ):
        connection.execute(f"PRAGMA {pragma}").fetchall()
    connection.execute(
        "CREATE TABLE IF NOT EXISTS map (key BLOB PRIMARY KEY, value BLOB NOT NULL)"
        + ("" if has_row_ids else " WITHOUT ROWID")
    )


def _apply(connection: sqlite3.Connection, batches: Sequence[Sequence[Write]]) -> int:
    """Write all batches in one transaction; returns the number of writes, or of their pages."""
    connection.execute("BEGIN IMMEDIATE")
    try:
        writes = itertools.chain.from_iterable(batches)
        for deletes, run in itertools.groupby(writes, key=lambda write: write[1] is None):
            if deletes:
                _execute(
                    connection, "DELETE FROM map WHERE key IN ({})", "?", [[k] for k, _ in run]
                )
            else:
                _execute(connection, "INSERT OR REPLACE INTO map VALUES {}", "(?, ?)", [*run])
        connection.execute("COMMIT")
    except BaseException:
        if connection.in_transaction:
            connection.execute("ROLLBACK")
        raise
    return sum(1 + len(value or b"") // PAGE_BYTES for writes in batches for _, value in writes)


def _execute(
    connection: sqlite3.Connection, statement: str, row: str, rows: Sequence[Sequence[object]]
) -> None:
    """Run a statement over rows, many at a time while there are many.

    Each call releases the GIL and has to win it back from the event loop's thread.
    """
    start = 0
    for count in ROWS_PER_STATEMENT:
        several = statement.format(", ".join([row] * count))
        while len(rows) - start >= count:
            values = itertools.chain.from_iterable(rows[start : start + count])
            connection.execute(several, tuple(values))
            start += count


def _copy_log(connection: sqlite3.Connection) -> None:
    """Copy the log back, as far as readers allow."""
    connection.execute("PRAGMA wal_checkpoint(PASSIVE)").fetchall()


def _empty_log(connection: sqlite3.Connection) -> None:
    """Copy the rest of the log back and truncate it, unless a reader takes too long."""
    connection.execute(f"PRAGMA busy_timeout={READER_TIMEOUT_MS}").fetchall()
    try:
        connection.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()
    finally:
        connection.execute(f"PRAGMA busy_timeout={BUSY_TIMEOUT_MS}").fetchall()
