"""A subclass of pyarrow's `ParquetFile` that reads INT96 timestamps without overflow."""

from collections.abc import Iterator, Sequence
from typing import Any, BinaryIO

import pyarrow as pa
from pyarrow import parquet

from peerdisco.dataflow.columns.nesting import inner_arrays, inner_types, with_inner_types
from peerdisco.dataflow.errors import BadRow


class ParquetFile(parquet.ParquetFile):  # type: ignore[misc]  # pyarrow has no types
    """A Parquet file that correctly reads INT96 timestamps, which Spark writes.

    Arrow reads these as nanoseconds, which overflow before 1677 and after 2262. Such columns are
    therefore also read as microseconds, and that version is used wherever the two differ.
    """

    def __init__(self, fd: BinaryIO, **options: Any) -> None:
        super().__init__(fd, **options)
        self._paths = [column.path for column in self.schema if column.physical_type == "INT96"]
        options["metadata"] = self.metadata
        self._coarse: Any = self._paths and parquet.ParquetFile(
            fd, coerce_int96_timestamp_unit="us", **options
        )

    def iter_batches(
        self, rows: int, groups: Any = None, columns: Sequence[str] | None = None, **options: Any
    ) -> Iterator[Any]:
        """Iterate over record batches.

        Raises BadRow if no timestamp unit can hold a column's values.
        """
        batches = super().iter_batches(rows, groups, columns, **options)
        names = [
            name
            for name in (self.schema_arrow.names if columns is None else columns)
            if any(f"{path}.".startswith(f"{name}.") for path in self._paths)
        ]
        if not names:
            return batches  # type: ignore[no-any-return]  # pyarrow has no types
        # Both must end their batches alike, and a struct have the same fields in both.
        is_nested = any(name not in self._paths or "." in name for name in names)
        again = self._coarse.iter_batches(rows, groups, columns if is_nested else names, **options)
        return _fix_overflows(batches, again)


def _fix_overflows(batches: Iterator[Any], microsecond_batches: Iterator[Any]) -> Iterator[Any]:
    pending = None
    for batch in batches:
        while pending is None or len(pending) < len(batch):  # Arrow cuts those of long texts short
            more = pa.Table.from_batches([next(microsecond_batches)])
            pending = more if pending is None else pa.concat_tables([pending, more])
        coarse = pending[: len(batch)]
        pending = pending[len(batch) :]
        fixed = batch
        for name, column in zip(coarse.column_names, coarse.columns, strict=True):
            times = list(_times(batch[name], column.combine_chunks()))
            if any((fine // 1000 != micro).any() for fine, micro in times):
                if any((fine != micro * 1000).any() for fine, micro in times):
                    raise BadRow(
                        f"the column {name!r} has both nanoseconds and years before 1677 or after "
                        "2262, which no single timestamp type can hold: write it with microseconds"
                    )
                place = batch.schema.get_field_index(name)
                fixed = fixed.set_column(place, name, column.combine_chunks())
        yield fixed


def _times(fine: Any, coarse: Any) -> Iterator[tuple[Any, Any]]:
    """Yield matching timestamp arrays from two reads of the same data, as integers.

    The data was read once with a fine time unit, and once with a coarse unit.
    """
    if fine.type == coarse.type:
        return
    if not inner_types(fine.type):
        yield fine.drop_null().view("int64").to_numpy(), coarse.drop_null().view("int64").to_numpy()
        return
    for pair in zip(inner_arrays(fine), inner_arrays(coarse), strict=True):
        yield from _times(*pair)


def in_microseconds(kind: pa.DataType) -> pa.DataType:
    """Return an Arrow type with all nanosecond timestamps in it changed to microseconds."""
    if pa.types.is_timestamp(kind) and kind.unit == "ns":
        return pa.timestamp("us", kind.tz)
    return with_inner_types(kind, list(map(in_microseconds, inner_types(kind))))
