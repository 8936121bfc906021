"""Selects rows of Arrow data. Use these functions wherever the columns may have any type.

In a slice of a column of matrices, Arrow's own `take` and `filter` return the values of other rows,
or crash, because they misplace the offset of nested fixed-size lists (seen in PyArrow 27).
"""

from typing import Any

import pyarrow as pa

from peerdisco.dataflow.columns.nesting import types_within


def take_rows(data: Any, indices: Any) -> Any:
    """Return the rows at these indices of a table, a record batch or an array."""
    return without_offsets(data).take(indices)


def filter_rows(data: Any, mask: Any) -> Any:
    """Return the rows of a table, a record batch or an array for which `mask` is True."""
    return without_offsets(data).filter(mask)


def without_offsets(data: Any) -> Any:
    """Return equal data in which the matrices, if there are any, are copied and so not sliced."""
    is_table = isinstance(data, pa.Table | pa.RecordBatch)
    if not any(map(_has_matrices, data.schema.types if is_table else [data.type])):
        return data
    if is_table:
        return type(data).from_arrays(list(map(without_offsets, data.columns)), schema=data.schema)
    if isinstance(data, pa.ChunkedArray):
        return pa.chunked_array(list(map(without_offsets, data.chunks)), data.type)
    return pa.concat_arrays([data])


def _has_matrices(kind: pa.DataType) -> bool:
    is_flat = not (kind.num_fields or isinstance(kind, pa.BaseExtensionType))
    return not is_flat and sum(map(pa.types.is_fixed_size_list, types_within(kind))) > 1
