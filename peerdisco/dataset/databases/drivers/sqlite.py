"""What is known about ADBC's SQLite driver, which infers each column's type from the first rows."""

import re
import sqlite3
from contextlib import closing
from dataclasses import replace
from typing import Any

import pyarrow as pa
from pyarrow import compute

from peerdisco.dataset.databases.drivers.checks import Checks, check_validity
from peerdisco.dataset.databases.statement import Statement
from peerdisco.errors import BadQuery

SAMPLE_ROWS = 1024
_ROUNDED_NUMBER = r"^-?\d\.\d{6}e[+-]\d{2,3}$"
"""How the driver prints a float among the rows from which it infers a string or binary type."""
_MISMATCH = re.compile(r"Type mismatch in column (\d+): (.*)")
_ADVICE = "Connect with sqlite3, and leave out arrow=True"
_REPORT = re.compile(r"\s*(pragma|explain)\b", re.IGNORECASE)
"""Matches the statements that return SQLite's own reports, which cannot be subqueries."""
_STORAGE_CLASSES = {pa.string(): "text", pa.binary(): "blob"}
"""The Arrow types to which the driver converts any value, with SQLite's names for them."""


class SqliteChecks(Checks):
    """Refuses the values that the driver may have changed to give a column a single type."""

    def check_source(self, cursor: Any, statement: Statement, schema: pa.Schema) -> None:
        # The batches do not show whether "7" was a number, so only the database can tell.
        cases = [
            f"WHEN typeof(c{number}) NOT IN ('null', '{_STORAGE_CLASSES[field.type]}') "
            f"THEN {number}"
            for number, field in enumerate(schema)
            if field.type in _STORAGE_CLASSES and field.name not in statement.declared
        ]
        if not cases or _REPORT.match(statement.text):
            return
        columns = ", ".join(f"c{number}" for number in range(len(schema)))
        text = (
            f'WITH "checked rows"({columns}) AS ({_strip_semicolon(statement.text)}\n) '  # noqa: S608
            f'SELECT CASE {" ".join(cases)} END AS n FROM "checked rows" WHERE n >= 0 LIMIT 1'
        )
        with closing(cursor.connection.cursor()) as second_cursor:
            try:
                replace(statement, text=text).execute(second_cursor)
            except cursor.connection.Error as error:
                if "syntax error" not in str(error):
                    raise
                raise BadQuery(
                    "the strings and blobs of this statement cannot be checked, because it is not "
                    "a SELECT. Name the types of those columns in schema="
                ) from None
            found = second_cursor.fetchone()
        if found:
            field = schema[int(found[0])]
            raise BadQuery(
                f"the column {field.name!r} may mix several types only if schema= names it, "
                f"because the driver turns all its values into {field.type} values. Name the "
                "column, or cast it in the statement"
            )

    def check_values(self, field: pa.Field, column: pa.Array, rows_before: int) -> None:
        check_validity(field.name, column, _ADVICE)
        if pa.types.is_floating(column.type):
            sizes = compute.abs(column)
            large = sizes.filter(compute.greater_equal(sizes, 2.0**53))
            suspects = compute.less_equal(large, 2.0**63)
            mixture = "large integers with floats"
        elif column.type in (pa.string(), pa.binary()) and rows_before < SAMPLE_ROWS:
            sample = column[: SAMPLE_ROWS - rows_before]
            suspects = compute.match_substring_regex(sample, _ROUNDED_NUMBER)
            mixture = "numbers with strings"
        else:
            return
        if compute.any(suspects).as_py():
            raise BadQuery(
                f"the column {field.name!r} may mix {mixture}, in which case the driver has "
                f"rounded the numbers. {_ADVICE}"
            )

    def explain_error(self, message: str, schema: pa.Schema) -> str:
        mismatch = _MISMATCH.search(message)
        if mismatch is None:
            return ""
        return (
            f"a value in the column {schema.names[int(mismatch[1])]!r} does not fit the type that "
            f"the driver has inferred from the first rows, or from their nulls: {mismatch[2]}. "
            f"{_ADVICE}"
        )


def _strip_semicolon(text: str) -> str:
    """Return a statement without its final semicolon, and without the comments after it."""
    ends = (found.start() for found in re.finditer(";", text))
    return text[: next((end for end in ends if sqlite3.complete_statement(text[: end + 1])), None)]
