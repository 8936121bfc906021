"""Joins the chunks of a table as if Arrow had seen all their values at once.

In one array, integers among decimals count with the digits that they have, and not with those of
their type. Next: `parquet.py`.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from peerdisco.dataflow.columns.conversion import converted
from peerdisco.dataflow.columns.nesting import inner_arrays, inner_types, with_inner_types
from peerdisco.dataflow.columns.tables import compute, joined, pa
from peerdisco.dataflow.columns.widening import INTEGER_DIGITS


def widened(tables: Sequence[Any]) -> Any:
    """Concatenate tables, widening column types as needed. Raises BadRecord."""
    kinds: dict[str, dict[Any, None]] = {}
    for table in tables:
        for field in table.schema:
            kinds.setdefault(field.name, {})[field.type] = None
    mixed = {name: list(some) for name, some in kinds.items() if len(some) > 1}
    return joined((_with_decimals(one, mixed) for one in tables), are_read=False)


def _with_decimals(table: Any, mixed: dict[str, list[Any]]) -> Any:
    for place, field in enumerate(table.schema):
        if field.name in mixed:
            kind = _by_digits(table[place].combine_chunks(), mixed[field.name])
            if kind != field.type:
                table = table.set_column(place, field.name, converted(table[place], kind))
    return table


def _by_digits(array: Any, others: list[Any]) -> Any:
    """The type of an array, with decimals in the places of integers that meet any."""
    kind = array.type
    if pa.types.is_integer(kind) and any(map(pa.types.is_decimal, others)):
        ends = [abs(one) for one in compute.min_max(array).as_py().values() if one is not None]
        return pa.decimal128(len(str(max(ends))) if ends else INTEGER_DIGITS)
    if not inner_types(kind):
        return kind
    alike = [_named_types(one) for one in others if one.id == kind.id]
    inner = [
        _by_digits(values, [one[name] for one in alike if name in one])
        for name, values in zip(_named_types(kind), inner_arrays(array), strict=True)
    ]
    return with_inner_types(kind, inner)


def _named_types(kind: Any) -> dict[Any, Any]:
    if pa.types.is_struct(kind):
        return {field.name: field.type for field in kind}
    return dict(enumerate(inner_types(kind)))
