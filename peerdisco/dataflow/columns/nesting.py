"""Lists, structs and maps, taken apart and put together, so that a rule for types holds within."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from importlib import import_module
from typing import Any

pa: Any = import_module("pyarrow")
compute: Any = import_module("pyarrow.compute")
np: Any = import_module("numpy")

_LISTS = (
    pa.ListType,
    pa.LargeListType,
    pa.FixedSizeListType,
    pa.ListViewType,
    pa.LargeListViewType,
)


def is_list(kind: Any) -> bool:
    """Whether a type is one of the kinds of lists; maps are not."""
    return type(kind) in _LISTS


def is_extension(kind: Any) -> bool:
    """Whether a type gives a meaning to another, which stores its values."""
    return isinstance(kind, pa.BaseExtensionType)


def inner_types(kind: Any) -> list[Any]:
    """The types of a list's items, of a struct's fields, or of a map's keys and items."""
    if pa.types.is_map(kind):
        return [kind.key_type, kind.item_type]
    if pa.types.is_struct(kind):
        return [field.type for field in kind]
    return [kind.value_type] if is_list(kind) else []


def with_inner_types(kind: Any, inner: Sequence[Any]) -> Any:
    """A type with others in the places of its `inner_types`."""
    if inner == inner_types(kind):
        return kind
    if pa.types.is_map(kind):
        return pa.map_(*inner)
    if pa.types.is_struct(kind):
        return pa.struct(field.with_type(one) for field, one in zip(kind, inner, strict=True))
    if pa.types.is_large_list(kind):
        return pa.large_list(*inner)
    return pa.list_(*inner, getattr(kind, "list_size", -1))


def types_within(kind: Any) -> Iterator[Any]:
    """Yield a type, and those within it at any depth."""
    yield kind
    for inner in [kind.storage_type] if is_extension(kind) else inner_types(kind):
        yield from types_within(inner)


def inner_arrays(array: Any) -> list[Any]:
    """The values of each of the `inner_types`, without any that a null or a slice hides."""
    if pa.types.is_struct(array.type):
        return list(array.flatten())
    items = _as_list(array).flatten()
    return list(items.flatten()) if pa.types.is_map(array.type) else [items]


def with_inner_arrays(array: Any, inner: Sequence[Any], kind: Any) -> Any:
    """An array of the type `kind`, with others in the places of its `inner_arrays`."""
    if pa.types.is_struct(array.type):
        return nested(kind, inner, array.is_null())
    lengths = compute.list_value_length(_as_list(array)).fill_null(0).to_numpy()
    return nested(kind, inner, array.is_null(), lengths)


def nested(kind: Any, inner: Sequence[Any], is_null: Any, lengths: Any = ()) -> Any:
    """Make structs of their fields, or lists or maps of their items and `lengths`."""
    if pa.types.is_struct(kind):
        if not inner:
            return pa.array([None if one else {} for one in is_null.to_pylist()], kind)
        return pa.StructArray.from_arrays(inner, fields=list(kind), mask=is_null)
    offsets = pa.array(np.concatenate([[0], np.cumsum(lengths, dtype="i8")]))
    if pa.types.is_map(kind):
        if inner[0].null_count:
            raise ValueError("a map has no key None")
        return pa.MapArray.from_arrays(offsets.cast(pa.int32()), *inner, type=kind, mask=is_null)
    if pa.types.is_fixed_size_list(kind):
        present = ~is_null.to_numpy(zero_copy_only=False)
        if (np.asarray(lengths)[present] != kind.list_size).any():
            raise ValueError(f"each list needs {kind.list_size} items")
        # Even a null has its items.
        hidden = np.repeat(~present, kind.list_size)
        items = inner[0].take(pa.array(np.cumsum(~hidden) - 1, mask=hidden))
        return pa.FixedSizeListArray.from_arrays(items, type=kind, mask=is_null)
    if pa.types.is_large_list(kind):
        return pa.LargeListArray.from_arrays(offsets, *inner, type=kind, mask=is_null)
    return pa.ListArray.from_arrays(offsets.cast(pa.int32()), *inner, type=kind, mask=is_null)


def _as_list(array: Any) -> Any:
    if not pa.types.is_map(kind := array.type):
        return array
    entries = pa.list_(array.values.type)
    return pa.Array.from_buffers(
        entries, len(array), array.buffers()[: kind.num_buffers], -1, array.offset, [array.values]
    )
