"""Reads a data file of a Delta table in a task: maps its columns, and drops its deleted rows.

Job packs refer to the classes and the reader by name, so they must not be renamed.
"""

import zlib
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import accumulate
from typing import Any, BinaryIO

import numpy as np
import pyarrow as pa

from peerdisco.dataflow.columns.conversion import converted
from peerdisco.dataflow.columns.footers import metadata_of
from peerdisco.dataflow.columns.nesting import inner_arrays, inner_types, with_inner_arrays
from peerdisco.dataflow.columns.parquet import first_row, read_parquet, row_groups
from peerdisco.dataflow.columns.selecting import filter_rows
from peerdisco.dataflow.columns.statistics import Bound, may_hold
from peerdisco.dataflow.errors import BadRow
from peerdisco.dataflow.reader_kinds import ReaderKind, reads
from peerdisco.dataset.sources import decoding
from peerdisco.dataset.tables.schemas import FILLER, common_column_type, report_invalid_values
from peerdisco.functions.readers import BATCH_ROWS

_PHYSICAL_NAME = b"delta.columnMapping.physicalName"
_COLUMN_ID = b"delta.columnMapping.id"
_FIELD_ID = b"PARQUET:field_id"


@dataclass(frozen=True)
class DataFile:
    """The information that a Delta log or an Iceberg manifest has about one Parquet file.

    It consists of the partition values, and the deleted rows as `pack_deletions` encodes them.
    """

    partition: Mapping[str, Any]
    deletions: bytes = b""

    def kept_rows(self, count: int) -> Any:
        """Return a NumPy mask that is true for each of the first `count` rows that still exists."""
        bits = np.frombuffer(zlib.decompress(self.deletions), np.uint8)
        return np.unpackbits(bits, count=count) == 0


def pack_deletions(is_kept: pa.Array) -> bytes:
    """Compress a deletion vector. Rows beyond its end are kept."""
    if not is_kept.false_count:
        return b""
    return zlib.compress(np.packbits(~is_kept.to_numpy(zero_copy_only=False)).tobytes())


def stored_name(field: pa.Field, mapping: str) -> str:
    """Return the name that a column or a struct field has in the data files."""
    return str(field.name if mapping == "none" else field.metadata[_PHYSICAL_NAME].decode())


def decode_tables(_digest: str, entries: Iterator[pa.RecordBatch]) -> Iterator[pa.Table]:
    """Wrap each batch in a table.

    The digest of the deletions and the column mapping makes them part of the query plan. If they
    change, `resume` therefore refuses to reuse tasks, although the files are the same.
    """
    return decoding.tables(entries)


@reads(ReaderKind.ROW_GROUPS)
def delta_file_reader(
    fd: BinaryIO,
    _size: int,
    url: str,
    *,
    schema: pa.Schema,
    mapping: str,
    files: Mapping[str, DataFile] | None,
    columns: Sequence[str] | None = None,
    split: tuple[int, int] = (0, 1),
    skip_unless: Sequence[Bound] = (),
) -> Iterator[pa.RecordBatch]:
    """Yield the rows of a Delta data file that are not deleted, with the table's columns.

    See `parquet_reader` for the options.

    `files` is None if the table has neither partitions nor deletions.
    """
    file = DataFile({}) if files is None else files[url]
    metadata = read_footer(fd, url)
    fields = [field for field in schema if columns is None or field.name in columns]
    in_file = (field for field in fields if field.name not in file.partition)
    names = _match_fields(in_file, metadata.schema.to_arrow_schema(), mapping)
    bounds = [(names[name], sign, value) for name, sign, value in skip_unless if name in names]
    is_needed = partial(may_hold, bounds, {}) if bounds else None
    is_kept = mask_of_split(file, metadata, split, bounds) if file.deletions else None
    for batch in read_parquet(fd, url, [*names.values()], {}, BATCH_ROWS, split, None, is_needed):
        arrays = {}
        for field in fields:
            with report_invalid_values(field):
                if field.name in names:
                    arrays[field.name] = _convert(batch[names[field.name]], field.type, mapping)
                else:
                    value = pa.scalar(file.partition.get(field.name), _plain(field.type))
                    arrays[field.name] = pa.repeat(value, len(batch))
        rows = pa.record_batch(arrays or {FILLER: pa.nulls(len(batch))})
        if is_kept is not None:
            rows = filter_rows(rows, pa.array(is_kept[: len(batch)]))
            is_kept = is_kept[len(batch) :]
        yield rows


def count_rows_before(fd: BinaryIO, url: str, options: Mapping[str, Any]) -> int:
    """Count the rows that precede a split of a file, not including deleted rows.

    With this offset, a sample does not depend on how the file is split.
    """
    count = first_row(fd, *options.get("split", (0, 1)))
    file = options["files"] and options["files"][url]
    return int(file.kept_rows(count).sum()) if file and file.deletions else count


vars(delta_file_reader)["peerdisco_rows_before"] = count_rows_before


def read_footer(fd: BinaryIO, url: str) -> Any:
    """Return the metadata of a table's Parquet file, or raise BadRow if it is incomplete."""
    try:
        return metadata_of(fd)
    except pa.ArrowInvalid as error:
        raise BadRow(f"{url} is not a whole Parquet file: {error}") from None


def mask_of_split(
    file: DataFile, metadata: Any, split: tuple[int, int], bounds: Sequence[Bound]
) -> Any:
    """Return the mask of existing rows for just the row groups that the task reads."""
    groups = [metadata.row_group(number) for number in range(metadata.num_row_groups)]
    starts = list(accumulate((group.num_rows for group in groups), initial=0))
    is_kept = file.kept_rows(starts[-1])
    masks = (
        is_kept[starts[number] : starts[number + 1]]
        for number in row_groups(metadata, *split)[1]
        if may_hold(bounds, {}, metadata, number)
    )
    return np.concatenate([is_kept[:0], *masks])


def _match_fields(fields: Iterable[pa.Field], stored: Any, mapping: str) -> dict[str, str]:
    """Map the names of the table's fields to those in a file, omitting fields that it lacks."""
    if mapping == "id":
        by_key = {(field.metadata or {}).get(_FIELD_ID): field.name for field in stored}
        if list(by_key) == [None]:
            raise BadRow("the Delta table maps its columns by ID, but this file has no field IDs")
        keys = {field.name: field.metadata[_COLUMN_ID] for field in fields}
    else:
        by_key = {field.name.lower(): field.name for field in stored}
        keys = {field.name: stored_name(field, mapping).lower() for field in fields}
    return {name: by_key[key] for name, key in keys.items() if key in by_key}


def _plain(data_type: pa.DataType) -> pa.DataType:
    return common_column_type("", [data_type])


def _convert(array: pa.Array, data_type: pa.DataType, mapping: str) -> pa.Array:
    """Convert stored values to the table's type, renaming struct fields at any depth."""
    if not (inner_types(data_type) and inner_types(array.type)):
        return converted(array, _plain(data_type))
    children = inner_arrays(array)
    if pa.types.is_struct(data_type):
        names = _match_fields(data_type, array.type, mapping)
        stored = dict(zip(array.type.names, children, strict=True))
        children = [stored.get(names.get(field.name), pa.nulls(len(array))) for field in data_type]
    pairs = zip(children, inner_types(data_type), strict=True)
    inner = [_convert(child, child_type, mapping) for child, child_type in pairs]
    return with_inner_arrays(array, inner, _plain(data_type))
