"""Two types of Arrow for JSON that fits no table. Their values reach Python as they were written.

Programs that do not know these types see what stores them: a text of JSON, and a map.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from decimal import Decimal
from importlib import import_module
from typing import Any, Self

from peerdisco.dataflow.columns.nesting import inner_types, types_within, with_inner_types

pa: Any = import_module("pyarrow")

_ENCODER = json.JSONEncoder(ensure_ascii=False, separators=(",", ":"))


class _Named(pa.ExtensionType):  # type: ignore[misc]  # pyarrow has no types
    """A type of which its name and its storage say everything."""

    name: str

    def __init__(self, storage: Any) -> None:
        super().__init__(storage, self.name)

    def __arrow_ext_serialize__(self) -> bytes:
        return b""

    @classmethod
    def __arrow_ext_deserialize__(cls, storage: Any, _data: bytes) -> _Named:
        return cls(storage)

    def __hash__(self) -> int:
        return hash((self.name, self.storage_type))


class JsonText(str):
    """A value that is already encoded as JSON, and is stored as it is in a JSON column."""

    __slots__ = ()

    def __deepcopy__(self, _memo: object) -> Self:
        return self


class _VerbatimScalar(pa.ExtensionScalar):  # type: ignore[misc]  # pyarrow has no types
    def as_py(self, **_: object) -> JsonText | None:
        return None if self.value is None else JsonText(self.value.as_py())


class _VerbatimType(_Named):
    """A view of JSON whose values reach Python as `JsonText`. It is never stored."""

    name = "peerdisco.verbatim"

    def __arrow_ext_scalar_class__(self) -> type:
        return _VerbatimScalar


class _JsonScalar(pa.ExtensionScalar):  # type: ignore[misc]  # pyarrow has no types
    def as_py(self, **_: object) -> Any:
        return None if self.value is None else json.loads(self.value.as_py())


class _ObjectScalar(pa.ExtensionScalar):  # type: ignore[misc]  # pyarrow has no types
    def as_py(self, **_: object) -> Any:
        return None if self.value is None else dict(self.value.as_py())


class JsonType(_Named):
    """Any value of JSON, stored as its text."""

    name = "peerdisco.json"

    def __arrow_ext_scalar_class__(self) -> type:
        return _JsonScalar

    def __str__(self) -> str:
        return "json"


class ObjectType(_Named):
    """Dictionaries whose keys are data, stored as a map."""

    name = "peerdisco.object"

    def __arrow_ext_scalar_class__(self) -> type:
        return _ObjectScalar

    @property
    def item_type(self) -> Any:
        return self.storage_type.item_type

    def __str__(self) -> str:
        return f"object<{self.item_type}>"


def object_of(item: Any) -> ObjectType:
    """The type of dictionaries with any keys and with values of this type."""
    return ObjectType(pa.map_(pa.string(), item))


JSON = JsonType(pa.string())
NO_KEYS = object_of(pa.null())
"""Dictionaries that are all empty, as Parquet can store them."""

pa.register_extension_type(JSON)
pa.register_extension_type(NO_KEYS)


def has_json(kind: Any) -> bool:
    """Whether a type is, or holds, one of these two."""
    return any(isinstance(one, _Named) for one in types_within(kind))


def verbatim_values(column: Any) -> list[Any]:
    """Convert a chunked array to Python values, with a `JsonText` in place of each JSON value."""
    if column.type == JSON:
        texts = column.cast(pa.string()).to_pylist()
        return [None if text is None else JsonText(text) for text in texts]
    verbatim_type = _as_verbatim(column.type)
    return [value for chunk in column.chunks for value in chunk.view(verbatim_type).to_pylist()]


def _as_verbatim(data_type: Any) -> Any:
    if data_type == JSON:
        return _VerbatimType(pa.string())
    if isinstance(data_type, ObjectType):
        return object_of(_as_verbatim(data_type.item_type))
    return with_inner_types(data_type, list(map(_as_verbatim, inner_types(data_type))))


def exact_number(text: str) -> float | Decimal:
    """A number of JSON as a float; as a Decimal if that would lose digits."""
    number = float(text)
    return number if Decimal(repr(number)) == Decimal(text) else Decimal(text)


def json_texts(values: Iterable[Any]) -> Any:
    """An array with the JSON of each value; null for None. Raises TypeError and ValueError."""
    texts = (
        one if one is None or type(one) is JsonText else _ENCODER.encode(one) for one in values
    )
    # UTF-8 has no lone surrogates, and Python's escape for them is also that of JSON.
    return pa.array([one and one.encode(errors="backslashreplace") for one in texts], pa.string())
