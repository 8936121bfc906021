"""Implicit type conversions, which are allowed only if they are reversible.

`schema={"n": int}` turns '007' into 7, because the user has said so. An append to a column of
integers does not, because 7 would convert back to '7'.
"""

from typing import Any

import pyarrow as pa
from pyarrow import compute, types

from peerdisco.dataflow.columns.arrays import values_of
from peerdisco.dataflow.columns.casts import is_text
from peerdisco.dataflow.columns.conversion import Misfit, converted
from peerdisco.dataflow.columns.nesting import inner_arrays, is_extension, is_list
from peerdisco.dataflow.errors import shown

_ZONE = r"[T ]\d.*[-+Zz]"


def convert_reversibly(column: Any, kind: pa.DataType) -> Any:
    """Convert a chunked array, if converting it back gives the same values. Raises Misfit.

    The caller has checked that `kind` contains all fields of the column's structs.
    """
    result = converted(column, kind)
    for original, chunk in zip(column.chunks, result.chunks, strict=True):
        _check(original, chunk)
    return result


def _check(original: Any, result: Any) -> None:
    both = original.type, result.type
    if original.type == result.type or original.null_count == len(original):
        return
    if types.is_dictionary(original.type):
        _check(original.dictionary_decode(), result)
    elif all(map(types.is_struct, both)):
        fields = dict(zip(result.type.names, inner_arrays(result), strict=True))
        for name, values in zip(original.type.names, inner_arrays(original), strict=True):
            _check(values, fields[name])
    elif all(map(is_list, both)) or all(map(types.is_map, both)):
        for pair in zip(inner_arrays(original), inner_arrays(result), strict=True):
            _check(*pair)
    else:
        row = compute.index(_is_unchanged(original, result), False).as_py()
        if row >= 0:
            before, after = (
                shown(values_of(array[row : row + 1])[0]) for array in (original, result)
            )
            raise Misfit(before, str(original.type), ValueError(f"it would become {after}"))


def _is_unchanged(original: Any, result: Any) -> Any:
    """Return a boolean array that is false for each value that the conversion has changed."""
    source = original.type
    target = result.type
    if is_text(source) and types.is_temporal(target) and not types.is_date(target):
        return _names_same_time(original, target)
    has_text = is_text(source) or is_text(target)
    if types.is_temporal(source) != types.is_temporal(target) and not has_text:
        return original.is_null()  # the number 5 does not mean 1970-01-06
    restored = converted(result, source)
    if types.is_nested(source) or is_extension(source):
        pairs = zip(values_of(original), values_of(restored), strict=True)
        return pa.array([before == after for before, after in pairs])
    is_equal = compute.equal(original, restored)
    if types.is_floating(source):
        return compute.or_(is_equal, compute.is_nan(original))
    if is_text(source) and types.is_floating(target):  # Arrow prints 4.0 as '4'
        with_point = compute.binary_join_element_wise(restored.cast(pa.string()), ".0", "")
        return compute.or_(is_equal, compute.equal(original, with_point))
    return is_equal


def _names_same_time(texts: pa.Array, target: Any) -> Any:
    """Return a mask of the strings that can be converted to a time without losing meaning.

    Every ISO 8601 format is accepted. A bare number is not, and neither is a time zone that the
    conversion would drop.
    """
    is_changed = compute.utf8_is_decimal(texts)
    if types.is_timestamp(target) and target.tz is None:
        is_changed = compute.or_(is_changed, compute.match_substring_regex(texts, _ZONE))
    return compute.invert(is_changed)
