"""Takes Arrow lists, structs and maps apart and rebuilds them, for recursive conversions."""

from collections.abc import Iterator, Sequence
from typing import Any

import numpy as np
import pyarrow as pa
from pyarrow import compute

PARQUET_LEVELS_MAX = 98
"""Arrow reads Parquet schemas of 100 levels, which include the root and the innermost values."""
PARQUET_LIMIT = f"The limit is {PARQUET_LEVELS_MAX} levels, and each list or map counts as two"

_LISTS = (
    pa.ListType,
    pa.LargeListType,
    pa.FixedSizeListType,
    pa.ListViewType,
    pa.LargeListViewType,
)


def is_list(kind: pa.DataType) -> bool:
    """Return True if an Arrow type is one of the list types. Maps do not count as lists."""
    return type(kind) in _LISTS


def is_extension(kind: pa.DataType) -> bool:
    """Return True if an Arrow type is an extension type."""
    return isinstance(kind, pa.BaseExtensionType)


def inner_types(kind: pa.DataType) -> list[Any]:
    """Return the types of a list's items, a struct's fields, or a map's keys and values."""
    if pa.types.is_map(kind):
        return [kind.key_type, kind.item_type]
    if pa.types.is_struct(kind):
        return [field.type for field in kind]
    return [kind.value_type] if is_list(kind) else []


def with_inner_types(kind: pa.DataType, inner: Sequence[Any]) -> pa.DataType:
    """Return a copy of a nested Arrow type with its child types replaced by `inner`."""
    if inner == inner_types(kind):
        return kind
    if pa.types.is_map(kind):
        return pa.map_(*inner)
    if pa.types.is_struct(kind):
        return pa.struct(field.with_type(child) for field, child in zip(kind, inner, strict=True))
    if pa.types.is_large_list(kind):
        return pa.large_list(*inner)
    return pa.list_(*inner, getattr(kind, "list_size", -1))


def types_within(kind: pa.DataType) -> Iterator[Any]:
    """Yield an Arrow type and all types that are nested within it."""
    yield kind
    for inner in [kind.storage_type] if is_extension(kind) else inner_types(kind):
        yield from types_within(inner)


def count_parquet_levels(kind: pa.DataType) -> int:
    """Return how many levels of a Parquet schema enclose the innermost values of an Arrow type."""
    if is_extension(kind):
        return count_parquet_levels(kind.storage_type)
    if not (inner := inner_types(kind)):
        return 0
    return (1 if pa.types.is_struct(kind) else 2) + max(map(count_parquet_levels, inner))


def inner_arrays(array: pa.Array) -> list[Any]:
    """Return the child arrays of a nested array, without values hidden by nulls or slicing."""
    if pa.types.is_struct(array.type):
        return list(array.flatten())
    items = _as_list(array).flatten()
    return list(items.flatten()) if pa.types.is_map(array.type) else [items]


def with_inner_arrays(array: pa.Array, inner: Sequence[Any], kind: pa.DataType) -> pa.Array:
    """Rebuild a nested array as type `kind`, with its child arrays replaced by `inner`."""
    if pa.types.is_struct(array.type):
        return build_nested(kind, inner, array.is_null())
    lengths = compute.list_value_length(_as_list(array)).fill_null(0).to_numpy()
    return build_nested(kind, inner, array.is_null(), lengths)


def build_nested(
    kind: pa.DataType, inner: Sequence[Any], is_null: Any, lengths: Any = ()
) -> pa.Array:
    """Build a struct, list or map array from its child arrays, null mask and list lengths."""
    if pa.types.is_struct(kind):
        if not inner:
            return pa.array(
                [None if is_missing else {} for is_missing in is_null.to_pylist()], kind
            )
        return pa.StructArray.from_arrays(inner, fields=list(kind), mask=is_null)
    offsets = pa.array(np.concatenate([[0], np.cumsum(lengths, dtype="i8")]))
    if pa.types.is_map(kind):
        if inner[0].null_count:
            raise ValueError("a map's key cannot be None")
        return pa.MapArray.from_arrays(offsets.cast(pa.int32()), *inner, type=kind, mask=is_null)
    if pa.types.is_fixed_size_list(kind):
        present = ~is_null.to_numpy(zero_copy_only=False)
        if (np.asarray(lengths)[present] != kind.list_size).any():
            raise ValueError(f"each list in a fixed-size list column needs {kind.list_size} items")
        # Even a null has its items.
        hidden = np.repeat(~present, kind.list_size)
        items = inner[0].take(pa.array(np.cumsum(~hidden) - 1, mask=hidden))
        return pa.FixedSizeListArray.from_arrays(items, type=kind, mask=is_null)
    if pa.types.is_large_list(kind):
        return pa.LargeListArray.from_arrays(offsets, *inner, type=kind, mask=is_null)
    return pa.ListArray.from_arrays(offsets.cast(pa.int32()), *inner, type=kind, mask=is_null)


def _as_list(array: pa.Array) -> Any:
    if not pa.types.is_map(kind := array.type):
        return array
    entries = pa.list_(array.values.type)
    return pa.Array.from_buffers(
        entries, len(array), array.buffers()[: kind.num_buffers], -1, array.offset, [array.values]
    )
