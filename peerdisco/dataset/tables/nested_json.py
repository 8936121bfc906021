"""Parses a JSON column of arrays or objects with Arrow, once Python has seen its structure.

Arrow receives the type of the earlier values, and rejects any other key or kind of value. Python
parses such a block, whose structure then widens the type. A parsed column keeps its text, because a
later row may show that the column needs the type `json`, which must tell `1` from `1.0`.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any

import msgspec
import numpy as np
import pyarrow as pa
import pyarrow.json
from pyarrow import compute, types

from peerdisco.dataset.tables.json_shapes import FIELDS_MAX, Shape, infer_shape, merge_shapes
from peerdisco.errors import BadQuery

VALUES_MIN = 64
"""Python parses fewer values faster."""
FAILURES_MAX = 4
"""After this many rejected blocks in a row, Python parses the rest of a file's column."""
DEPTH_MAX = 16
_LEAVES = (pa.string(), pa.int64(), pa.float64(), pa.bool_(), pa.null())
_EXACT_FLOAT_MAX = 2**53
_KEY = "v"
_START = b'{"v":'
_END = b"}\n"
_DECODER = msgspec.json.Decoder()


@dataclass(frozen=True)
class ParsedColumn:
    """The values of one column in a block of rows. Iterating yields their Python values.

    `lines` has each value within an object of its own, which is what Arrow reads.
    """

    lines: bytes
    array: pa.Array
    shape: Shape

    def __len__(self) -> int:
        return len(self.array)

    def __iter__(self) -> Iterator[Any]:
        return (row[_KEY] for row in _DECODER.decode_lines(self.lines))

    def convert(self, data_type: pa.DataType) -> pa.Array | list[Any]:
        """Return the values as an array of their column's final type, or else as Python values."""
        array = self.array if data_type == self.array.type else _parse(self.lines, data_type)
        return list(self) if array is None else array


class ColumnParser:
    """Parses the values of one column, block by block."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._shape = Shape()
        self._failures = 0

    def parse(self, texts: Sequence[msgspec.Raw]) -> ParsedColumn | list[Any]:
        """Parse values whose syntax is valid. Raises the errors of msgspec's decoder."""
        may_try = self._failures < FAILURES_MAX
        if may_try and self._shape.kinds and len(texts) >= VALUES_MIN:
            column = self._parse_known(b"".join([_START, (_END + _START).join(texts), _END]))
            if column is not None and len(column) == len(texts):
                self._failures = 0
                return column
            self._failures += 1
        values = list(map(_DECODER.decode, texts))
        if may_try:
            self._shape.merge(infer_shape(self._name, values))
        return values

    def _parse_known(self, lines: bytes) -> ParsedColumn | None:
        try:
            array = _parse(lines, self._shape.type(self._name))
        except BadQuery:  # The query reports this once all rows have been seen.
            return None
        if array is None:
            return None
        # The structure is known, but integers may have a new range, and objects a new width.
        shape = merge_shapes([self._shape, _measure(array)])
        if not _has_full_widths(shape) and b"null" in lines:
            return None  # Arrow cannot tell a null from a missing key, so the width is unknown.
        self._shape = merge_shapes([shape])
        return ParsedColumn(lines, array, shape)


def _parse(lines: bytes, data_type: pa.DataType) -> pa.Array | None:
    """Return the values with a given type, or None if Python might read other values."""
    if not _is_listed(data_type, 0):
        return None
    reading = pa.json.ReadOptions(use_threads=False, block_size=len(lines) + 1)
    parsing = pa.json.ParseOptions(pa.schema({_KEY: data_type}), False, "error")
    try:
        array = pa.json.read_json(pa.BufferReader(lines), reading, parsing)[_KEY].combine_chunks()
        array.validate(full=True)  # This finds half of a surrogate pair.
    except pa.ArrowException, OverflowError:
        return None
    return array if _has_plain_floats(array) else None


def _is_listed(data_type: pa.DataType, depth: int) -> bool:
    if depth > DEPTH_MAX:
        return False
    if types.is_struct(data_type):
        names = {field.name.lower() for field in data_type} - {""}
        has_plain_keys = 0 < len(names) == data_type.num_fields <= FIELDS_MAX
        return has_plain_keys and all(_is_listed(field.type, depth + 1) for field in data_type)
    if types.is_list(data_type):  # Arrow builds invalid lists of the type null.
        return data_type.value_type != pa.null() and _is_listed(data_type.value_type, depth + 1)
    return data_type in _LEAVES


def _has_plain_floats(array: pa.Array) -> bool:
    """Return False if a float may have been a long integer, or the integer `-0`."""
    if types.is_struct(array.type):
        return all(map(_has_plain_floats, array.flatten()))
    if types.is_list(array.type):
        return _has_plain_floats(array.flatten())
    if not types.is_floating(array.type):
        return True
    values = array.drop_null().to_numpy()
    has_negative_zero = np.signbit(values[values == 0]).any()
    return bool((np.abs(values) < _EXACT_FLOAT_MAX).all() and not has_negative_zero)


def _measure(array: pa.Array) -> Shape:
    if types.is_struct(array.type):
        members = array.flatten()
        widths = sum(member.is_valid().to_numpy(zero_copy_only=False) * 1 for member in members)
        shapes = dict(
            zip((field.name for field in array.type), map(_measure, members), strict=True)
        )
        return Shape(fields=shapes, width=int(np.max(widths, initial=0)))
    if types.is_list(array.type):
        return Shape(items=_measure(array.flatten()))
    if types.is_integer(array.type):
        return infer_shape("", list(compute.min_max(array).as_py().values()))
    return Shape()


def _has_full_widths(shape: Shape) -> bool:
    inner = [*shape.fields.values(), *filter(None, [shape.items])]
    return shape.width == len(shape.fields) and all(map(_has_full_widths, inner))
