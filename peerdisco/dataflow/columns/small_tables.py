"""Decodes many small stored tables as a few large tables.

A shuffle writes one table for each pair of a task and a partition. Handling such a table in Python
takes longer than SQL needs for thousands of rows. The Arrow streams of tables with the same schema
are therefore concatenated before they are decoded.
"""

import json
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from functools import lru_cache

from pyarrow import ipc

from peerdisco.dataflow.columns.columns import Columns
from peerdisco.dataflow.columns.stored import NAMES, decode_table
from peerdisco.dataflow.record_stream import TABLE, Frame

JOINED_BYTES_MAX = 256 << 10
"""The maximum stored size of the tables that are joined into one."""
SCHEMAS_MAX = 64
PREFIX_BYTES = 8
"""An Arrow message starts with a marker and its length. A length of 0 ends the stream."""


@dataclass
class _Run:
    """Consecutive frames with the same table name and schema."""

    schema: bytes
    frames: list[Frame] = field(default_factory=list)
    size: int = 0

    def decode(self) -> Columns:
        first = self.frames[0]
        if len(self.frames) == 1:
            return decode_table(first, trusted=True)
        batches = (frame.stored[len(self.schema) : -PREFIX_BYTES] for frame in self.frames)
        stored = b"".join([self.schema, *batches, first.stored[-PREFIX_BYTES:]])
        rows = sum(frame.records for frame in self.frames)
        columns = decode_table(Frame(TABLE, stored, rows), trusted=True)
        columns.table = columns.table.combine_chunks()
        return columns


def decode_together(frames: Iterable[Frame]) -> Iterator[Columns]:
    """Decode trusted frames of tables. The rows of tables with the same name stay in order."""
    runs: dict[str, _Run] = {}
    for frame in frames:
        schema_bytes = int.from_bytes(frame.stored[PREFIX_BYTES // 2 : PREFIX_BYTES], "little")
        schema = frame.stored[: PREFIX_BYTES + schema_bytes]
        name, bytes_max = _inspect_schema(schema)
        run = runs.get(name)
        if run is None or run.schema != schema or run.size + len(frame.stored) > bytes_max:
            if run is not None:
                yield run.decode()
            run = runs[name] = _Run(schema)
        run.frames.append(frame)
        run.size += len(frame.stored)
        if run.size > bytes_max:
            yield runs.pop(name).decode()
    yield from (run.decode() for run in runs.values())


@lru_cache(SCHEMAS_MAX)
def _inspect_schema(message: bytes) -> tuple[str, int]:
    """Return the name of a schema's tables, and the stored size up to which they are joined."""
    schema = ipc.open_stream(message).schema
    name, _keys = json.loads(schema.metadata[NAMES])
    # Joining would merge the categories of several tables, and so could change their order.
    has_categories = any("dictionary<" in str(data_type) for data_type in schema.types)
    return name, 0 if has_categories else JOINED_BYTES_MAX
