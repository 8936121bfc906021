"""Preserves the exact text of JSON values that pass through Python functions.

A function receives parsed values, in which long decimals are rounded and JSON's null looks like a
missing value. So the original text travels beside each row, out of the function's sight. A returned
value is compared with its original, and the text is restored once the column's type is known.

Next: `json_shapes.py`, which chooses that type.
"""

import json
import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import date, time
from decimal import Decimal
from itertools import chain, repeat
from typing import Any, Self
from uuid import UUID

import msgspec
import numpy as np
import pyarrow as pa

from peerdisco.dataflow.columns.arrays import is_missing
from peerdisco.dataflow.columns.json_types import JSON, JsonText, exact_number, verbatim_values
from peerdisco.dataflow.columns.nesting import types_within
from peerdisco.dataflow.snapshot_records import deep_copy
from peerdisco.dataflow.values.models import without_models
from peerdisco.native import types_of

_LONG_NUMBER = re.compile(r"[\d.]{17,}(?:[eE][-+]?\d+)?|\d[\d.]*[eE][-+]?\d{3,}")
"""Matches every number that a float cannot hold, and some other text."""
_FAST_ENCODER = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":"))


class Original(msgspec.Struct, frozen=True):
    """A value that a function has received from a column that contains JSON.

    Attributes:
        data_type: The type of the column.
        verbatim: The value, with a `JsonText` in place of each parsed JSON value.
        printed: The `repr` of the value that the function has received.
    """

    data_type: pa.DataType
    verbatim: Any
    printed: str

    def __deepcopy__(self, _memo: object) -> Self:
        return self


class ReturnedJson(msgspec.Struct, frozen=True):
    """A value that a function has returned in place of an `Original`.

    Attributes:
        value: The returned value.
        data_type: The type of the original's column.
        exact: What to store if the column keeps that type.
        is_changed: Whether the value differs from what the function has received.
        needs_text: Whether only JSON text can hold the value, such as a long decimal or a null.
    """

    value: Any
    data_type: pa.DataType
    exact: Any
    is_changed: bool
    needs_text: bool

    def __deepcopy__(self, _memo: object) -> Self:
        return self


def list_json_columns(schema: pa.Schema) -> list[str]:
    """Return the names of the columns that contain JSON text, at any depth."""
    return [field.name for field in schema if JSON in types_within(field.type)]


def iter_originals(column: pa.ChunkedArray, values: Sequence[Any]) -> Iterator[Original]:
    """Yield an `Original` for each value of a column.

    `values` contains the same values as Python objects.
    """
    return map(Original, repeat(column.type), verbatim_values(column), map(repr, values))


def is_document(value: object) -> bool:
    """Return True if a value is a non-empty dictionary or list.

    Such a value is distinctive enough to be recognized even if it moves to another column.
    """
    return type(value) in (dict, list) and bool(value)


def compare_with_original(value: Any, original: Original) -> ReturnedJson:
    """Find out whether a function has changed a value, and how to store the value exactly."""
    verbatim = original.verbatim
    is_changed = repr(value) != original.printed
    value = deep_copy(value)  # The function may reuse the object.
    if is_changed:
        (value,) = without_models([value])
    is_text = isinstance(verbatim, JsonText)
    with_digits = _restore_digits(value, verbatim) if is_text else None
    if is_changed:
        exact = with_digits or value
        return ReturnedJson(value, original.data_type, exact, is_changed, bool(with_digits))
    needs_text = bool(with_digits) or (is_text and value is None)
    return ReturnedJson(value, original.data_type, verbatim, is_changed, needs_text)


def _restore_digits(value: Any, original: str) -> JsonText | None:
    """Encode a value as JSON, restoring the digits of numbers that were rounded to floats.

    The digits come from `original`. Returns None if there is nothing to restore.
    """
    if has_long_decimal(original):
        with suppress(TypeError, ValueError):  # The value is no longer JSON.
            restored = encode_json(value, json.loads(original, parse_float=exact_number))
            if restored != encode_json(value):
                return JsonText(restored)
    return None


def has_long_decimal(text: str) -> bool:
    """Return True if JSON text may contain a number that a float cannot hold."""
    return any(map(_is_rounded, _LONG_NUMBER.findall(text)))


def _is_rounded(text: str) -> bool:
    """Return True if the text is a number with digits that parsing it as JSON would lose."""
    with suppress(ValueError, ArithmeticError):
        is_exact = text.isdigit() or repr(float(text)) == text
        return not is_exact and isinstance(exact_number(text), Decimal)
    return False


def resolve_returned(values: Sequence[Any], data_type: pa.DataType) -> Sequence[Any]:
    """Replace each `ReturnedJson` with what to store in a column of the given type."""
    if ReturnedJson not in types_of(values):
        return values
    # Comparing types is slow, and most values share one type object.
    source_types = {id(item.data_type): item.data_type for item in values if _is_returned(item)}
    kept = {key for key, source_type in source_types.items() if source_type == data_type}
    is_string = data_type == pa.string()

    def resolve(item: ReturnedJson) -> Any:
        if id(item.data_type) in kept:
            return item.exact
        has_long_decimals = item.needs_text and is_document(item.value)
        return str(item.exact) if is_string and has_long_decimals else item.value

    return [resolve(item) if _is_returned(item) else item for item in values]


def _is_returned(value: object) -> bool:
    return type(value) is ReturnedJson


def encode_json(value: Any, original: Any = None) -> str:
    """Return a value as JSON, with all digits of its decimals and with dates as strings.

    A float that is the rounded form of the `Decimal` at the same place in `original` receives that
    decimal's digits. Raises TypeError or ValueError if JSON cannot represent the value.
    """
    if isinstance(value, Mapping):
        originals = original if isinstance(original, dict) else {}
        members = (
            f"{encode_json(str(key))}:{encode_json(member, originals.get(key))}"
            for key, member in value.items()
        )
        return "{" + ",".join(members) + "}"
    if isinstance(value, list | tuple | set | np.ndarray):
        items = chain(original if isinstance(original, list) else (), repeat(None))
        return "[" + ",".join(map(encode_json, value, items)) + "]"
    if isinstance(original, Decimal) and isinstance(value, float) and value == float(original):
        return str(original)
    return _encode_scalar(value)


def _encode_scalar(value: Any) -> str:
    if isinstance(value, np.generic):
        value = pa.scalar(value).as_py()
    if isinstance(value, Decimal) and value.is_finite():
        return format(value, "f")
    if isinstance(value, float) and value.is_integer() and "e" in repr(value):
        return format(Decimal(repr(value)), "f")
    if isinstance(value, date | time):
        value = None if is_missing(value) else value.isoformat()
    elif isinstance(value, UUID):
        value = str(value)
    return json.dumps(value, allow_nan=False, ensure_ascii=False)


def encode_document(value: Any) -> Any:
    """Encode a dictionary or list as `JsonText`, so that it is not inferred to be a struct.

    Any other value is returned unchanged. So is a value that JSON cannot represent, which is
    reported when it is converted.
    """
    is_returned = isinstance(value, ReturnedJson)
    (plain,) = without_models([value.value if is_returned else value])
    if not isinstance(plain, dict | list):
        return value
    if is_returned and isinstance(value.exact, JsonText):
        return value.exact
    with suppress(TypeError, ValueError):
        text = _FAST_ENCODER.encode(plain)
        if "e+" not in text:  # A whole number must not have an exponent.
            return JsonText(text)
    try:
        return JsonText(encode_json(plain))
    except TypeError, ValueError:
        return value
