"""Finds a common Arrow type for the values of two types.

A common type does not guarantee that every value fits, so `conversion.py` checks each value.
`docs/reference/types.md` documents the rules.
"""

from contextlib import suppress
from functools import reduce
from itertools import chain
from typing import Any

import pyarrow as pa
from pyarrow import types

from peerdisco.dataflow.columns.json_types import JSON, NO_KEYS, ObjectType, object_of
from peerdisco.dataflow.columns.nesting import (
    inner_types,
    is_extension,
    is_list,
    types_within,
    with_inner_types,
)

INTEGER_DIGITS = 20
"""The digits of any integer of 64 bits."""
SQL_DIGITS_MAX = 38

_LOSSY = ({"decimals", "floats"}, {"bytes", "text"})
"""Arrow would join these by rounding the one, or by forgetting that the other is text."""


class NoCommonType(TypeError):
    """Two Arrow types have no common type. `path` names the struct fields that lead to them."""

    def __init__(self, path: tuple[str, ...], *kinds: Any) -> None:
        self.path, self.kinds = path, sorted(map(str, kinds))
        families = set(map(_family, kinds))
        names = sorted(families) if families in _LOSSY else self.kinds
        super().__init__(f"{'.'.join(path) or 'it'} has both {' and '.join(names)}")


def common_type(
    left: Any, right: Any, *, for_sql: bool = False, path: tuple[str, ...] = ()
) -> pa.DataType:
    """Return the narrowest Arrow type that can hold the values of both types.

    With `for_sql`, return a type that SQL computes with instead: mixed numbers become 64 bits or
    decimals, and timestamps in different zones become UTC. Raises NoCommonType if there is none.
    """

    def common(first: Any, second: Any, *names: str) -> Any:
        return common_type(first, second, for_sql=for_sql, path=(*path, *names))

    both = left, right
    if left == right or any(map(types.is_null, both)):
        return right if types.is_null(left) else left
    if JSON in both and all(map(_is_json, both)):
        return JSON
    if all(map(types.is_struct, both)):
        fields = {field.name: field.type for field in left}
        for field in right:
            fields[field.name] = common(fields.get(field.name, pa.null()), field.type, field.name)
        return pa.struct(fields)
    if NO_KEYS in both and any(map(types.is_struct, both)):
        return right if left == NO_KEYS else left
    if all(isinstance(kind, ObjectType) or types.is_struct(kind) for kind in both):
        items = (inner_types(kind) if types.is_struct(kind) else [kind.item_type] for kind in both)
        return object_of(reduce(common, chain.from_iterable(items)))
    if all(map(types.is_map, both)):
        return with_inner_types(left, list(map(common, inner_types(left), inner_types(right))))
    if all(map(is_list, both)):
        item = common(left.value_type, right.value_type)
        sizes = {getattr(kind, "list_size", -1) for kind in both}
        if any(map(types.is_large_list, both)):
            return pa.large_list(item)
        return pa.list_(item, min(sizes) if len(sizes) == 1 and not for_sql else -1)
    if not any(kind.num_fields or is_extension(kind) for kind in both):
        with suppress(pa.ArrowException):
            if (result := _common_value(left, right, for_sql)) is not None:
                return result
    raise NoCommonType(path, left, right)


def _common_value(left: Any, right: Any, for_sql: bool) -> Any:
    both = (left, right)
    families = {_family(left), _family(right)}
    if families in _LOSSY:
        return None
    if families <= {"booleans", "integers", "floats", "decimals"}:
        if for_sql:
            return _sql_number(both, families)
        if "booleans" in families:  # in Python, True is 1
            number = right if types.is_boolean(left) else left
            return _promoted(pa.int8() if types.is_decimal(number) else pa.int64(), number)
    if all(types.is_timestamp(kind) and kind.tz for kind in both):
        zone = "UTC" if for_sql and left.tz != right.tz else left.tz
        return _promoted(pa.timestamp(left.unit, zone), pa.timestamp(right.unit, zone))
    return _promoted(left, right)


def _sql_number(both: tuple[Any, Any], families: set[str]) -> pa.DataType:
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


def _is_json(kind: pa.DataType) -> bool:
    return all(
        _family(inner) in ("booleans", "integers", "floats", "text")
        or inner == JSON
        or types.is_null(inner)
        or types.is_nested(inner)
        or isinstance(inner, ObjectType)
        for inner in types_within(kind)
    )


def _family(kind: pa.DataType) -> str:
    checks = {
        "booleans": [types.is_boolean],
        "integers": [types.is_integer],
        "floats": [types.is_floating],
        "decimals": [types.is_decimal],
        "text": [types.is_string, types.is_large_string],
        "bytes": [types.is_binary, types.is_large_binary, types.is_fixed_size_binary],
    }
    return next(
        (
            name
            for name, family_checks in checks.items()
            if any(check(kind) for check in family_checks)
        ),
        "",
    )
