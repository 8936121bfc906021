"""`describe`: a query that counts the distinct values of all columns at once."""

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
from peerdisco.dataset.sql.types import fed_type
from peerdisco.dataset.tables.schemas import HIDDEN, Wanted, names_of


class Summary(list[dict[str, Any]]):
    """What `Dataset.describe` returns: a dictionary for each column, shown as a table."""

    def __repr__(self) -> str:
        return "\n".join(whole_table(self))


@dataclass(frozen=True)
class Cells(SqlStep):
    """A row for each value of each column, with a `key` that sorts as it does, and its `text`.

    Each task adds a row of nulls with the `weight` 0, so that a column without rows is there too.
    """

    def __str__(self) -> str:
        return "make a row of each value"

    def reads(self, _side: int) -> Iterable[str]:
        return EVERY

    def needs(self, _side: int, _wanted: Wanted) -> Wanted:
        return None

    def origin(self, _name: str) -> Expression:
        return Expression("", "", ())

    def keeps(self, _name: str) -> bool:
        return False

    def statement(self, _engine: Engine, *schemas: pa.Schema) -> str:
        fields = list(map(schemas[0].field, names_of(schemas[0])))
        values = [f"cell.{quoted(one.name)}" for one in fields]
        has_text = [not (one.type.num_fields or fed_type(one.type) != one.type) for one in fields]
        # Without the empty text, a short key would be a number.
        key = "if({0} IS NULL, NULL, create_sort_key(sortable({0}), {1}, '', {1}))"
        lists = {
            "place": map(str, range(len(fields))),
            "name": (literal(one.name) for one in fields),
            "type": (literal(str(one.type)) for one in fields),
            "key": (key.format(value, "'ASC NULLS LAST'") for value in values),
            "text": (
                f"{v}::VARCHAR" if ok else "NULL::VARCHAR"
                for v, ok in zip(values, has_text, strict=True)
            ),
        }
        terms = (f"unnest([{', '.join(items)}]) AS {name}" for name, items in lists.items())
        weight = quoted(f"{HIDDEN}weight")
        rows = f"SELECT *, 1 AS {weight} FROM {FIRST} UNION ALL BY NAME SELECT 0 AS {weight}"
        return f"SELECT {', '.join(terms)}, {weight} AS weight FROM ({rows}) AS cell"


def summary_of(cells: Any, options: Mapping[str, Any]) -> Summary:
    """Run the query over a dataset of `Cells`."""
    column = "place", "name", "type"
    values = cells.group_by(*column, "key").agg(rows="sum(weight)", text="min(text)")
    extreme = "({}({{'key': key, 'text': text}}) filter (key is not null)).text"
    found = values.group_by(column).agg(
        count="coalesce(sum(rows) filter (key is not null), 0)",
        nulls="sum(rows) filter (key is null)",
        distinct="count(key)",
        min=extreme.format("min"),
        max=extreme.format("max"),
    )
    rows = sorted(found.rename(column="name").collect(**options), key=itemgetter("place"))
    return Summary({key: row[key] for key in row if key != "place"} for row in rows)
