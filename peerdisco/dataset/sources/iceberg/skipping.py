"""Finds the files of an Iceberg table in which no row can match a query's filter.

The filter stays in the query, so SQL alone decides about the rows of the other files.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from struct import error as struct_error
from typing import Any

import pyarrow as pa
from pyiceberg import expressions, types
from pyiceberg.conversions import from_bytes
from pyiceberg.expressions.visitors import (
    _InclusiveMetricsEvaluator,
    expression_evaluator,
    inclusive_projection,
)
from pyiceberg.io.pyarrow import schema_to_pyarrow
from pyiceberg.schema import Schema

from peerdisco.dataflow.columns.statistics import Bound
from peerdisco.dataset.sources.iceberg.reader import parse_schema
from peerdisco.dataset.sources.iceberg.snapshots import Snapshot
from peerdisco.dataset.tables.schemas import common_column_type

_PREDICATES = {
    "=": expressions.EqualTo,
    "<": expressions.LessThan,
    "<=": expressions.LessThanOrEqual,
    ">": expressions.GreaterThan,
    ">=": expressions.GreaterThanOrEqual,
}
_ORDERED_AS_IN_SQL = (
    types.IntegerType,
    types.LongType,
    types.DecimalType,
    types.StringType,
    types.DateType,
    types.TimestampType,
    types.TimestamptzType,
)
"""Floats are absent because SQL sorts NaN last, and UUIDs because they become strings."""
_CANNOT_COMPARE = (ArithmeticError, AttributeError, TypeError, ValueError, struct_error)
"""What pyiceberg raises for a constant, a transform or an older statistic that it cannot use."""


def list_comparable_fields(snapshot: Snapshot) -> list[Any]:
    """Return the selected columns whose statistics and partition values may be used."""
    fields = parse_schema(snapshot.selection.schema).fields
    return [field for field in fields if isinstance(field.field_type, _ORDERED_AS_IN_SQL)]


def list_partitions(snapshot: Snapshot) -> Iterator[tuple[str, Mapping[str, Any]]]:
    """Yield each file that has identity partitions, with their values as Arrow scalars."""
    columns = [
        (field, common_column_type(field.name, [schema_to_pyarrow(field.field_type)]))
        for field in list_comparable_fields(snapshot)
    ]
    for path, file in snapshot.files.items():
        constants = snapshot.find_constants(file)
        values = {
            field.name: pa.scalar(constants[field.field_id], data_type)
            for field, data_type in columns
            if field.field_id in constants
        }
        if values:
            yield path, values


def find_excluded_files(snapshot: Snapshot, bounds: Sequence[Bound]) -> set[str]:
    """Return the files whose statistics or partitions contradict one of the comparisons."""
    fields = {field.name: field for field in list_comparable_fields(snapshot)}
    excluded = set()
    for name, operator, value in bounds:
        with suppress(*_CANNOT_COMPARE):
            may_match = _build_test(snapshot, fields[name], _PREDICATES[operator](name, value))
            excluded |= {path for path, file in snapshot.files.items() if not may_match(file)}
    return excluded


def _build_test(snapshot: Snapshot, field: Any, predicate: Any) -> Callable[[Any], bool]:
    schema = Schema(field)
    by_statistics = _InclusiveMetricsEvaluator(schema, predicate).eval
    by_partition = {
        number: expression_evaluator(
            Schema(*spec.partition_type(schema).fields),
            inclusive_projection(schema, spec)(predicate),
            case_sensitive=True,
        )
        for number, spec in snapshot.specs.items()
    }

    def may_match(file: Any) -> bool:
        is_within_bounds = by_statistics(file) or _has_inverted_bounds(file, field)
        return is_within_bounds and by_partition[file.spec_id](file.partition)

    return may_match


def _has_inverted_bounds(file: Any, field: Any) -> bool:
    """Return True if a manifest's minimum exceeds its maximum. Writers copy both from a footer."""
    stored = [(side or {}).get(field.field_id) for side in (file.lower_bounds, file.upper_bounds)]
    bounds: list[Any] = [from_bytes(field.field_type, data) for data in stored if data is not None]
    return len(bounds) == 2 and bounds[0] > bounds[1]
