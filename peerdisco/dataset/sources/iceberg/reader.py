"""Reads a data file of an Iceberg table in a task, and lets pyiceberg convert its batches.

pyiceberg's public reader loads a whole file at once, and cannot divide it among tasks. Job packs
refer to `Selection` and the reader by name, so they must not be renamed.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, BinaryIO

import numpy as np
import pyarrow as pa
from pyiceberg.exceptions import ResolveError
from pyiceberg.expressions.visitors import bind, extract_field_ids, translate_column_names
from pyiceberg.io.pyarrow import (
    ArrowAccessor,
    ArrowProjectionVisitor,
    UnsupportedPyArrowTypeException,
    expression_to_pyarrow,
    pyarrow_to_schema,
)
from pyiceberg.schema import Schema, prune_columns, visit_with_partner
from pyiceberg.table.name_mapping import parse_mapping_from_json
from pyiceberg.types import DoubleType, FloatType, StructType

from peerdisco.dataflow.columns.nesting import inner_arrays, with_inner_arrays
from peerdisco.dataflow.columns.parquet import read_parquet
from peerdisco.dataflow.columns.selecting import filter_rows
from peerdisco.dataflow.columns.statistics import Bound, may_hold
from peerdisco.dataflow.reader_kinds import ReaderKind, reads
from peerdisco.dataset.sources.delta.reader import (
    DataFile,
    count_rows_before,
    mask_of_split,
    read_footer,
)
from peerdisco.dataset.tables.schemas import FILLER, conformed, unify_schemas
from peerdisco.errors import BadQuery
from peerdisco.functions.readers import BATCH_ROWS

_POSITION = "peerdisco row position"


@dataclass(frozen=True)
class Selection:
    """The columns and rows that a scan selects.

    Schemas are stored as JSON, since the caches in pyiceberg's objects would change cache keys.

    Attributes:
        name_mapping: The column IDs for files that contain none, or an empty string.
        row_filter: The scan's own filter as a pyiceberg expression, or None.
        filter_schema: The schema to which the names in that filter refer.
    """

    schema: str
    name_mapping: str
    format_version: int
    row_filter: Any
    filter_schema: str
    is_case_sensitive: bool


def parse_schema(text: str) -> Any:
    """Convert the JSON of an Iceberg schema to pyiceberg's object."""
    return Schema.model_validate_json(text)


def find_float_ids(schema: Any, bound: Any) -> set[int]:
    """Return the IDs of the float columns that a bound filter tests."""
    ids = extract_field_ids(bound)
    return {each for each in ids if isinstance(schema.find_type(each), FloatType | DoubleType)}


def _name_by_ids(fields: Sequence[Any]) -> Iterator[Any]:
    """Rename fields and their struct fields, since pyiceberg takes a dot in a name for nesting."""
    for field in fields:
        kind = field.field_type
        kind = StructType(*_name_by_ids(kind.fields)) if kind.is_struct else kind
        yield field.model_copy(update={"name": f"f{field.field_id}", "field_type": kind})


@reads(ReaderKind.ROW_GROUPS)
def iceberg_file_reader(
    fd: BinaryIO,
    _size: int,
    url: str,
    *,
    selection: Selection,
    files: Mapping[str, DataFile] | None,
    columns: Sequence[str] | None = None,
    split: tuple[int, int] = (0, 1),
    skip_unless: Sequence[Bound] = (),
) -> Iterator[pa.RecordBatch]:
    """Yield the selected rows of a data file, like `delta_file_reader`.

    The partition values in `files` are keyed by the digits of their column's ID.
    """
    file = DataFile({}) if files is None else files[url]
    metadata = read_footer(fd, url)
    try:
        converter = _Converter(selection, columns, metadata.schema.to_arrow_schema(), file)
    except (TypeError, ValueError, UnsupportedPyArrowTypeException) as error:
        raise _mismatch(url, error) from None
    bounds = list(converter.rename(skip_unless))
    is_needed = partial(may_hold, bounds, {}) if bounds else None
    is_kept = mask_of_split(file, metadata, split, bounds) if file.deletions else None
    for batch in read_parquet(fd, url, converter.names, {}, BATCH_ROWS, split, None, is_needed):
        rows = batch if batch.num_columns else pa.record_batch({FILLER: pa.nulls(len(batch))})
        if is_kept is not None:
            rows = filter_rows(rows, pa.array(is_kept[: len(batch)]))
            is_kept = is_kept[len(batch) :]
        try:
            table = converter.convert(rows)
        except (ResolveError, ValueError) as error:
            raise _mismatch(url, error) from None
        yield from table.to_batches()


vars(iceberg_file_reader)["peerdisco_rows_before"] = count_rows_before


def _mismatch(url: str, error: Exception) -> BadQuery:
    return BadQuery(
        f"{url} does not fit the schema of its Iceberg table: {error}. Rewrite the file"
    )


class _Converter:
    """Applies a selection to the batches of one file, whose columns may have changed since.

    Attributes:
        names: The columns that must be read, as the file names them.
    """

    def __init__(
        self, selection: Selection, columns: Sequence[str] | None, stored: pa.Schema, file: DataFile
    ) -> None:
        fields = parse_schema(selection.schema).fields
        self._wanted = Schema(*(one for one in fields if columns is None or one.name in columns))
        self._stored = stored
        mapping = (
            parse_mapping_from_json(selection.name_mapping) if selection.name_mapping else None
        )
        self._in_file = pyarrow_to_schema(
            stored,
            mapping,
            downcast_ns_timestamp_to_us=True,
            format_version=selection.format_version,
        )
        constants = {int(key): value for key, value in file.partition.items()}
        self._projection = _Projection(
            self._in_file,
            downcast_ns_timestamp_to_us=True,
            projected_missing_fields=constants,
            allow_timestamp_tz_mismatch=True,
        )
        needed = set(self._wanted.field_ids)
        self._filter = None
        if selection.row_filter is not None:
            schema = parse_schema(selection.filter_schema)
            bound = bind(schema, selection.row_filter, selection.is_case_sensitive)
            compared = extract_field_ids(bound) & self._in_file.field_ids
            # pyiceberg would test a column that the file lacks by Python's rules, not by Arrow's.
            compared |= find_float_ids(schema, bound)
            needed |= compared
            # The filter uses the current types. With the file's narrower types, pyiceberg would
            # round the filter's constants.
            self._compared = Schema(*_name_by_ids(prune_columns(schema, compared).fields))
            remaining = translate_column_names(bound, self._compared, True, constants)
            bound = bind(self._compared, remaining, True)
            self._filter = expression_to_pyarrow(bound, self._compared)
        self.names = [one.name for one in self._in_file.fields if needed & Schema(one).field_ids]

    def rename(self, bounds: Sequence[Bound]) -> Iterator[Bound]:
        """Yield the bounds that the file's statistics can decide, with the file's column names."""
        by_id = {field.field_id: field.name for field in self._in_file.fields}
        names = {field.name: by_id.get(field.field_id) for field in self._wanted.fields}
        for column, operator, value in bounds:
            name = names.get(column)
            # The statistics still have the nanoseconds that the rows lose.
            if name and getattr(self._stored.field(name).type, "unit", "") != "ns":
                yield name, operator, value

    def convert(self, batch: pa.RecordBatch) -> pa.Table:
        if self._filter is not None:
            compared = self._project(self._compared, batch)
            numbered = compared.append_column(_POSITION, pa.array(np.arange(len(batch))))
            batch = batch.take(numbered.filter(self._filter)[_POSITION].combine_chunks())
        table = self._project(self._wanted, batch)
        return conformed(table, unify_schemas([table.schema]))

    def _project(self, schema: Any, batch: pa.RecordBatch) -> pa.Table:
        if not schema.fields:
            return pa.table({FILLER: pa.nulls(len(batch))})
        rows = visit_with_partner(schema, batch, self._projection, _Accessor(self._in_file))
        return pa.Table.from_batches([pa.RecordBatch.from_struct_array(rows)])


class _Accessor(ArrowAccessor):  # type: ignore[misc]  # pyiceberg is optional
    """Takes lists and maps apart in the way that `with_inner_arrays` reverses."""

    def list_element_partner(self, array: Any) -> Any:
        return None if array is None else inner_arrays(array)[0]

    map_key_partner = list_element_partner

    def map_value_partner(self, array: Any) -> Any:
        return None if array is None else inner_arrays(array)[1]


class _Projection(ArrowProjectionVisitor):  # type: ignore[misc]  # pyiceberg is optional
    """Corrects pyiceberg's conversion of lists and maps that contain structs.

    pyiceberg turns a null into an empty list, and loses a renamed field within a list of lists.
    """

    def list(self, list_type: Any, array: Any, items: Any) -> Any:
        if array is None:
            return None
        items = self._cast_if_needed(list_type.element_field, items)
        return with_inner_arrays(array, [items], pa.list_(items.type))

    def map(self, map_type: Any, array: Any, keys: Any, values: Any) -> Any:
        if array is None:
            return None
        keys = self._cast_if_needed(map_type.key_field, keys)
        values = self._cast_if_needed(map_type.value_field, values)
        return with_inner_arrays(array, [keys, values], pa.map_(keys.type, values.type))
