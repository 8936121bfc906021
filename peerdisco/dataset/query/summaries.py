"""Rewrites SUMMARIZE as a SELECT.

DuckDB estimates the quartiles, in a way that depends on the order of the rows. These are exact.
"""

import re
from collections.abc import Collection, Sequence

from peerdisco.dataset.query.parsing import (
    ResultColumn,
    Statement,
    parse_statement,
    query_to_sql,
)
from peerdisco.dataset.sql.engine import literal

_NUMBER = re.compile(r"U?(TINYINT|SMALLINT|INTEGER|BIGINT|HUGEINT)|FLOAT|DOUBLE|DECIMAL\([\d,]+\)")
_TIME = re.compile(r"DATE|TIME(STAMP(_\w+| WITH TIME ZONE)?)?")


def build_summary(
    query: Statement, columns: Sequence[ResultColumn], undecided: Collection[int]
) -> Statement:
    """Return a query with one row for each column of another query's result.

    The columns at the positions `undecided` have no range.
    """
    rows = [_summarize_column(f"c{number}", column) for number, column in enumerate(columns)]
    for number in undecided:
        rows[number] |= dict.fromkeys(("min", "max"), "NULL::VARCHAR")
    terms = (f'unnest([{", ".join(row[name] for row in rows)}]) AS "{name}"' for name in rows[0])
    aliases = ", ".join(f"c{number}" for number in range(len(columns)))
    source = f"({query_to_sql(query.tree['node'])}) AS summarized({aliases})"
    return parse_statement(f"SELECT {', '.join(terms)} FROM {source}")  # noqa: S608


def _summarize_column(value: str, column: ResultColumn) -> dict[str, str]:
    is_number = _NUMBER.fullmatch(column.sql_type)
    has_mean = is_number or _TIME.fullmatch(column.sql_type)
    nothing = "NULL::VARCHAR"
    return {
        "column_name": literal(column.name),
        "column_type": f"typeof(min({value}))",
        "min": f"min({value})::VARCHAR",
        "max": f"max({value})::VARCHAR",
        "approx_unique": f"approx_count_distinct({value})",
        "avg": f"avg({value})::VARCHAR" if has_mean else nothing,
        "std": f"stddev({value})::VARCHAR" if is_number else nothing,
        **{
            name: _build_quartile(value, number) if has_mean else nothing
            for number, name in enumerate(("q25", "q50", "q75"), 1)
        },
        "count": "count(*)",
        "null_percentage": f"(100 * (1 - count({value}) / nullif(count(*), 0)))::DECIMAL(9, 2)",
    }


def _build_quartile(value: str, number: int) -> str:
    """Return the SQL of a quartile in the column's type, which may still widen if it is guessed."""
    exact, most = f"quantile_cont({value}, [0.25, 0.5, 0.75])[{number}]", f"max({value})"
    # As a float, the greatest BIGINT is too large to be cast back.
    return f"if({exact} >= {most}, {most}, cast_to_type({exact}, {most}))::VARCHAR"
