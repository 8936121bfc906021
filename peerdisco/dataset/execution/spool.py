"""Buffers for tables that a task reads later or twice, which spill to disk when full."""

import io
import tempfile
from collections import Counter
from collections.abc import Hashable, Iterator
from typing import IO

import pyarrow as pa

from peerdisco.spec.running_task import RUNNING

TABLE_BYTES = 1 << 12
"""The estimated memory overhead of a table, in addition to its data."""

_WRITING = pa.ipc.IpcWriteOptions(compression="lz4", use_threads=False)
_READING = pa.ipc.IpcReadOptions(use_threads=False)


def serialize_table(table: pa.Table) -> bytes:
    """Serialize a table as a compressed Arrow IPC stream."""
    written = io.BytesIO()
    with pa.ipc.new_stream(written, table.schema, options=_WRITING) as stream:
        stream.write_table(table)
    return written.getvalue()


def deserialize_table(data: bytes) -> pa.Table:
    """Read a table from a serialized Arrow IPC stream."""
    return pa.ipc.open_stream(data, options=_READING).read_all()


class Spools:
    """Keyed buffers of tables that share one memory limit and spill to a temporary file.

    Attributes:
        sizes: The size of each buffer in bytes. A buffer that received only empty tables is listed
            with size 0.
        rows: The number of rows in each buffer.
    """

    def __init__(self, bytes_max: int) -> None:
        self._room = bytes_max
        self._file: IO[bytes] | None = None
        self._tables: dict[Hashable, list[pa.Table | range]] = {}
        self._streams: dict[Hashable, Iterator[pa.Table]] = {}
        self.sizes: dict[Hashable, int] = {}
        self.rows: Counter[Hashable] = Counter()

    def add(self, key: Hashable, table: pa.Table) -> None:
        size = table.get_total_buffer_size() + TABLE_BYTES if len(table) else 0
        self.sizes[key] = self.sizes.get(key, 0) + size
        self.rows[key] += len(table)
        self._room -= size
        if size:
            self._tables.setdefault(key, []).append(table if self._room > 0 else self._spill(table))

    def attach(self, key: Hashable, tables: Iterator[pa.Table]) -> None:
        """Let `read` yield these tables without buffering them. They can be read only once."""
        self._streams[key] = tables

    def _spill(self, table: pa.Table) -> range:
        if self._file is None:
            folder = RUNNING.temporary_folder
            self._file = tempfile.TemporaryFile(dir=folder)  # noqa: SIM115 - see `close`
        start = self._file.seek(0, io.SEEK_END)
        return range(start, start + self._file.write(serialize_table(table)))

    def read(self, key: Hashable) -> Iterator[pa.Table]:
        yield from self._streams.pop(key, ())
        for entry in self._tables.get(key, ()):
            if isinstance(entry, range):
                assert self._file is not None
                self._file.seek(entry.start)
                yield deserialize_table(self._file.read(len(entry)))
            else:
                yield entry

    def discard(self, key: Hashable) -> None:
        """Drop a buffer, and make its memory available to other buffers."""
        self._room += self.sizes.pop(key, 0)
        self.rows.pop(key, None)
        self._tables.pop(key, None)

    def close(self) -> None:
        self._tables.clear()
        if self._file is not None:
            self._file.close()
