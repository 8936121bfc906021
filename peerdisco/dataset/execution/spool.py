"""`Spools`: tables that a task reads later or twice, in memory up to a limit and then in a file."""

from __future__ import annotations

import io
import tempfile
from collections.abc import Hashable, Iterator
from typing import IO

import pyarrow as pa

TABLE_BYTES = 1 << 12
"""The memory that a table takes beside its values."""

_WRITING = pa.ipc.IpcWriteOptions(compression="lz4", use_threads=False)
_READING = pa.ipc.IpcReadOptions(use_threads=False)


def serialized(table: pa.Table) -> bytes:
    """A table as a compressed stream of Arrow."""
    written = io.BytesIO()
    with pa.ipc.new_stream(written, table.schema, options=_WRITING) as stream:
        stream.write_table(table)
    return written.getvalue()


def deserialized(data: bytes) -> pa.Table:
    """The table that `serialized` has written."""
    return pa.ipc.open_stream(data, options=_READING).read_all()


class Spools:
    """Sequences of tables by a key, which share one limit.

    Attributes:
        sizes: The bytes of each sequence that was added to, even if it has no rows.
    """

    def __init__(self, bytes_max: int) -> None:
        self._room = bytes_max
        self._file: IO[bytes] | None = None
        self._tables: dict[Hashable, list[pa.Table | range]] = {}
        self.sizes: dict[Hashable, int] = {}

    def add(self, key: Hashable, table: pa.Table) -> None:
        size = table.get_total_buffer_size() + TABLE_BYTES if len(table) else 0
        self.sizes[key] = self.sizes.get(key, 0) + size
        self._room -= size
        if size:
            self._tables.setdefault(key, []).append(table if self._room > 0 else self._spill(table))

    def _spill(self, table: pa.Table) -> range:
        self._file = self._file or tempfile.TemporaryFile(dir=".")  # noqa: SIM115 - see `close`
        start = self._file.seek(0, io.SEEK_END)
        return range(start, start + self._file.write(serialized(table)))

    def read(self, key: Hashable) -> Iterator[pa.Table]:
        for one in self._tables.get(key, ()):
            if isinstance(one, range):
                assert self._file is not None
                self._file.seek(one.start)
                yield deserialized(self._file.read(len(one)))
            else:
                yield one

    def close(self) -> None:
        self._tables.clear()
        if self._file is not None:
            self._file.close()
