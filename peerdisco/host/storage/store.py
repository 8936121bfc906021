"""Implements `peerdisco.machine.MetadataStore` with SQLite in write-ahead log (WAL) mode.

Reads run directly in the event loop. Commits run in one writer thread. All batches that arrive
while the writer is busy form its next transaction, and share one sync (group commit).

SQLite appends each transaction to its log. A *checkpoint* copies the log into the database.
Checkpoints run in a second thread where that is safe, so that commits need not wait for them.

No other module uses SQL, so the simulator has to imitate only an ordered map.
"""

import asyncio
import contextlib
import itertools
import logging
import math
import os
import shutil
import sqlite3
import sys
from collections.abc import Callable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

from peerdisco.host.descriptors import closing_descriptor
from peerdisco.host.storage.reserve import Reserve
from peerdisco.machine import CorruptStore, Write
from peerdisco.spec.disk_space import margin_of

logger = logging.getLogger(__name__)

CHECKPOINTS_BESIDE_COMMITS = (
    sqlite3.sqlite_version_info >= (3, 51, 3)
    or (3, 50, 7) <= sqlite3.sqlite_version_info < (3, 51)
    or (3, 44, 6) <= sqlite3.sqlite_version_info < (3, 45)
)
"""False for SQLite versions that may corrupt the database if a commit resets the log during a
checkpoint (sqlite.org/wal.html#walresetbug). The writer thread then runs the checkpoints itself."""

PENDING_BATCHES_MAX = 100_000
"""The number of batches that may wait for the writer thread. Further commits raise OSError."""

CHECKPOINT_WRITES = 4_000
"""The number of writes after which a checkpoint starts. A long value counts once for each page."""
PAGE_BYTES = 4096

LOG_BYTES_MAX = 64 << 20
"""If the log is larger than this after a checkpoint, commits wait while it is truncated."""

QUIET_S = 30.0
QUIET_WRITES_MAX = 30
"""The store counts as idle if it had at most this many writes in the last `QUIET_S`."""
QUIET_LOG_BYTES = 1 << 20
"""The log of an idle store is truncated if it is larger than this."""

READER_TIMEOUT_MS = 100
"""How long truncating the log waits for a reader in another process, such as a backup tool."""

BUSY_TIMEOUT_MS = 10_000

NO_SPACE = (
    sqlite3.SQLITE_FULL,
    sqlite3.SQLITE_IOERR_WRITE,  # SQLite's code for an exhausted user quota
    sqlite3.SQLITE_IOERR_SHMSIZE,
)
"""Errors after which SQLite has committed nothing, so that the write can be retried."""

WITH_LARGE_VALUES = "log"
"""The name of the store that holds Raft's snapshots, which are large.

Its table has row IDs, so that values are stored separately from keys. Otherwise SQLite would read a
whole value whenever a search passes its key. An existing table without row IDs is not converted,
and every release reads both kinds.
"""

SHRINK_PAGES = 256
"""How many free pages one transaction returns to the file system. Fewer pages are left alone."""
INCREMENTAL_VACUUM = 2
"""The value of SQLite's `auto_vacuum` that allows a file to shrink in small steps."""
REBUILD_BYTES_MAX = 256 << 20
"""A file from before 0.8.0 must be rebuilt once before it can shrink, which blocks all commits. It
is therefore rebuilt only if it has at most this much data."""

ROWS_PER_STATEMENT = (64, 8, 1)
"""The possible numbers of rows in one SQL statement. The largest number that fits is used."""


class SqliteStore:
    """An ordered map from bytes to bytes, stored in one SQLite database.

    If a write finds the disk full, the store frees some of the disk space held by `reserve`, and
    tries again.
    """

    def __init__(self, path: Path, reserve: Reserve | None = None) -> None:
        path.parent.mkdir(parents=True, exist_ok=True)
        self._path = path
        self._log = Path(f"{path}-wal")
        self._reserve = reserve
        if self._log.exists() and not path.exists():  # SQLite would delete the write-ahead log.
            raise CorruptStore(f"cannot open {path}: the file is missing")
        _evict_from_cache(path)
        try:
            self._reader = self._with_reserve(_connect, path)
            self._writer = self._with_reserve(_connect, path)
        except sqlite3.Error as error:
            raise _convert_error(error, f"cannot open {path}") from error
        self._threads = ThreadPoolExecutor(1, thread_name_prefix=f"store-{path.stem}")
        self._checkpoints = (
            ThreadPoolExecutor(1, thread_name_prefix=f"checkpoint-{path.stem}")
            if CHECKPOINTS_BESIDE_COMMITS
            else self._threads
        )
        self._pending: list[tuple[Sequence[Write], asyncio.Future[None]]] = []
        self._running: list[tuple[Sequence[Write], asyncio.Future[None]]] = []
        self._in_flight = False
        self._writes_since_checkpoint = 0
        # On a small disk, a checkpoint must fit into the space that is kept free for metadata.
        margin_pages = margin_of(shutil.disk_usage(path.parent).total) // PAGE_BYTES
        self._checkpoint_writes_max = margin_pages // 2 or math.inf
        self._checkpointing: Future[None] | None = None
        self._writes_since_quiet_check = 0
        self._quiet_check: asyncio.TimerHandle | None = None
        self.failure: OSError | None = None
        self._closed = False
        self.batches = 0

    def get(self, key: bytes) -> bytes | None:
        try:
            row = self._reader.execute("SELECT value FROM map WHERE key = ?", (key,)).fetchone()
        except sqlite3.Error as error:
            raise self._on_read_error(error) from error
        return None if row is None else row[0]

    def scan(
        self, start: bytes, end: bytes, *, limit: int = 1000, reverse: bool = False
    ) -> list[tuple[bytes, bytes]]:
        statement = _SCAN_BACKWARD if reverse else _SCAN
        try:
            return self._reader.execute(statement, (start, end, limit)).fetchall()
        except sqlite3.Error as error:
            raise self._on_read_error(error) from error

    async def commit(self, writes: Sequence[Write]) -> None:
        if self.failure is not None:
            raise OSError(f"{self._path}: write refused after an earlier failure: {self.failure}")
        if self._closed:
            raise OSError(f"{self._path}: the store is closed")
        if len(self._pending) >= PENDING_BATCHES_MAX:
            raise OSError(f"{self._path}: too many pending writes ({PENDING_BATCHES_MAX} batches)")
        done: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._pending.append((writes, done))
        self.batches += bool(writes)
        self._start_commit()
        # Cancellation affects only `done`: the batch is still committed.
        await done

    async def shrink(self) -> None:
        def shrink_step() -> bool:
            return self._with_reserve(_shrink_step, self._writer, self._path, recipient=self._log)

        try:
            # Each step is a separate job of the writer thread, so that commits run in between.
            while not self._closed and self.failure is None:
                if not await asyncio.wrap_future(self._threads.submit(shrink_step)):
                    return
        except sqlite3.Error as error:
            if error.sqlite_errorcode not in (*NO_SPACE, sqlite3.SQLITE_BUSY):
                raise self._poison(error, "shrinking failed") from error
            logger.warning("store_not_shrunk path=%s error=%s", self._path, error)

    async def close(self) -> None:
        if self._closed:
            return
        self._closed = True
        if self._quiet_check is not None:
            self._quiet_check.cancel()
        if self._in_flight:
            # An empty batch completes only after all batches that were accepted before it.
            last: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            self._pending.append(((), last))
            await asyncio.wait([last])
        self._checkpoints.shutdown()  # first: a running checkpoint may need the writer
        self._threads.shutdown()
        self._writer.close()
        self._reader.close()

    def _on_read_error(self, error: sqlite3.Error) -> OSError:
        """Mark the store as failed after a read error, and return the error to raise.

        A closed store is not marked as failed.
        """
        if self._closed:
            return OSError(f"{self._path}: the store is closed")
        return self._poison(error, "read failed")

    def _poison(self, error: BaseException, reason: str) -> OSError:
        """Mark the store as broken, so that all later commits fail. Return its first error."""
        if self.failure is None:
            self.failure = _convert_error(error, f"{self._path}: {reason}")
            logger.critical("store_poisoned error=%s", self.failure)
        return self.failure

    def _with_reserve[T](
        self,
        function: Callable[..., T],
        *arguments: object,
        recipient: Path | None = None,
        steps: float = math.inf,
    ) -> T:
        """Call a SQLite function. If the disk is full, free some reserved space and try again.

        At most `steps` increments of the reserve are freed. `recipient` is the file that needs the
        space, if known.
        """
        while True:
            try:
                return function(*arguments)
            except sqlite3.Error as error:
                code = getattr(error, "sqlite_errorcode", None)  # our own errors have no code
                if code not in NO_SPACE or steps <= 0 or self._reserve is None:
                    raise
                if not self._reserve.release(recipient):
                    raise
                steps -= 1

    def _commit(self, batches: Sequence[Sequence[Write]]) -> int:
        # The reserve opens and closes the recipient, and closing a file releases the process's
        # locks on it. That is harmless here, because SQLite locks the database but not the log.
        return self._with_reserve(_apply, self._writer, batches, recipient=self._log)

    def _start_commit(self) -> None:
        """Pass all queued write batches to the writer thread, unless it is still committing."""
        if self._in_flight or not self._pending:
            return
        self._in_flight = True
        self._running = self._pending
        self._pending = []
        batches = [writes for writes, _ in self._running]
        loop = asyncio.get_running_loop()
        result = self._threads.submit(self._commit, batches)
        result.add_done_callback(lambda done: loop.call_soon_threadsafe(self._on_committed, done))

    def _on_committed(self, result: Future[int]) -> None:
        """Wake the callers of the commit that just ended, and start the next."""
        self._in_flight = False
        error = result.exception()
        if error is not None:
            self._poison(error, "commit failed")
            self._running += self._pending
            self._pending = []
        for _, done in self._running:
            if done.cancelled():
                continue
            if self.failure is None:
                done.set_result(None)
            else:
                done.set_exception(self.failure)
                done.exception()  # mark as retrieved, since the caller may be gone
        if self.failure is None:
            self._note_writes(result.result())
            self._start_commit()

    def _note_writes(self, count: int) -> None:
        """Count committed writes, and start a SQLite checkpoint once there are enough of them.

        This also schedules a check that truncates the write-ahead log if the store becomes idle.
        """
        self._writes_since_checkpoint += count
        limit = min(CHECKPOINT_WRITES, self._checkpoint_writes_max)
        is_due = self._writes_since_checkpoint >= limit
        if is_due and not self._is_checkpointing() and not self._closed:
            self._writes_since_checkpoint = 0
            self._checkpointing = self._checkpoints.submit(self._checkpoint)
        self._writes_since_quiet_check += count
        if self._quiet_check is None and not self._closed:
            self._quiet_check = asyncio.get_running_loop().call_later(QUIET_S, self._check_quiet)

    def _is_checkpointing(self) -> bool:
        return self._checkpointing is not None and not self._checkpointing.done()

    def _check_quiet(self) -> None:
        """Truncate the write-ahead log if the store is idle, because SQLite never shrinks it."""
        is_busy = self._writes_since_quiet_check > QUIET_WRITES_MAX or self._is_checkpointing()
        self._writes_since_quiet_check = 0
        self._quiet_check = None
        # On a full disk the log keeps its space, because other programs would take it.
        is_disk_full = self._reserve is not None and self._reserve.missing_bytes > 0
        if is_busy:
            self._quiet_check = asyncio.get_running_loop().call_later(QUIET_S, self._check_quiet)
        elif self.failure is None and not is_disk_full:
            self._checkpointing = self._checkpoints.submit(self._checkpoint, QUIET_LOG_BYTES)

    def _checkpoint(self, log_bytes_max: int | None = None) -> None:
        """Copy the write-ahead log into the database, and truncate the log if it is too large.

        SQLite resets the log only when a commit finds all of it copied, which never happens under
        steady writing. The writer thread therefore copies the small remainder between two commits.

        If `log_bytes_max` is given, it replaces `LOG_BYTES_MAX`, and a smaller log is left alone.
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


def _convert_error(error: BaseException, context: str) -> OSError:
    primary_code = getattr(error, "sqlite_errorcode", 0) & 0xFF
    is_corrupt = primary_code in (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB)
    kind = CorruptStore if is_corrupt else OSError
    return kind(f"{context}: {error}")


def _evict_from_cache(path: Path) -> None:
    """Evict a crashed store's files from the page cache, so that SQLite reads them from the disk.

    After a failed sync, Linux marks pages as clean although they never reached the disk. The log's
    checksums can detect that loss only if the log is read from the disk.
    """
    log = Path(f"{path}-wal")
    if sys.platform != "linux" or not log.exists():
        return
    for file in (path, log):
        # Closing the descriptor releases all locks, so no connection may be open yet.
        with closing_descriptor(os.open(file, os.O_RDONLY | os.O_CLOEXEC)) as descriptor:
            os.posix_fadvise(descriptor, 0, 0, os.POSIX_FADV_DONTNEED)


def _connect(path: Path) -> sqlite3.Connection:
    connection = sqlite3.connect(path, isolation_level=None, check_same_thread=False)
    try:
        _prepare(connection, has_row_ids=path.stem == WITH_LARGE_VALUES)
    except BaseException:
        connection.close()
        raise
    return connection


def _prepare(connection: sqlite3.Connection, *, has_row_ids: bool) -> None:
    if not has_row_ids and not _read_pragma(connection, "page_count"):
        connection.execute(f"PRAGMA auto_vacuum={INCREMENTAL_VACUUM}")
    [(mode,)] = connection.execute("PRAGMA journal_mode=WAL").fetchall()
    if mode != "wal":
        raise sqlite3.OperationalError(
            "the file system does not support shared memory, as is common for network file "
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
    """Write all batches in one transaction, and return roughly how many pages were written.

    The count determines when the next checkpoint is due.
    """
    connection.execute("BEGIN IMMEDIATE")
    try:
        writes = itertools.chain.from_iterable(batches)
        # Only consecutive writes of the same kind share a statement, which preserves their order.
        for is_delete, group in itertools.groupby(writes, key=lambda write: write[1] is None):
            if is_delete:
                keys = [[key] for key, _ in group]
                _execute(connection, "DELETE FROM map WHERE key IN ({})", "?", keys)
            else:
                _execute(connection, "INSERT OR REPLACE INTO map VALUES {}", "(?, ?)", [*group])
        connection.execute("COMMIT")
    except BaseException:
        if connection.in_transaction:
            connection.execute("ROLLBACK")
        raise
    return sum(1 + len(value or b"") // PAGE_BYTES for writes in batches for _, value in writes)


def _execute(
    connection: sqlite3.Connection,
    template: str,
    placeholder: str,
    rows: Sequence[Sequence[object]],
) -> None:
    """Run a statement for all rows, replacing `{}` in `template` with one `placeholder` per row.

    Many rows go into one statement, because each SQLite call releases the GIL, and then has to wait
    for it again.
    """
    start = 0
    for count in ROWS_PER_STATEMENT:
        statement = template.format(", ".join([placeholder] * count))
        while len(rows) - start >= count:
            values = itertools.chain.from_iterable(rows[start : start + count])
            connection.execute(statement, tuple(values))
            start += count


def _shrink_step(connection: sqlite3.Connection, path: Path) -> bool:
    """Return some free pages to the file system, and return True if there may be more."""
    free_pages = _read_pragma(connection, "freelist_count")
    if free_pages < SHRINK_PAGES:
        return False
    if _read_pragma(connection, "auto_vacuum") == INCREMENTAL_VACUUM:
        connection.executescript(f"PRAGMA incremental_vacuum({SHRINK_PAGES})")
        with contextlib.suppress(sqlite3.OperationalError):
            _copy_log(connection)  # On a full disk, this fails until enough pages are gone.
        return True
    used_bytes = (_read_pragma(connection, "page_count") - free_pages) * PAGE_BYTES
    if used_bytes <= min(REBUILD_BYTES_MAX, shutil.disk_usage(path).free // 2):
        connection.executescript(
            f"PRAGMA temp_store=MEMORY; PRAGMA auto_vacuum={INCREMENTAL_VACUUM}; VACUUM"
        )
        _empty_log(connection)
    return False


def _read_pragma(connection: sqlite3.Connection, name: str) -> int:
    [(value,)] = connection.execute(f"PRAGMA {name}").fetchall()
    return int(value)


def _copy_log(connection: sqlite3.Connection) -> None:
    """Checkpoint SQLite's write-ahead log, as far as possible without waiting for readers."""
    connection.execute("PRAGMA wal_checkpoint(PASSIVE)").fetchall()


def _empty_log(connection: sqlite3.Connection) -> None:
    """Checkpoint and truncate SQLite's write-ahead log, unless a reader takes too long."""
    connection.execute(f"PRAGMA busy_timeout={READER_TIMEOUT_MS}").fetchall()
    try:
        connection.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()
    finally:
        connection.execute(f"PRAGMA busy_timeout={BUSY_TIMEOUT_MS}").fetchall()
