"""Reads a record stream as batches of pairs or as tables, converting it if necessary.

pyarrow is imported only when a table is read or requested.
"""

from collections.abc import Iterator, Mapping
from itertools import chain, islice
from typing import TYPE_CHECKING, Any, BinaryIO

from peerdisco.dataflow.collect import CHUNK_RECORDS
from peerdisco.dataflow.collect import columns as keys_and_values
from peerdisco.dataflow.columns import ColumnOrder, arrow_needed, is_table
from peerdisco.dataflow.errors import BadRecord, shown
from peerdisco.dataflow.reader_kinds import Header
from peerdisco.dataflow.record_stream import TABLE, Batch, batch_decoder, read_frames
from peerdisco.dataflow.snapshot_records import snapshot, take_chunk

if TYPE_CHECKING:
    from peerdisco.dataflow.columns.columns import Columns


def read_batches(
    file: BinaryIO, *, trusted: bool, placeholders: bool = False, order: ColumnOrder | None = None
) -> Iterator[Batch]:
    """Yield the batches of a record stream, converting the rows of tables to pairs.

    With `trusted`, objects of any class are unpickled, which suits a worker that runs the user's
    code anyway. Otherwise only plain data is loaded. Streams that are read together should share an
    `order`. Raises CorruptRecords and UnsafeRecord.
    """
    order = order or ColumnOrder()
    for stored in read_stored(file, trusted=trusted, placeholders=placeholders):
        yield from batches_in(stored, order)


def batches_in(stored: Batch | Columns, order: ColumnOrder) -> Iterator[Batch]:
    """Iterate over stored data as batches of pairs, converting it if it is a table."""
    if isinstance(stored, Batch):
        return iter((stored,))
    from peerdisco.dataflow.columns.tables import rows

    return rows(order.table(stored.table, stored.keys, stored.name, stored.join), stored.keys)


def read_tables(file: BinaryIO, *, trusted: bool) -> Iterator[Columns]:
    """Iterate over a record stream as tables. Pairs become the columns `key` and `value`."""
    with arrow_needed():
        from peerdisco.dataflow.columns.stored import decode_table
    decode = batch_decoder(trusted=trusted)
    return (
        decode_table(frame, trusted=trusted) if frame.kind == TABLE else table_of(decode(frame))
        for frame in read_frames(file)
    )


def tables_of(entries: Iterator[Any]) -> Iterator[Columns]:
    """Convert a reader's entries, which may be tables, dictionaries or pairs, to tables.

    A reader without entries may return a `Header` or an empty table. Raises BadRecord.
    """
    with arrow_needed():
        import pyarrow as pa

        from peerdisco.dataflow.columns.columns import Columns
    try:
        entries = chain([next(entries)], entries)
    except StopIteration as end:
        if isinstance(end.value, Header):
            yield Columns(pa.table({name: pa.array([], pa.string()) for name in end.value.names}))
        elif is_table(end.value):
            yield Columns(end.value)
        return
    for first in entries:
        rest = chain([first], entries)
        if isinstance(first, Columns):
            yield first
        elif is_table(first):
            yield Columns(first)
        elif isinstance(first, Mapping):
            yield Columns(_build_table(islice(rest, CHUNK_RECORDS)))
        else:
            yield table_of(Batch(*keys_and_values(take_chunk(rest, CHUNK_RECORDS)), None))


def _build_table(given: Iterator[Any]) -> Any:
    """Build a table from dictionaries, with one column for each distinct key."""
    import pyarrow as pa

    from peerdisco.dataflow.columns.arrays import array_of

    rows = [_copy_row(row) for row in given]
    arrays = {}
    for name in dict.fromkeys(chain.from_iterable(rows)):
        try:
            arrays[str(name)] = array_of([row.get(name) for row in rows])
        except ValueError as error:
            raise BadRecord(f"the values of {name!r} do not fit into a column: {error}") from error
    return pa.table(arrays)


def _copy_row(row: Any) -> Any:
    if not isinstance(row, Mapping):
        raise BadRecord(f"the rows of a table must all be dictionaries; got {shown(row)}")
    return snapshot((row, None))[0]  # a reader may change and yield it again


def read_stored(
    file: BinaryIO, *, trusted: bool, placeholders: bool = False
) -> Iterator[Batch | Columns]:
    """Yield the batches and tables of a record stream, without converting them."""
    decode = batch_decoder(trusted=trusted, placeholders=placeholders)
    for frame in read_frames(file):
        if frame.kind == TABLE:
            with arrow_needed():
                from peerdisco.dataflow.columns.stored import decode_table
            yield decode_table(frame, trusted=trusted)
        else:
            yield decode(frame)


def table_of(batch: Batch) -> Columns:
    """Convert a batch of pairs to a table with the columns `key` and `value`. Raises BadRecord."""
    with arrow_needed():
        from peerdisco.dataflow.columns.columns import Columns
        from peerdisco.dataflow.columns.tables import pairs_table
    return Columns(pairs_table(batch), "key")
