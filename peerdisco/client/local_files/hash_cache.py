"""Remembers the blobs that local files consist of, within a program and between programs.

An entry depends only on a file, so it is valid for every cluster. The entries are in an SQLite
database in the user's cache folder. If that database is unwritable, busy or damaged, the files are
merely hashed again.
"""

import hashlib
import os
import sqlite3
from collections.abc import Callable, Iterable, Mapping
from contextlib import closing, suppress
from pathlib import Path

from peerdisco.client.file_cache import FILE_CACHE

ENTRIES_MAX = 250_000
"""The oldest entries beyond this number are deleted. A typical entry takes 150 bytes."""
BUSY_WAIT_S = 1.0
DIGEST_BYTES = 16


def make_key(*parts: object) -> bytes:
    """Return a key that identifies the parts, without revealing any file name among them."""
    return _digest(ascii(parts).encode())


def load(keys: Iterable[bytes]) -> dict[bytes, bytes]:
    """Return the entries that exist for the keys."""
    values = {key: FILE_CACHE.get(key) for key in keys}
    missing = [key for key, value in values.items() if value is None]

    def select(database: sqlite3.Connection) -> None:
        for key in missing:
            rows = database.execute("SELECT value, checksum FROM entries WHERE key = ?", [key])
            for value, checksum in rows:
                # Writes are not synced, and a home folder on a network may lack working locks.
                if isinstance(value, bytes) and checksum == _digest(key + value):
                    values[key] = value

    if missing:
        _run_transaction(select)
    return {key: value for key, value in values.items() if value is not None}


def save(entries: Mapping[bytes, bytes]) -> None:
    """Add entries, and delete the oldest entries if there are too many."""

    def insert(database: sqlite3.Connection) -> None:
        rows = ((key, value, _digest(key + value)) for key, value in entries.items())
        database.executemany("REPLACE INTO entries VALUES (?, ?, ?)", rows)
        database.execute(
            "DELETE FROM entries WHERE rowid <= last_insert_rowid() - ?", [ENTRIES_MAX]
        )

    for key, value in entries.items():
        FILE_CACHE.put(key, value, len(value))
    if entries:
        _run_transaction(insert)


def _run_transaction(work: Callable[[sqlite3.Connection], None]) -> None:
    cache = Path(os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache"))
    if not cache.is_absolute():  # A user may have no home directory.
        return
    path = cache / "peerdisco" / "hashes" / "1.sqlite"
    try:
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        with closing(sqlite3.connect(path, timeout=BUSY_WAIT_S)) as database, database:
            database.execute("PRAGMA synchronous = OFF")
            database.execute("CREATE TABLE IF NOT EXISTS entries (key UNIQUE, value, checksum)")
            database.execute("BEGIN")
            work(database)
    except OSError, sqlite3.OperationalError:
        return
    except sqlite3.DatabaseError, UnicodeDecodeError:  # SQLite's error may quote damaged bytes.
        with suppress(OSError):
            path.unlink()


def _digest(data: bytes) -> bytes:
    return hashlib.blake2b(data, digest_size=DIGEST_BYTES).digest()
