"""Concatenates the chunks of a table with the types that Arrow would infer from all values.

When integers are mixed with decimals, their actual digits determine the precision, not their type.
"""

from collections.abc import Sequence
from typing import Any

import pyarrow as pa
from pyarrow import compute

from peerdisco.dataflow.columns.conversion import converted
from peerdisco.dataflow.columns.nesting import inner_arrays, inner_types, with_inner_types
from peerdisco.dataflow.columns.tables import joined
from peerdisco.dataflow.columns.widening import INTEGER_DIGITS


def concatenate_and_widen(tables: Sequence[Any]) -> Any:
    """Concatenate tables, widening column types as needed. Raises BadRecord."""
    kinds: dict[str, dict[Any, None]] = {}
    for table in tables:
        for field in table.schema:
            kinds.setdefault(field.name, {})[field.type] = None
    mixed = {
        name: list(column_types) for name, column_types in kinds.items() if len(column_types) > 1
    }
    return joined((_with_decimals(table, mixed) for table in tables), are_read=False)


def _with_decimals(table: pa.Table, mixed: dict[str, list[Any]]) -> Any:
    for place, field in enumerate(table.schema):
        if field.name in mixed:
            kind = _by_digits(table[place].combine_chunks(), mixed[field.name])
            if kind != field.type:
                table = table.set_column(place, field.name, converted(table[place], kind))
    return table


def _by_digits(array: pa.Array, others: list[Any]) -> Any:
    """Return an array's type, adjusted so that it can be combined with the types in `others`.

    Where another type is a decimal, an integer type becomes a decimal with just enough digits.
    """
    kind = array.type
    if pa.types.is_integer(kind) and any(map(pa.types.is_decimal, others)):
        ends = [
            abs(children)
            for children in compute.min_max(array).as_py().values()
            if children is not None
        ]
        return pa.decimal128(len(str(max(ends))) if ends else INTEGER_DIGITS)
    if not inner_types(kind):
        return kind
    alike = [_named_types(children) for children in others if children.id == kind.id]
    inner = [
        _by_digits(values, [children[name] for children in alike if name in children])
        for name, values in zip(_named_types(kind), inner_arrays(array), strict=True)
    ]
    return with_inner_types(kind, inner)


def _named_types(kind: pa.DataType) -> dict[Any, Any]:
    if pa.types.is_struct(kind):
        return {field.name: field.type for field in kind}
    return dict(enumerate(inner_types(kind)))
