"""Compares the names, types and values of a SQL query's dataset with DuckDB's result."""

import math
from pathlib import Path

import pyarrow as pa

from peerdisco.dataset.sql.engine import quoted


def read_topics(name):
    """Return the queries of a file in this folder by topic."""
    _, *sections = Path(__file__).with_name(name).read_text().split("-- topic: ")
    return {lines[0]: lines[1:] for lines in (text.strip().splitlines() for text in sections)}


def expected_table(database, text):
    """Run a query in DuckDB, and apply the conversions that the manual documents."""
    result = database.sql(f"FROM ({text.strip().removesuffix(';')}\n)")  # Numbers duplicate names.
    terms = []
    for name, sql_type in zip(map(quoted, result.columns), map(str, result.types), strict=True):
        if sql_type == "HUGEINT":
            terms.append(f"{name}::BIGINT AS {name}")
        elif sql_type.startswith(("ENUM", "UUID", "JSON")):
            terms.append(f"{name}::VARCHAR AS {name}")
        else:
            terms.append(name)
    return result.select(", ".join(terms)).to_arrow_table()


def assert_same_table(actual: pa.Table, expected: pa.Table, *, is_ordered=False):
    assert actual.schema.names == expected.schema.names, (actual.schema, expected.schema)
    assert actual.schema.types == expected.schema.types, (actual.schema, expected.schema)
    ours = rows_of(actual, is_ordered)
    theirs = rows_of(expected, is_ordered)
    assert len(ours) == len(theirs), (len(ours), len(theirs), ours[:9], theirs[:9])
    for our_row, their_row in zip(ours, theirs, strict=True):
        assert all(map(is_same_value, our_row, their_row)), (our_row, their_row)


def rows_of(table, is_ordered):
    rows = list(zip(*(column.to_pylist() for column in table.columns), strict=True))
    return rows if is_ordered else sorted(rows, key=lambda row: list(map(sort_key, row)))


def sort_key(value):
    return f"{value + 0.0:.9g}" if isinstance(value, float) else repr(value)


def is_same_value(ours, theirs):
    if isinstance(ours, float) and isinstance(theirs, float):
        return math.isclose(ours, theirs, abs_tol=1e-9) or (math.isnan(ours) and math.isnan(theirs))
    return ours == theirs
