"""Two Arrow extension types for JSON values that have no fixed schema.

The values reach Python unchanged. Programs that do not know these types see the storage types,
which are a JSON string and a map.
"""

import json
from collections.abc import Iterable
from decimal import Decimal
from typing import Any, Self

import pyarrow as pa

from peerdisco.dataflow.columns.nesting import inner_types, types_within, with_inner_types

_ENCODER = json.JSONEncoder(ensure_ascii=False, separators=(",", ":"))


class _Named(pa.ExtensionType):  # type: ignore[misc]  # pyarrow has no types
    """An Arrow extension type that is fully identified by its name and its storage type."""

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
    """An Arrow type for JSON that converts values to `JsonText` instead of parsing them.

    It is only a temporary view of a column, and is never stored.
    """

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
    """The Arrow type for arbitrary JSON values, which are stored as strings."""

    name = "peerdisco.json"

    def __arrow_ext_scalar_class__(self) -> type:
        return _JsonScalar

    def __str__(self) -> str:
        return "json"


class ObjectType(_Named):
    """The Arrow type for dictionaries with arbitrary string keys, which are stored as a map."""

    name = "peerdisco.object"

    def __arrow_ext_scalar_class__(self) -> type:
        return _ObjectScalar

    @property
    def item_type(self) -> Any:
        return self.storage_type.item_type

    def __str__(self) -> str:
        return f"object<{self.item_type}>"


def object_of(item: Any) -> ObjectType:
    """Return the Arrow type for dictionaries with arbitrary keys and values of type `item`."""
    return ObjectType(pa.map_(pa.string(), item))


JSON = JsonType(pa.string())
NO_KEYS = object_of(pa.null())
"""Dictionaries that are all empty, as Parquet can store them."""

pa.register_extension_type(JSON)
pa.register_extension_type(NO_KEYS)


def has_json(kind: pa.DataType) -> bool:
    """Return True if an Arrow type is or contains one of peerdisco's JSON extension types."""
    return any(isinstance(inner, _Named) for inner in types_within(kind))


def verbatim_values(column: Any) -> list[Any]:
    """Convert a chunked array to Python values, with a `JsonText` in place of each JSON value."""
    if column.type == JSON:
        texts = column.cast(pa.string()).to_pylist()
        return [None if text is None else JsonText(text) for text in texts]
    verbatim_type = _as_verbatim(column.type)
    return [value for chunk in column.chunks for value in chunk.view(verbatim_type).to_pylist()]


def _as_verbatim(data_type: pa.DataType) -> pa.DataType:
    if data_type == JSON:
        return _VerbatimType(pa.string())
    if isinstance(data_type, ObjectType):
        return object_of(_as_verbatim(data_type.item_type))
    return with_inner_types(data_type, list(map(_as_verbatim, inner_types(data_type))))


def exact_number(text: str) -> float | Decimal:
    """Parse a JSON number as a float, or as a Decimal if a float would lose digits."""
    number = float(text)
    return number if Decimal(repr(number)) == Decimal(text) else Decimal(text)


def json_texts(values: Iterable[Any]) -> pa.Array:
    """Encode each value as JSON, and return an Arrow string array. None becomes null.

    Raises TypeError or ValueError if a value cannot be encoded.
    """
    texts = (
        text if text is None or type(text) is JsonText else _ENCODER.encode(text) for text in values
    )
    # UTF-8 has no lone surrogates, and Python's escape for them is also that of JSON.
    return pa.array(
        [text and text.encode(errors="backslashreplace") for text in texts], pa.string()
    )
