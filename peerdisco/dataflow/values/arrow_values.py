"""Constructors for pyarrow's arrays, in which pandas stores text. Imported on demand.

pyarrow does not check an array's buffers unless asked to, so each array is validated here.
"""

from typing import Any

import pyarrow as pa

from peerdisco.dataflow.values.constructors import Constructor


def _buffer(data: bytes | bytearray) -> Any:
    return pa.py_buffer(bytes(data))


def _column(parts: tuple[Any, ...]) -> Any:
    kind, length, missing, offset, buffers, children, dictionary = parts
    if children or dictionary is not None:
        raise ValueError("nested Arrow arrays are not supported")
    column = pa.Array.from_buffers(kind, length, buffers, missing, offset)
    column.validate(full=True)
    return column


CONSTRUCTORS = {
    "_restore_array": Constructor(_column),
    "chunked_array": Constructor(lambda columns, kind=None: pa.chunked_array(columns, kind)),
    "py_buffer": Constructor(_buffer),
    "type_for_alias": Constructor(pa.type_for_alias),
}
