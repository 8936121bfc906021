"""Constructors for pyarrow's arrays, in which pandas stores text. Imported on demand.

pyarrow does not check a column's buffers until it is asked to validate the column. Next:
`pandas_values.py`.
"""

from __future__ import annotations

from importlib import import_module
from typing import Any

from peerdisco.dataflow.values.constructors import Constructor

pyarrow: Any = import_module("pyarrow")


def _buffer(data: bytes | bytearray) -> Any:
    return pyarrow.py_buffer(bytes(data))


def _column(parts: tuple[Any, ...]) -> Any:
    kind, length, missing, offset, buffers, children, dictionary = parts
    if children or dictionary is not None:
        raise ValueError("nested Arrow arrays are not supported")
    column = pyarrow.Array.from_buffers(kind, length, buffers, missing, offset)
    column.validate(full=True)
    return column


CONSTRUCTORS = {
    "_restore_array": Constructor(_column),
    "chunked_array": Constructor(lambda columns, kind=None: pyarrow.chunked_array(columns, kind)),
    "py_buffer": Constructor(_buffer),
    "type_for_alias": Constructor(pyarrow.type_for_alias),
}
