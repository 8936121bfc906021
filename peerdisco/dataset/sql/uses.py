"""Refuses SQL that would give a wrong answer about a column, because DuckDB sees another type."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import cache
from itertools import dropwhile

import pyarrow as pa

from peerdisco.dataflow.columns.json_types import JSON, ObjectType
from peerdisco.dataflow.columns.nesting import inner_types, types_within
from peerdisco.dataset.sql.engine import planning_engine, quoted
from peerdisco.dataset.sql.expressions import JOIN, ORDER, Use
from peerdisco.dataset.sql.types import is_hidden, unnameable
from peerdisco.dataset.tables.schemas import WAS_ENUM
from peerdisco.errors import BadQuery

_MOVING = frozenset(
    {"first", "last", "any_value", "arbitrary", "arg_min", "arg_max", "min_by", "max_by"}
    | {"lag", "lead", "first_value", "last_value", "nth_value"}
    | {"list", "array_agg", "unnest", "unlist", "list_value", "struct_pack", "row", "map_values"}
    | {"struct_extract", "array_extract", "list_extract", "array_slice", "->", "json_extract"}
)
"""These pass values on without looking at them."""
_COUNTING = frozenset(
    {"count", "operator_is_null", "operator_is_not_null", JOIN}
    | {"cardinality", "map_keys", "map_contains"}
)
"""These only ask whether values are there, or are equal."""
_ORDERING = frozenset(
    {ORDER, "min", "max", "least", "greatest", "median", "quantile", "quantile_disc"}
    | {"compare_lessthan", "compare_lessthanorequalto", "compare_between", "compare_not_between"}
    | {"compare_greaterthan", "compare_greaterthanorequalto"}
)
_LENGTHS = ("len", "length", "array_length")


def computable(schema: pa.Schema, uses: Iterable[Use]) -> pa.Schema:
    """The schema in which a step gets its input.

    Durations that it computes with have microseconds, like those of SQL; nanoseconds are an error.
    """
    idle = {ORDER, *_COUNTING} - {JOIN}
    names = {use.column.lower() for use in uses if use.within and use.within[0] not in idle}
    return pa.schema(
        field.with_type(pa.duration("us"))
        if field.type == pa.duration("ns") and field.name.lower() in names
        else field
        for field in schema
    )


def check_uses(uses: Iterable[Use], fields: Iterable[pa.Field]) -> None:
    """Raise BadQuery for a use of one of these columns that SQL would get wrong."""
    by_name = {field.name.lower(): field for field in fields}
    for use in uses:
        if (field := by_name.get(use.column.lower())) is not None:
            for problem in _problems(use, field):
                raise BadQuery(problem)


@cache
def is_function(name: str) -> bool:
    """Whether DuckDB would call a function in place of a missing column, as for `user`."""
    try:
        planning_engine().columns(f"SELECT {quoted(name)}", {})
    except BadQuery:
        return False
    return True


def _problems(use: Use, field: pa.Field) -> Iterator[str]:
    name, kind = field.name, field.type
    for key in use.keys:
        if odd := [one for one in unnameable(kind) if one.lower() == str(key).lower()]:
            yield _unnameable(name, odd)
        name, kind = name if key is None else f"{name}.{key}", _inner(kind, key)
    words = [*dropwhile(_MOVING.__contains__, use.within)]
    if not words or words[0] in _COUNTING or (words[0] in _LENGTHS and pa.types.is_nested(kind)):
        return
    if WAS_ENUM in (field.metadata or {}) and words[0] in _ORDERING:
        yield (
            f"{name!r} was an ENUM and is text now, which has another order: cast it to the ENUM "
            "here, or to varchar"
        )
    rest = [*dropwhile((_MOVING | {"min", "max"}).__contains__, words)]
    is_only_ordered = rest[:1] in ([], [ORDER])
    for one in types_within(kind):
        if one == JSON and not (words[0] in ("->>", "operator_cast") or "json" in words[0]):
            yield (
                f"{name!r} holds JSON that has no one type: take its text as in x->>'$', or a "
                "number as in try_cast(x->>'$' as double); or name its type in schema=, so that "
                "max_bad_records= can set other values aside"
            )
        elif is_hidden(one) and (pa.types.is_decimal256(one) or not is_only_ordered):
            yield (
                f"SQL cannot compute with {name!r}, which holds {one}: name another type in "
                "schema=, or convert it with map"
            )
        elif (odd := unnameable(one)) and not is_only_ordered:
            yield _unnameable(name, odd)


def _inner(kind: pa.DataType, key: str | None) -> pa.DataType:
    """The type of a field, or of any item. Within JSON or a hidden value, that stays."""
    if pa.types.is_struct(kind):
        return next((one.type for one in kind if one.name.lower() == str(key).lower()), kind)
    if isinstance(kind, ObjectType):
        return kind.item_type
    return (inner_types(kind) or [kind])[-1]


def _unnameable(name: str, keys: list[str]) -> str:
    return (
        f"{name!r} has the key {' and '.join(map(repr, keys[:2]))}, but names in SQL are not empty "
        "and ignore the letter case: rename such keys with map"
    )
