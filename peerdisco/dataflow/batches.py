"""Reads a record stream as batches of pairs or as tables, whichever of the two was written.

pyarrow is imported only when a table is read or requested. Next: `formats.py`.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, BinaryIO

from peerdisco.dataflow.columns import ColumnOrder, arrow_needed
from peerdisco.dataflow.record_stream import TABLE, Batch, batch_decoder, read_frames

if TYPE_CHECKING:
    from peerdisco.dataflow.columns.columns import Columns


def read_batches(
    file: BinaryIO, *, trusted: bool, placeholders: bool = False, order: ColumnOrder | None = None
) -> Iterator[Batch]:
    """The batches of a record stream; the rows of tables become pairs.

    With `trusted`, objects of any class are unpickled, as suits a worker that runs the user's code
    anyway; without it, only plain data is. Streams that are read together share an `order`.
    Raises CorruptRecords and UnsafeRecord.
    """
    order = order or ColumnOrder()
    decode = batch_decoder(trusted=trusted, placeholders=placeholders)
    for frame in read_frames(file):
        if frame.kind == TABLE:
            with arrow_needed():
                from peerdisco.dataflow.columns.stored import decoded
                from peerdisco.dataflow.columns.tables import rows
            columns = decoded(frame, trusted=trusted)
            yield from rows(order.table(columns.table, columns.keys, columns.name), columns.keys)
        else:
            yield decode(frame)


def read_tables(file: BinaryIO, *, trusted: bool) -> Iterator[Columns]:
    """The tables of a record stream; pairs become tables with the columns `key` and `value`."""
    with arrow_needed():
        from peerdisco.dataflow.columns.stored import decoded
    decode = batch_decoder(trusted=trusted)
    return (
        decoded(frame, trusted=trusted) if frame.kind == TABLE else table_of(decode(frame))
        for frame in read_frames(file)
    )


def table_of(batch: Batch) -> Columns:
    """Pairs as a table with the columns `key` and `value`. Raises BadRecord."""
    with arrow_needed():
        from peerdisco.dataflow.columns.columns import Columns
        from peerdisco.dataflow.columns.tables import pairs_table
    return Columns(pairs_table(batch), "key")
