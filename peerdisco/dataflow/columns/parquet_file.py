"""`ParquetFile`: that of Arrow, without its wrong times."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from importlib import import_module
from typing import Any, BinaryIO

from peerdisco.dataflow.columns.nesting import inner_arrays, inner_types, with_inner_types
from peerdisco.dataflow.errors import BadRow

pa: Any = import_module("pyarrow")
parquet: Any = import_module("pyarrow.parquet")


class ParquetFile(parquet.ParquetFile):  # type: ignore[misc]  # pyarrow has no types
    """A file whose batches have the right times, also if these are INT96, as Spark writes them.

    Arrow reads those as nanoseconds, which wrap around before 1677 and after 2262. So they are
    read a second time, as microseconds; a column of a batch has these if they differ.
    """

    def __init__(self, fd: BinaryIO, **options: Any) -> None:
        super().__init__(fd, **options)
        self._paths = [one.path for one in self.schema if one.physical_type == "INT96"]
        options["metadata"] = self.metadata
        self._coarse: Any = self._paths and parquet.ParquetFile(
            fd, coerce_int96_timestamp_unit="us", **options
        )

    def iter_batches(
        self, rows: int, groups: Any = None, columns: Sequence[str] | None = None, **options: Any
    ) -> Iterator[Any]:
        """Raises BadRow for a column that needs both nanoseconds and such years."""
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
        return _unwrapped(batches, again)


def _unwrapped(batches: Iterator[Any], again: Iterator[Any]) -> Iterator[Any]:
    held = None
    for batch in batches:
        while held is None or len(held) < len(batch):  # Arrow cuts those of long texts short
            more = pa.Table.from_batches([next(again)])
            held = more if held is None else pa.concat_tables([held, more])
        coarse, held, whole = held[: len(batch)], held[len(batch) :], batch
        for name, column in zip(coarse.column_names, coarse.columns, strict=True):
            times = list(_times(batch[name], column.combine_chunks()))
            if any((fine // 1000 != micro).any() for fine, micro in times):
                if any((fine != micro * 1000).any() for fine, micro in times):
                    raise BadRow(
                        f"the column {name!r} has both nanoseconds and years before 1677 or after "
                        "2262, which no type holds together: write it with microseconds"
                    )
                place = batch.schema.get_field_index(name)
                whole = whole.set_column(place, name, column.combine_chunks())
        yield whole


def _times(fine: Any, coarse: Any) -> Iterator[tuple[Any, Any]]:
    """Yield the counts of those times at any depth that were read in two units."""
    if fine.type == coarse.type:
        return
    if not inner_types(fine.type):
        yield fine.drop_null().view("int64").to_numpy(), coarse.drop_null().view("int64").to_numpy()
        return
    for pair in zip(inner_arrays(fine), inner_arrays(coarse), strict=True):
        yield from _times(*pair)


def in_microseconds(kind: Any) -> Any:
    """A type with microseconds wherever its timestamps have nanoseconds."""
    if pa.types.is_timestamp(kind) and kind.unit == "ns":
        return pa.timestamp("us", kind.tz)
    return with_inner_types(kind, list(map(in_microseconds, inner_types(kind))))
