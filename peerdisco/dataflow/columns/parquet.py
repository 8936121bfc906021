"""Reads a Parquet file in batches, for `parquet_reader`.

The partition columns in the file's folder names are added to each batch.

Of its file it reads the footer, and the wanted columns of the row groups in its split.
"""

from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from functools import partial
from itertools import accumulate, groupby
from typing import Any, BinaryIO

import pyarrow as pa

from peerdisco.dataflow.columns.compact import CompactFile
from peerdisco.dataflow.columns.folders import written_columns
from peerdisco.dataflow.columns.footers import (
    SchemaTooDeep,
    footer_of,
    is_local,
    metadata_of,
    parse_footer,
    refusing_deep_schema,
)
from peerdisco.dataflow.columns.frames import typed_batches
from peerdisco.dataflow.columns.parquet_file import ParquetFile
from peerdisco.dataflow.columns.range_index import range_index, with_index
from peerdisco.dataflow.columns.widths import READ_BYTES, estimate_row_bytes, find_leaves
from peerdisco.dataflow.errors import BadRow
from peerdisco.spec.reports.warning_texts import COLUMN_LEFT_OUT
from peerdisco.spec.running_task import RUNNING

BUFFERED_BYTES_MAX = 64 << 20
"""Row groups are read together up to this size, so that small ones need few requests."""
BUFFERED_BATCHES = 8
"""A query reads whole columns of a row group up to this multiple of its limit on a batch."""


def read_parquet(
    fd: BinaryIO,
    name: str,
    columns: Sequence[str] | None,
    constants: Mapping[str, object],
    batch_rows: int,
    split: tuple[int, int] = (0, 1),
    warn: Callable[[str], None] | None = None,
    is_needed: Callable[[Any, int], bool] | None = None,
    *,
    is_compact: bool = False,
    on_added: Callable[[Mapping[str, object]], None] = lambda _: None,
    on_footer: Callable[[Any], None] = lambda _: None,
) -> Generator[Any, None, Any]:
    """Yield the record batches of one split of a Parquet file. Raises BadRow.

    `columns` selects the columns, or all if it is None. If `warn` is given, a missing column causes
    a warning instead of an error, since other files of the job may have it. The first split yields
    at least one batch. A later split without rows yields nothing, and returns an empty batch.

    `constants` are additional columns with one value each, which are ignored if the file has a
    column of that name. In a table that peerdisco wrote, they receive their recorded types.
    `on_added` is called with the constants that remain.

    A row group may be skipped if `is_needed` returns False for the file's metadata and the group's
    number. `is_compact` selects the types of `compact.py`. `on_footer` is called with the metadata.
    """
    opened = partial(ParquetFile, fd, pre_buffer=not is_local(fd))  # there, small reads cost less
    try:
        with refusing_deep_schema():
            file: Any = opened(metadata=parse_footer(footer) if (footer := footer_of(fd)) else None)
    except SchemaTooDeep as error:
        raise BadRow(f"cannot read {name}: {error}") from None
    except pa.ArrowInvalid as error:
        raise BadRow(f"{name} is not a whole Parquet file: {error}") from None
    on_footer(file.metadata)
    index = range_index(file.schema_arrow, lambda: file.metadata.num_rows)
    file_columns = [*file.schema_arrow.names, *([index.name] if index else [])]
    typed, order = written_columns(file.schema_arrow, name) if constants else ({}, [])
    added = {
        key: typed.get(key, value) for key, value in constants.items() if key not in file_columns
    }
    on_added(added)
    if typed and columns is None:
        present = (*file_columns, *added)
        columns = [column for column in dict.fromkeys([*order, *present]) if column in present]
    stored = None
    if columns is not None:
        added = {column: added[column] for column in columns if column in added}
        stored = [column for column in columns if column not in added]
        known = {*file_columns, *_nested_names(file)}
        if unknown := [column for column in stored if column not in known]:
            available = ", ".join(dict.fromkeys([*file_columns, *constants]))
            problem = f"{name} has no column {' or '.join(map(repr, unknown))}: it has {available}"
            if warn is None:
                raise BadRow(problem)
            warn(f"{COLUMN_LEFT_OUT}, since {problem}. Check the names in `columns`")
            columns = [column for column in columns if column not in unknown]
            stored = [column for column in stored if column not in unknown]
    first, groups = row_groups(file.metadata, *split)
    has_index = index and (stored is None or index.name in stored)
    if is_needed is not None:
        needed = [group for group in groups if is_needed(file.metadata, group)]
        groups = groups if has_index and needed else needed  # an index counts the rows in between
    rows = _choose_batch_rows(fd, file.metadata, groups, stored, batch_rows)
    if _has_large_groups(file.metadata, groups, stored):
        opened = partial(ParquetFile, fd, pre_buffer=False, buffer_size=READ_BYTES)
        file = opened(metadata=file.metadata)
    if is_compact and groups:
        file = CompactFile(file, opened, footer, groups, stored)
    if index and has_index:
        stored = stored and [column for column in stored if column != index.name]
        index = index._replace(values=index.values[first:])
        batches = with_index(_batches(file, rows, stored), index)
    else:
        batches = _batches(file, rows, stored)
    for batch in typed_batches(batches):
        extended = _add_constant_columns(batch, added, columns) if added or index else batch
        if not groups and split[0]:
            return extended
        yield extended
    return None


def first_row(fd: Any, number: int, count: int) -> int:
    """Return the index of the first row in one split of a Parquet file.

    The file is divided into `count` splits, and `number` selects one of them.
    """
    return row_groups(metadata_of(fd), number, count)[0]


def row_count(fd: BinaryIO) -> int:
    """Return the number of rows in a Parquet file, or 0 if the file is not valid Parquet."""
    try:
        return int(metadata_of(fd).num_rows)
    except pa.ArrowInvalid:
        return 0


def _nested_names(file: Any) -> Iterator[str]:
    """Yield the dotted names of all columns and struct fields, such as `address.city`."""
    for column in file.schema:
        yield from accumulate(column.path.split("."), "{}.{}".format)


def row_groups(metadata: Any, number: int, count: int) -> tuple[int, list[int]]:
    """Return the index of the first row, and the row groups, of one split of a Parquet file.

    The file is divided into `count` splits, and `number` selects one of them.

    A row group belongs to the split in whose fraction of the rows it starts. Row counts are used
    because some writers record wrong byte offsets.
    """
    if not 0 <= number < count:
        raise ValueError(
            f"split must be (number, count), with 0 <= number < count; got {(number, count)}"
        )
    rows = [metadata.row_group(group).num_rows for group in range(metadata.num_row_groups)]
    *starts, total = accumulate(rows, initial=0)
    groups = [
        group
        for group, start in enumerate(starts)
        if rows[group] and start * count // total == number
    ]
    return starts[groups[0]] if groups else 0, groups


def _choose_batch_rows(
    fd: BinaryIO, metadata: Any, groups: Sequence[int], columns: Sequence[str] | None, rows: int
) -> dict[int, int]:
    """Return the rows per batch for each row group. A query reads wide rows in small batches."""
    limits = RUNNING.batch_limits
    if not limits.bytes_max:
        return dict.fromkeys(groups, rows)
    leaves = find_leaves(metadata, columns)
    widths = {group: estimate_row_bytes(fd, metadata, group, leaves) for group in groups}
    limits.widest_row = max([limits.widest_row, *widths.values()])
    return {group: limits.fit_rows(rows, width) for group, width in widths.items()}


def _has_large_groups(metadata: Any, groups: Sequence[int], columns: Sequence[str] | None) -> bool:
    """Return True if a query must read page by page, instead of whole columns of a row group."""
    bytes_max = BUFFERED_BATCHES * RUNNING.batch_limits.bytes_max
    return any(
        sum(group.column(leaf).total_compressed_size for leaf in find_leaves(metadata, columns))
        > bytes_max
        for group in map(metadata.row_group, groups)
        if 0 < bytes_max < group.total_byte_size
    )


def _group_reads(metadata: Any, groups: Sequence[int]) -> Iterator[list[int]]:
    """Yield the sets of row groups that should be read in one call.

    Arrow keeps all row groups of a call in memory until it has read the last one.
    """
    run: list[int] = []
    run_bytes = 0
    for group in groups:
        size = metadata.row_group(group).total_byte_size
        if run and run_bytes + size > BUFFERED_BYTES_MAX:
            yield run
            run = []
            run_bytes = 0
        run.append(group)
        run_bytes += size
    yield run


def _batches(
    file: Any, batch_rows: Mapping[int, int], columns: Sequence[str] | None
) -> Iterator[Any]:
    for rows, groups in groupby(batch_rows, batch_rows.get):
        for run in _group_reads(file.metadata, list(groups)):
            yield from file.iter_batches(rows, run, columns, use_threads=pa.cpu_count() > 1)
    if not batch_rows:
        schema = file.read_row_groups([], columns).schema
        yield pa.record_batch([pa.nulls(0, kind) for kind in schema.types], schema=schema)


def _add_constant_columns(
    batch: pa.RecordBatch, added: Mapping[str, object], order: Sequence[str] | None
) -> Any:
    arrays = [*batch.columns, *(pa.repeat(value, batch.num_rows) for value in added.values())]
    schema = batch.schema
    for column, array in zip(added, arrays[batch.num_columns :], strict=True):
        schema = schema.append(pa.field(column, array.type))
    whole = pa.record_batch(arrays, schema=schema)
    if order is None:
        return whole
    return whole.select(
        list(dict.fromkeys(name if name in schema.names else name.split(".")[0] for name in order))
    )
