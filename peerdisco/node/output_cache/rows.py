"""The format in which a tag stores cache entries, and the times at which they were used.

Pure: it does no I/O and reads no clock.

A tag is an append-only list of *rows*, which is read newest first. There are two kinds of row:

    ("stored:AT:SIZE:KEY:DATA", "blob:...", ...)    an entry, and the blobs that it keeps
    ("used:AT:KEYS",)                               a job has reused these entries

`Table` reduces the rows to the newest entry for each key. Only DATA is costly to decode, so it is
decoded on demand. DATA is compressed with zlib, whose checksum detects damage.
"""

import math
import zlib
from base64 import b64decode, b64encode
from collections.abc import Iterable, Sequence
from contextlib import suppress

import msgspec
from msgspec.structs import replace

from peerdisco.spec.messages.task_messages import FileArchive, Output, SideResults, StoredTask
from peerdisco_common.codec import decode, encode
from peerdisco_common.urls import BLOB

STORED = "stored"
USED = "used"
USED_KEY_BYTES = 8
"""A "used" row stores only this many bytes of each key. A collision merely delays an expiry."""
USES_PER_ROW_MAX = 16_384
DECODED_BYTES_MAX = 16 << 20
"""An entry that decompresses to more than this counts as a miss."""

Row = tuple[str, ...]


class EncodedEntry(msgspec.Struct):
    """An encoded cache entry for one task (a `StoredTask`), with its size, blobs and last use.

    Attributes:
        at: Wall time of the entry's last use.
        size: The bytes of the task's outputs, and of the values that it stored with `put`.
        blobs: The URLs of the blobs that the entry keeps.
    """

    key: bytes
    at: float
    size: int
    data: str
    blobs: tuple[str, ...]

    @classmethod
    def of(cls, stored: StoredTask, at: float) -> EncodedEntry:
        outcome = stored.outcome
        files: list[Output | SideResults | FileArchive] = [*outcome.outputs]
        files += outcome.side_results.blobs if outcome.side_results else []
        urls = dict.fromkeys([stored.blob, *(file.url for file in files)])
        size = sum(file.size for file in files)
        data = _to_base64(zlib.compress(encode(stored), 1))
        blobs = tuple(url for url in urls if url.startswith(BLOB))
        return cls(key=stored.key, at=at, size=size, data=data, blobs=blobs)

    @property
    def row(self) -> Row:
        return f"{STORED}:{self.at!r}:{self.size}:{self.key.hex()}:{self.data}", *self.blobs

    def decode(self) -> StoredTask | None:
        """Decode the entry. Return None if it is damaged."""
        with suppress(ValueError, zlib.error):
            stream = zlib.decompressobj()
            data = stream.decompress(b64decode(self.data), DECODED_BYTES_MAX)
            if stream.eof:
                stored = decode(data, StoredTask)
                if stored.key == self.key:
                    return replace(stored, at=self.at)
        return None


class Table:
    """Builds the current set of cache entries from the rows of the tag that stores them.

    For each cache key, it keeps the newest entry and the time of its last use.

    Attributes:
        characters: The size of all rows.
        written: How many entries the rows have, including those that were replaced.
    """

    def __init__(self) -> None:
        self.entries: dict[bytes, EncodedEntry] = {}
        self.characters = 0
        self.written = 0
        self._uses: dict[bytes, float] = {}

    def add(self, row: Sequence[str]) -> None:
        """Add a row. Rows must be added newest first. A damaged row is skipped."""
        self.characters += characters(row)
        with suppress(ValueError):
            match row[0].split(":") if row else ():
                case [kind, at, size, key, data] if kind == STORED:
                    entry = EncodedEntry(
                        key=bytes.fromhex(key),
                        at=_parse_time(at),
                        size=int(size),
                        data=data,
                        blobs=tuple(row[1:]),
                    )
                    entry.at = max(entry.at, self._uses.get(_shorten_key(entry.key), 0.0))
                    self.entries.setdefault(entry.key, entry)
                    self.written += 1
                case [kind, at, keys] if kind == USED:
                    self._add_use(_parse_time(at), b64decode(keys))

    def _add_use(self, at: float, keys: bytes) -> None:
        for start in range(0, len(keys), USED_KEY_BYTES):
            self._uses.setdefault(keys[start : start + USED_KEY_BYTES], at)


def use_rows(keys: Iterable[bytes], at: float) -> list[Row]:
    """Return the tag rows that record that the cache entries `keys` were used at time `at`."""
    short = [_shorten_key(key) for key in keys]
    return [
        (f"{USED}:{at!r}:{_to_base64(b''.join(short[start : start + USES_PER_ROW_MAX]))}",)
        for start in range(0, len(short), USES_PER_ROW_MAX)
    ]


def characters(row: Sequence[str]) -> int:
    """Return the total number of characters in the strings of one tag entry."""
    return sum(map(len, row))


def _shorten_key(key: bytes) -> bytes:
    return key[:USED_KEY_BYTES].ljust(USED_KEY_BYTES)


def _to_base64(data: bytes) -> str:
    return b64encode(data).decode()


def _parse_time(text: str) -> float:
    at = float(text)
    if not math.isfinite(at):
        raise ValueError(text)
    return at
