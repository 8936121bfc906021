"""Rejects SQL that would give wrong results on a column that DuckDB sees as another type."""

from collections.abc import Iterable, Iterator
from functools import cache
from itertools import dropwhile

import pyarrow as pa

from peerdisco.dataflow.columns.json_types import JSON, ObjectType
from peerdisco.dataflow.columns.nesting import inner_types, types_within
from peerdisco.dataset.sql.engine import planning_engine, quoted
from peerdisco.dataset.sql.expressions import JOIN, ORDER, Use
from peerdisco.dataset.sql.types import is_hidden, unnameable_fields
from peerdisco.dataset.tables.schemas import WAS_ENUM
from peerdisco.errors import BadQuery

MOVING = frozenset(
    {"first", "last", "any_value", "arbitrary", "arg_min", "arg_max", "min_by", "max_by"}
    | {"lag", "lead", "first_value", "last_value", "nth_value"}
    | {"list", "array_agg", "unnest", "unlist", "list_value", "struct_pack", "row", "map_values"}
    | {"struct_extract", "array_extract", "list_extract", "array_slice", "->", "json_extract"}
)
"""SQL functions that pass values through without inspecting them."""
_COUNTING = frozenset(
    {"count", "operator_is_null", "operator_is_not_null", JOIN}
    | {"cardinality", "map_keys", "map_contains"}
)
"""SQL operations that only test values for presence or equality."""
ORDERING = frozenset(
    {ORDER, "min", "max", "least", "greatest", "median", "quantile", "quantile_disc"}
    | {"list_sort", "list_reverse_sort", "list_min", "list_max"}
    | {"compare_lessthan", "compare_lessthanorequalto", "compare_between", "compare_not_between"}
    | {"compare_greaterthan", "compare_greaterthanorequalto"}
)
"""SQL operations whose result depends on the order of values."""


def computable_schema(schema: pa.Schema, uses: Iterable[Use]) -> pa.Schema:
    """Change nanosecond duration columns to microseconds if SQL expressions compute with them.

    SQL intervals have microsecond precision, so a value with nanoseconds causes an error.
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
    """Raise BadQuery if an expression uses a column in a way that DuckDB would get wrong."""
    by_name = {field.name.lower(): field for field in fields}
    for use in uses:
        field = by_name.get(use.column.lower())
        if field is not None:
            for problem in _problems(use, field):
                raise BadQuery(problem)


@cache
def is_function(name: str) -> bool:
    """Return True if DuckDB treats a missing column of this name as a function, like `user`."""
    try:
        planning_engine().columns(f"SELECT {quoted(name)}", {})
    except BadQuery:
        return False
    return True


def _problems(use: Use, field: pa.Field) -> Iterator[str]:
    name = field.name
    data_type = field.type
    for key in use.keys:
        odd = [
            member for member in unnameable_fields(data_type) if member.lower() == str(key).lower()
        ]
        if odd:
            yield _unnameable_message(name, odd)
        name = name if key is None else f"{name}.{key}"
        data_type = _inner_type(data_type, key)
    words = [*dropwhile(MOVING.__contains__, use.within)]
    if (
        not words
        or words[0] in _COUNTING
        or (words[0] in ("len", "length", "array_length") and pa.types.is_nested(data_type))
    ):
        return
    if WAS_ENUM in (field.metadata or {}) and words[0] in ORDERING:
        yield (
            f"{name!r} was an ENUM and is now a string, which sorts differently: cast it to the "
            "ENUM here, or to varchar"
        )
    rest = [*dropwhile((MOVING | {"min", "max"}).__contains__, words)]
    is_only_ordered = rest[:1] in ([], [ORDER])
    for inner in types_within(data_type):
        if inner == JSON and not (words[0] in ("->>", "operator_cast") or "json" in words[0]):
            column = name if name.isidentifier() else "COLUMN"
            yield (
                f"{name!r} holds JSON values of mixed types, such as both strings and numbers. "
                f"Use ({column}->>'$') for its text, or try_cast({column}->>'$' as double) for a "
                "number"
            )
        elif is_hidden(inner) and (pa.types.is_decimal256(inner) or not is_only_ordered):
            yield (
                f"SQL cannot compute with {name!r}, which holds {inner}: name another type in "
                "schema=, or convert it with map"
            )
        elif (odd := unnameable_fields(inner)) and not is_only_ordered:
            yield _unnameable_message(name, odd)


def _inner_type(data_type: pa.DataType, key: str | None) -> pa.DataType:
    """Return the type of a struct field or container item, or `data_type` if it has no parts."""
    if pa.types.is_struct(data_type):
        return next(
            (field.type for field in data_type if field.name.lower() == str(key).lower()), data_type
        )
    if isinstance(data_type, ObjectType):
        return data_type.item_type
    return (inner_types(data_type) or [data_type])[-1]


def _unnameable_message(name: str, keys: list[str]) -> str:
    return (
        f"{name!r} has the key {' and '.join(map(repr, keys[:2]))}, but SQL names cannot be empty "
        "and are case-insensitive: rename such keys with map"
    )
