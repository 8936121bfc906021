"""The query behind `Dataset.describe`, which summarizes all columns in one pass."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from operator import itemgetter
from typing import Any

import pyarrow as pa

from peerdisco.client.jobs.first_rows import whole_table
from peerdisco.dataset.plan.sql_steps import EVERY, FIRST, SqlStep
from peerdisco.dataset.sql.engine import Engine, literal, quoted
from peerdisco.dataset.sql.expressions import Expression
from peerdisco.dataset.sql.types import to_duckdb_type
from peerdisco.dataset.tables.schemas import HIDDEN, RequiredColumns, visible_names


class Summary(list[dict[str, Any]]):
    """The result of `Dataset.describe`: one dictionary per column, printed as a table."""

    def __repr__(self) -> str:
        return "\n".join(whole_table(self))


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
        values = [f"cell.{quoted(field.name)}" for field in fields]
        has_text = [
            not (field.type.num_fields or to_duckdb_type(field.type) != field.type)
            for field in fields
        ]
        # The empty string prevents DuckDB from encoding a short sort key as an integer.
        key = "if({0} IS NULL, NULL, create_sort_key(sortable({0}), {1}, '', {1}))"
        lists = {
            "place": map(str, range(len(fields))),
            "name": (literal(field.name) for field in fields),
            "type": (literal(str(field.type)) for field in fields),
            "key": (key.format(value, "'ASC NULLS LAST'") for value in values),
            "text": (
                f"{value}::VARCHAR" if is_printable else "NULL::VARCHAR"
                for value, is_printable in zip(values, has_text, strict=True)
            ),
        }
        terms = (f"unnest([{', '.join(items)}]) AS {name}" for name, items in lists.items())
        weight = quoted(f"{HIDDEN}weight")
        rows = f"SELECT *, 1 AS {weight} FROM {FIRST} UNION ALL BY NAME SELECT 0 AS {weight}"
        return f"SELECT {', '.join(terms)}, {weight} AS weight FROM ({rows}) AS cell"


def summarize(cells: Any, options: Mapping[str, Any]) -> Summary:
    """Compute per-column statistics from a dataset that `Cells` has unpivoted."""
    column = "place", "name", "type"
    values = cells.group_by(*column, "key").agg(rows="sum(weight)", text="min(text)")
    extreme = "({}({{'key': key, 'text': text}}) filter (key is not null)).text"
    statistics = values.group_by(column).agg(
        count="coalesce(sum(rows) filter (key is not null), 0)",
        nulls="sum(rows) filter (key is null)",
        distinct="count(key)",
        min=extreme.format("min"),
        max=extreme.format("max"),
    )
    rows = sorted(statistics.rename(column="name").collect(**options), key=itemgetter("place"))
    return Summary({key: row[key] for key in row if key != "place"} for row in rows)
