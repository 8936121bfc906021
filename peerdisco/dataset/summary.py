"""The queries behind `Dataset.describe` and `Dataset.summary`, which read the data once."""

import math
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from operator import itemgetter
from typing import Any

import pyarrow as pa

from peerdisco.client.jobs.first_rows import build_preview, format_table
from peerdisco.dataset.plan.sql_steps import EVERY, FIRST, SqlStep
from peerdisco.dataset.sql.engine import Engine, literal, quoted
from peerdisco.dataset.sql.expressions import Expression
from peerdisco.dataset.sql.types import to_duckdb_type
from peerdisco.dataset.tables.schemas import HIDDEN, RequiredColumns, visible_names

QUARTILES = {"25%": 0.25, "50%": 0.5, "75%": 0.75}
SIGNIFICANT_DIGITS = 6
"""The precision with which means and quartiles are displayed."""

_COLUMN = "place", "name", "type"
_EXTREME = "({}({{'key': key, 'text': text}}) filter (key is not null)).text"
_COUNTS = {
    "count": "coalesce(sum(rows) filter (key is not null), 0)",
    "nulls": "sum(rows) filter (key is null)",
    "distinct": "count(key)",
}
_RANGE = {"min": _EXTREME.format("min"), "max": _EXTREME.format("max")}


class Summary(list[dict[str, Any]]):
    """The result of `Dataset.describe`: one dictionary per column, printed as a table."""

    def __repr__(self) -> str:
        return "\n".join(format_table(self._rounded()))

    def _repr_html_(self) -> str:
        return build_preview(iter(self._rounded()), len(self)).html("Summary of the columns")

    def without_ranges(self, names: Collection[str]) -> Summary:
        """Return a copy without the range of the columns with these lowercase names."""
        unknown = dict.fromkeys(_RANGE)
        return Summary(row | unknown if row["column"].lower() in names else row for row in self)

    def _rounded(self) -> list[dict[str, Any]]:
        return [{name: _round(value) for name, value in row.items()} for row in self]


def _round(value: object) -> object:
    if not isinstance(value, float):
        return value
    is_long = math.isfinite(value) and abs(value) >= 10**SIGNIFICANT_DIGITS
    return round(value) if is_long else float(f"{value:.{SIGNIFICANT_DIGITS}g}")


@dataclass(frozen=True)
class Cells(SqlStep):
    """A plan step that unpivots a table into one row per cell.

    Each output row has the column's position, name and type, a sort `key` for the value, and the
    value as `text`. Each task also adds a row of nulls with `weight` 0, so that the columns of an
    empty table still appear in the summary.
    """

    def __str__(self) -> str:
        return "make a row of each value"

    def reads(self, _side: int) -> Iterable[str]:
        return EVERY

    def needs(self, _side: int, _wanted: RequiredColumns) -> RequiredColumns:
        return None

    def origin(self, _name: str) -> Expression:
        return Expression("", "", ())

    def keeps(self, _name: str) -> bool:
        return False

    def statement(self, _engine: Engine, *schemas: pa.Schema) -> str:
        fields = list(map(schemas[0].field, visible_names(schemas[0])))
        lists = self._list_terms(fields).items()
        terms = (f"unnest([{', '.join(items)}]) AS {name}" for name, items in lists)
        weight = quoted(f"{HIDDEN}weight")
        rows = f"SELECT *, 1 AS {weight} FROM {FIRST} UNION ALL BY NAME SELECT 0 AS {weight}"
        return f"SELECT {', '.join(terms)}, {weight} AS weight FROM ({rows}) AS cell"

    def _list_terms(self, fields: Sequence[pa.Field]) -> dict[str, Iterable[str]]:
        """Return the SQL of each output column, with one term for each input column."""
        values = [f"cell.{quoted(field.name)}" for field in fields]
        has_text = [
            not (field.type.num_fields or to_duckdb_type(field.type) != field.type)
            for field in fields
        ]
        # The empty string prevents DuckDB from encoding a short sort key as an integer.
        key = "if({0} IS NULL, NULL, create_sort_key(sortable({0}), {1}, '', {1}))"
        return {
            "place": map(str, range(len(fields))),
            "name": (literal(field.name) for field in fields),
            "type": (literal(str(field.type)) for field in fields),
            "key": (key.format(value, "'ASC NULLS LAST'") for value in values),
            "text": (
                f"{value}::VARCHAR" if is_printable else "NULL::VARCHAR"
                for value, is_printable in zip(values, has_text, strict=True)
            ),
        }


@dataclass(frozen=True)
class NumericCells(Cells):
    """Like `Cells`, but with an extra column `number` that holds each numeric value.

    That column is null for NaN and for values that are not numbers.
    """

    def _list_terms(self, fields: Sequence[pa.Field]) -> dict[str, Iterable[str]]:
        numbers = (
            f"nullif(cell.{quoted(field.name)}::DOUBLE, 'NaN'::DOUBLE)"
            if _is_numeric(field.type)
            else "NULL::DOUBLE"
            for field in fields
        )
        return {**super()._list_terms(fields), "number": numbers}


def _is_numeric(data_type: pa.DataType) -> bool:
    checks = pa.types.is_integer, pa.types.is_floating, pa.types.is_decimal
    return any(check(data_type) for check in checks) and to_duckdb_type(data_type) == data_type


def describe_cells(cells: Any, options: Mapping[str, Any]) -> Summary:
    """Compute per-column statistics from a dataset that `Cells` has unpivoted."""
    values = cells.group_by(*_COLUMN, "key").agg(rows="sum(weight)", text="min(text)")
    return _collect(values.group_by(_COLUMN).agg(**_COUNTS, **_RANGE), options)


def summarize_cells(cells: Any, options: Mapping[str, Any]) -> Summary:
    """Compute per-column statistics from a dataset that `NumericCells` has unpivoted."""
    values = cells.group_by(*_COLUMN, "key").agg(
        rows="sum(weight)", text="min(text)", number="min(number)"
    )
    numbers = "if(number is null, 0, rows)"
    in_order = "over (partition by place order by key rows between unbounded preceding and {})"
    whole = in_order.format("unbounded following")
    ranked = values.with_columns(
        total=f"sum({numbers}) {whole}",
        reached=f"sum({numbers}) {in_order.format('current row')}",
        average=f"sum(number * rows) {whole} / sum({numbers}) {whole}",
    )
    squares = "fsum(rows * (number - average) * (number - average) order by key)"
    statistics = ranked.group_by(_COLUMN).agg(
        **_COUNTS,
        mean="min(average)",
        std=f"sqrt({squares} / nullif(min(total) - 1, 0))",
        min=_RANGE["min"],
        **{name: _quantile(fraction) for name, fraction in QUARTILES.items()},
        max=_RANGE["max"],
    )
    return _collect(statistics, options)


def _quantile(fraction: float) -> str:
    """Return the SQL that computes a quantile by interpolating between the two nearest values."""
    position = f"({fraction}::double * (total - 1))"
    below = f"min(number) filter (reached > floor({position}))"
    above = f"min(number) filter (reached > ceil({position}))"
    part = f"min({position} - floor({position}))"
    return f"if({below} = {above}, {below}, {below} * (1 - {part}) + {above} * {part})"


def _collect(statistics: Any, options: Mapping[str, Any]) -> Summary:
    rows = sorted(statistics.rename(column="name").collect(**options), key=itemgetter("place"))
    return Summary({key: row[key] for key in row if key != "place"} for row in rows)
