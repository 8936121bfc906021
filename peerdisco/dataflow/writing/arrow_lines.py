"""Formats whole columns as lines of CSV or JSON with Arrow.

`texts.py` defines both formats. This module lists the types and values for which Arrow writes the
same bytes. The text of any other value is null, which makes its whole line null, and `texts.py`
then formats that row.
"""

import json
from collections.abc import Sequence
from typing import Any

import numpy as np
import pyarrow as pa
from pyarrow import compute, types

from peerdisco.dataflow.columns.casts import DAY_S, PER_SECOND
from peerdisco.dataflow.writing.exact_csv import NO_TEXT

_PLAIN_FLOATS = (1e-4, 1e10)
"""In this range, neither Arrow nor Python writes an exponent."""
_PLAIN_DAYS = (-354_285, 2_932_896)
"""The years 1000 to 9999, in days since 1970."""
_ZONES = {None: "", "UTC": "+00:00", "Etc/UTC": "+00:00"}
_SPACE = r"[\pZ\pC]"
"""Includes every character that Python takes for white space."""
_MAY_BE_FORMULA = f"^{_SPACE}*[=+@-]"
_ODD_ALONE = f"^$|[;\t|]|^{_SPACE}|{_SPACE}$"
"""Matches the strings that need special care in a table with only one column."""
_JSON_ESCAPES = {"\\": r"\\", '"': r"\"", "\n": r"\n", "\r": r"\r", "\t": r"\t"}
_CONTROLS = bytes(range(32))


class _Unlisted(Exception):
    """Only Python formats a column of this type."""


def format_lines(table: Any, form: str, *, quotes_lookalikes: bool) -> pa.Array:
    """Return the line of each row, including its line end, or null if Python must format the row.

    With `quotes_lookalikes`, CSV has quotes around the strings that could be read as other values.
    """
    names = table.column_names
    try:
        columns = [_as_array(column) for column in table.columns]
        if form != "csv":
            return _join(_format_objects(names, columns), "\n")
        fields = [_format_csv(column, quotes_lookalikes, len(names) == 1) for column in columns]
    except _Unlisted, pa.ArrowException:  # This includes a line of more than 2 GiB.
        return pa.nulls(len(table), pa.string())
    lines = _join(compute.binary_join_element_wise(*fields, ","), "\n")
    return _without(lines, compute.match_substring_regex(lines, f"^(,|{_SPACE})*$"))


def fill_lines(lines: pa.Array, others: Sequence[bytes]) -> bytes:
    """Return all lines as one piece, with `others` in the places of the nulls."""
    lines = lines.view(pa.binary())
    if others:
        lines = compute.replace_with_mask(lines, lines.is_null(), pa.array(others, pa.binary()))
    return _get_contents(lines)


def _as_array(column: Any) -> pa.Array:
    array = column.combine_chunks() if isinstance(column, pa.ChunkedArray) else column
    if types.is_dictionary(array.type):
        array = array.dictionary_decode()
    if types.is_large_string(array.type):
        array = array.cast(pa.string())
    if types.is_string(array.type):
        array.validate(full=True)  # Python refuses invalid UTF-8.
    return array


def _format_csv(column: pa.Array, quotes_lookalikes: bool, is_alone: bool) -> pa.Array:
    if not types.is_string(column.type):
        return _with_nulls(_spell(column), column, "")
    fields = column
    patterns = ['[,"\r\n]'] if _contains(column, b',"\r\n') else []
    patterns += [f"^(?:{NO_TEXT})$"] if quotes_lookalikes else []
    if patterns:
        needs_quotes = compute.match_substring_regex(column, "|".join(patterns))
        if needs_quotes.true_count:
            quoted = _join('"', compute.replace_substring(column, '"', '""'), '"')
            fields = compute.if_else(needs_quotes, quoted, column)
    odd = f"{_MAY_BE_FORMULA}|{_ODD_ALONE}" if is_alone else _MAY_BE_FORMULA
    return _with_nulls(_without(fields, compute.match_substring_regex(column, odd)), column, "")


def _format_objects(names: Sequence[str], columns: Sequence[pa.Array]) -> pa.Array:
    if not 0 < len(set(names)) == len(names):
        raise _Unlisted
    parts: list[Any] = []
    for name, column in zip(names, columns, strict=True):
        key = json.dumps(name, ensure_ascii=False)
        parts += [f"{', ' if parts else '{'}{key}: ", _format_json(column)]
    return _join(*parts, "}")


def _format_json(column: pa.Array) -> pa.Array:
    kind = column.type
    if types.is_string(kind):
        texts = _join('"', _escape(column), '"')
    elif types.is_struct(kind):
        members = list(map(_as_array, column.flatten()))
        texts = _format_objects([member.name for member in kind], members)
    elif types.is_list(kind) or types.is_large_list(kind) or types.is_fixed_size_list(kind):
        lengths = compute.list_value_length(column).fill_null(0).to_numpy()
        offsets = np.concatenate([[0], np.cumsum(lengths)])
        lists = pa.LargeListArray.from_arrays(offsets, _format_json(_as_array(column.flatten())))
        texts = _join("[", compute.binary_join(lists, ", "), "]")
    elif types.is_boolean(kind) or types.is_integer(kind):
        texts = column.cast(pa.string())
    elif types.is_floating(kind):
        texts = _without(_spell(column), compute.invert(compute.is_finite(column)))
    else:
        texts = _join('"', _spell(column), '"')
    return _with_nulls(texts, column, "null")


def _escape(strings: pa.Array) -> pa.Array:
    contents = _get_contents(strings)
    for character, escape in _JSON_ESCAPES.items():
        if character.encode() in contents:
            strings = compute.replace_substring(strings, character, escape)
    if not _contains(strings, _CONTROLS):
        return strings
    return _without(strings, compute.match_substring_regex(strings, r"[\x00-\x1f]"))


def _spell(column: pa.Array) -> pa.Array:
    """Return Python's `str` of each number, Boolean, date or timestamp."""
    kind = column.type
    if types.is_integer(kind) or types.is_null(kind):
        return column.cast(pa.string())
    if types.is_boolean(kind):
        return compute.if_else(column, "True", "False")
    if types.is_float64(kind) or types.is_float32(kind):
        return _spell_floats(column.cast(pa.float64()))
    if types.is_decimal128(kind):
        texts = column.cast(pa.string())
        return _without(texts, compute.match_substring(texts, "E"))
    if types.is_date32(kind):
        return _without_far_times(column, 1).cast(pa.string())
    if types.is_timestamp(kind) and kind.tz in _ZONES:
        per_day = DAY_S * PER_SECOND[kind.unit]
        times = _without_far_times(column.view(pa.timestamp(kind.unit)), per_day)
        texts = times.cast(pa.timestamp("us")).cast(pa.string())  # This raises for nanoseconds.
        return _join(compute.replace_substring(texts, ".000000", ""), _ZONES[kind.tz])
    raise _Unlisted


def _spell_floats(floats: pa.Array) -> pa.Array:
    values = floats.fill_null(0).to_numpy()
    sizes = np.abs(values)
    is_plain = (sizes == 0) | ((sizes >= _PLAIN_FLOATS[0]) & (sizes < _PLAIN_FLOATS[1]))
    with np.errstate(invalid="ignore"):
        is_whole = pa.array(np.floor(values) == values)
    texts = _join(floats.cast(pa.string()), compute.if_else(is_whole, ".0", ""))
    if is_plain.all():
        return texts
    others = pa.array(map(str, values[~is_plain].tolist()), pa.string())
    return compute.replace_with_mask(texts, pa.array(~is_plain), others)


def _without_far_times(times: pa.Array, units_per_day: int) -> pa.Array:
    days = times.view(f"int{times.type.bit_width}").fill_null(0).to_numpy() // units_per_day
    return _without(times, pa.array((days < _PLAIN_DAYS[0]) | (days > _PLAIN_DAYS[1])))


def _without(values: pa.Array, is_odd: pa.Array) -> pa.Array:
    return compute.if_else(is_odd, None, values) if is_odd.true_count else values


def _with_nulls(texts: pa.Array, column: pa.Array, null_text: str) -> pa.Array:
    return compute.if_else(column.is_null(), null_text, texts) if column.null_count else texts


def _join(*parts: Any) -> pa.Array:
    return compute.binary_join_element_wise(*parts, "")


def _contains(strings: pa.Array, characters: bytes) -> bool:
    contents = _get_contents(strings)
    return any(character in contents for character in characters)


def _get_contents(strings: pa.Array) -> bytes:
    """Return the bytes of all strings. The place of a null may hold arbitrary bytes."""
    if not len(strings):
        return b""
    _, offsets, data = strings.buffers()
    start, stop = np.frombuffer(offsets, np.int32)[[strings.offset, strings.offset + len(strings)]]
    return bytes(memoryview(data or b"")[start:stop])
