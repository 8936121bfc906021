"""How commands and previews show the values in records, as text and as JSON.

Both show the contents of a value without the constructor calls of its `repr`: a UUID, a path or a
numpy number is written with `str`, also inside collections.
"""

import json
from array import array
from collections import UserList, UserString, deque
from collections.abc import Iterator, Mapping
from contextlib import suppress
from datetime import datetime
from numbers import Number
from typing import Any

import msgspec

from peerdisco.dataflow.values.placeholders import Named, Placeholder

_BRACKETS: dict[type, str] = {list: "[]", tuple: "()", set: "{}", frozenset: "{}"}

_LITERAL = (Number, bytes, bytearray, list, set, frozenset, tuple, Named)
"""Types that are not quoted inside other values."""


def as_line(record: Any) -> str:
    """Format a record as one line of tab-separated parts, without their trailing newlines."""
    parts = record if isinstance(record, tuple | list | Iterator) else (record,)
    return "\t".join(as_text(part).rstrip("\r\n") for part in parts)


def as_text(value: Any) -> str:
    """Format a value: a string as it is, collections as Python writes them."""
    try:
        return _format(value, is_part=False)
    except RecursionError:  # the value contains itself
        return str(value)


def as_json(value: Any) -> bytes:
    """Encode a value as JSON. NaN, infinity and types that JSON lacks become strings."""
    # Undecodable bytes became lone surrogates, which `json` can escape but msgspec cannot.
    with suppress(UnicodeEncodeError):
        encoded = msgspec.json.encode(value, enc_hook=_for_json)
        if b"null" not in encoded:  # msgspec writes NaN and infinity as null.
            return encoded
    escaped = json.dumps(msgspec.to_builtins(value, enc_hook=_for_json, str_keys=True))
    plain = json.loads(escaped, parse_constant=str)
    try:
        return msgspec.json.encode(plain)
    except UnicodeEncodeError:
        return json.dumps(plain, separators=(",", ":")).encode()


def _format(value: Any, *, is_part: bool) -> str:
    if isinstance(value, str):
        text = str.__str__(value)
        return repr(text) if is_part else text
    if type(value) in _BRACKETS and value:
        brackets = _BRACKETS[type(value)]
        comma = "," if brackets == "()" and len(value) == 1 else ""
        return f"{brackets[0]}{', '.join(map(_part, value))}{comma}{brackets[1]}"
    if type(value) is dict:
        return f"{{{', '.join(f'{_part(key)}: {_part(item)}' for key, item in value.items())}}}"
    if isinstance(value, Placeholder):
        fields = [f"{name}={_part(item)}" for name, item in value.fields.items()]
        return f"{value.name}({', '.join([*map(_part, value.parts), *fields])})"
    simpler = _simpler(value)
    if simpler is not value:
        return _format(simpler, is_part=is_part)
    text = repr(value) if isinstance(value, BaseException) else str(value)
    is_literal = value is None or isinstance(value, _LITERAL) or _is_missing(value)
    return repr(text) if is_part and not is_literal else text


def _part(value: Any) -> str:
    return _format(value, is_part=True)


def _simpler(value: Any) -> Any:
    """Convert a value to one of Python's own collections or numbers, if it has such a form."""
    if isinstance(value, Mapping):
        return dict(value)
    if isinstance(value, deque | UserList | array):
        return list(value)
    if isinstance(value, UserString):
        return str(value)
    if type(value).__module__.partition(".")[0] not in ("numpy", "pandas"):
        return value
    if hasattr(value, "columns"):  # a DataFrame
        names = list(value.columns)
        rows = value.itertuples(index=False, name=None)
        return {"columns": names, "index": list(value.index), "data": list(rows)}
    if hasattr(value, "index") and hasattr(value, "items"):  # a Series
        return {"index": list(value.index), "data": list(value)}
    if getattr(getattr(value, "dtype", None), "kind", "") in "mM" and hasattr(value, "astype"):
        return value.astype(str).tolist()
    return value.tolist() if hasattr(value, "tolist") else value


def _is_missing(value: Any) -> bool:
    return type(value).__name__ in ("NAType", "NaTType")  # pandas need not be loaded


def _for_json(value: Any) -> Any:
    if isinstance(value, Placeholder):
        return [*value.parts, *value.fields.values()] if value.parts else value.fields
    if _is_missing(value):
        return None  # null, like NaN
    simpler = _simpler(value)
    if simpler is not value:
        return simpler
    return value.isoformat() if isinstance(value, datetime) else _format(value, is_part=False)
