"""The type that holds the values of two others: for jobs, for their outputs and for datasets.

A type only says that they may fit. `conversion.py` checks each value. The manual's table is in
`docs/reference/types.md`.
"""

from __future__ import annotations

from contextlib import suppress
from functools import reduce
from importlib import import_module
from itertools import chain
from typing import Any

from peerdisco.dataflow.columns.json_types import JSON, NO_KEYS, ObjectType, object_of
from peerdisco.dataflow.columns.nesting import (
    inner_types,
    is_extension,
    is_list,
    types_within,
    with_inner_types,
)

pa: Any = import_module("pyarrow")
types: Any = pa.types

INTEGER_DIGITS = 20
"""The digits of any integer of 64 bits."""
SQL_DIGITS_MAX = 38

_LOSSY = ({"decimals", "floats"}, {"bytes", "text"})
"""Arrow would join these by rounding the one, or by forgetting that the other is text."""


class NoCommonType(TypeError):
    """No type holds the values of two others. `path` names the fields that lead to them."""

    def __init__(self, path: tuple[str, ...], *kinds: Any) -> None:
        self.path, self.kinds = path, sorted(map(str, kinds))
        families = set(map(_family, kinds))
        names = sorted(families) if families in _LOSSY else self.kinds
        super().__init__(f"{'.'.join(path) or 'it'} has both {' and '.join(names)}")


def common_type(one: Any, other: Any, *, for_sql: bool = False, path: tuple[str, ...] = ()) -> Any:
    """The narrowest type for the values of both. Raises NoCommonType.

    With `for_sql` it is not the narrowest, but one that SQL computes with: numbers of different
    types get 64 bits or at most 38 digits, and times of different zones are in UTC.
    """

    def common(first: Any, second: Any, *names: str) -> Any:
        return common_type(first, second, for_sql=for_sql, path=(*path, *names))

    both = one, other
    if one == other or any(map(types.is_null, both)):
        return other if types.is_null(one) else one
    if JSON in both and all(map(_is_json, both)):
        return JSON
    if all(map(types.is_struct, both)):
        fields = {field.name: field.type for field in one}
        for field in other:
            fields[field.name] = common(fields.get(field.name, pa.null()), field.type, field.name)
        return pa.struct(fields)
    if NO_KEYS in both and any(map(types.is_struct, both)):
        return other if one == NO_KEYS else one
    if all(isinstance(kind, ObjectType) or types.is_struct(kind) for kind in both):
        items = (inner_types(kind) if types.is_struct(kind) else [kind.item_type] for kind in both)
        return object_of(reduce(common, chain.from_iterable(items)))
    if all(map(types.is_map, both)):
        return with_inner_types(one, list(map(common, inner_types(one), inner_types(other))))
    if all(map(is_list, both)):
        item, sizes = common(one.value_type, other.value_type), set(map(_list_size, both))
        if any(map(types.is_large_list, both)):
            return pa.large_list(item)
        return pa.list_(item, sizes.pop() if len(sizes) == 1 and not for_sql else -1)
    if not any(kind.num_fields or is_extension(kind) for kind in both):
        with suppress(pa.ArrowException):
            if (found := _common_value(one, other, for_sql)) is not None:
                return found
    raise NoCommonType(path, one, other)


def _common_value(one: Any, other: Any, for_sql: bool) -> Any:
    both, families = (one, other), {_family(one), _family(other)}
    if families in _LOSSY:
        return None
    if families <= {"booleans", "integers", "floats", "decimals"}:
        if for_sql:
            return _sql_number(both, families)
        if "booleans" in families:  # in Python, True is 1
            number = other if types.is_boolean(one) else one
            return _promoted(pa.int8() if types.is_decimal(number) else pa.int64(), number)
    if all(types.is_timestamp(kind) and kind.tz for kind in both):
        zone = "UTC" if for_sql and one.tz != other.tz else one.tz
        return _promoted(pa.timestamp(one.unit, zone), pa.timestamp(other.unit, zone))
    return _promoted(one, other)


def _sql_number(both: tuple[Any, Any], families: set[str]) -> Any:
    if "decimals" not in families:
        return pa.float64() if "floats" in families else pa.int64()
    scale = max(getattr(kind, "scale", 0) for kind in both)
    whole = max(getattr(k, "precision", INTEGER_DIGITS) - getattr(k, "scale", 0) for k in both)
    if any(getattr(kind, "precision", 0) > SQL_DIGITS_MAX for kind in both):
        return pa.decimal256(min(whole + scale, 2 * SQL_DIGITS_MAX), scale)
    return pa.decimal128(min(whole + scale, SQL_DIGITS_MAX), scale)


def _promoted(*kinds: Any) -> Any:
    schemas = [pa.schema({"value": kind}) for kind in kinds]
    return pa.unify_schemas(schemas, promote_options="permissive")[0].type


def _list_size(kind: Any) -> int:
    return getattr(kind, "list_size", -1)


def _is_json(kind: Any) -> bool:
    return all(
        _family(one) in ("booleans", "integers", "floats", "text")
        or one == JSON
        or types.is_null(one)
        or types.is_nested(one)
        or isinstance(one, ObjectType)
        for one in types_within(kind)
    )


def _family(kind: Any) -> str:
    checks = {
        "booleans": [types.is_boolean],
        "integers": [types.is_integer],
        "floats": [types.is_floating],
        "decimals": [types.is_decimal],
        "text": [types.is_string, types.is_large_string],
        "bytes": [types.is_binary, types.is_large_binary, types.is_fixed_size_binary],
    }
    return next((name for name, some in checks.items() if any(one(kind) for one in some)), "")
