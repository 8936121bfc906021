"""Stores the key ranges of a job with `sort="total"`, and partitions map outputs by them.

The ranges are a side result, whose value is a record stream with the bounds: pairs, or one table.
"""

import io
from functools import partial
from typing import Any

from peerdisco.dataflow.batches import read_stored
from peerdisco.dataflow.collect import Labels
from peerdisco.dataflow.errors import BadRecord
from peerdisco.dataflow.files import Files
from peerdisco.dataflow.ranges import range_labels
from peerdisco.dataflow.record_stream import TABLES_MAGIC, Batch, RecordWriter
from peerdisco.dataflow.records import read_records

RANGES = "ranges"
"""The key of the side result that holds the ranges."""
MIXED = "some map tasks yield Columns and others pairs: yield Columns in all tasks, or in none"


def encoded_bounds(bounds: Any) -> bytes:
    """Encode a list or table of boundary keys as a record stream. Raises BadRecord."""
    file = io.BytesIO()
    if isinstance(bounds, list):
        writer = RecordWriter(file)
        writer.write(Batch(bounds, [None] * len(bounds), None))
    else:
        from peerdisco.dataflow.columns.columns import uncopied
        from peerdisco.dataflow.columns.stored import encode_table

        writer = RecordWriter(file, TABLES_MAGIC)
        writer.write(encode_table(uncopied(bounds, (), "")))
    writer.finish()
    return file.getvalue()


class Ranges:
    """The key ranges of a total sort, read from the file at `path`.

    The file contains values that were stored with `put`. If `path` is empty, there is a single
    range that contains all keys.

    Each task reads them anew, since it has its own copies of the classes of the program.
    """

    def __init__(self, files: Files, path: str) -> None:
        self._keys: list[Any] = []
        self._table: Any = None
        if not path:
            return
        with files.open_read(path) as file:
            stored = dict(read_records(file)).get(RANGES)
        for part in read_stored(io.BytesIO(stored), trusted=True) if stored else ():
            if isinstance(part, Batch):
                self._keys += part.keys
            else:
                self._table = part.table

    @property
    def of_pairs(self) -> Labels:
        """The function that assigns the keys of key-value pairs to partitions.

        It raises BadRecord if the key ranges were computed for tables.
        """
        return partial(range_labels, self._keys) if self._table is None else _refuse

    @property
    def of_tables(self) -> Any:
        """The range bounds as a table, or None if there are none.

        Raises BadRecord for pair bounds.
        """
        if self._keys:
            raise BadRecord(MIXED)
        return self._table


def _refuse(_keys: Any) -> list[int]:
    raise BadRecord(MIXED)
