"""What is known about ADBC's SQLite driver, which infers each column's type from the first rows."""

from __future__ import annotations

import re

import pyarrow as pa
from pyarrow import compute

from peerdisco.dataset.databases.drivers.checks import Checks, check_validity
from peerdisco.errors import BadQuery

SAMPLE_ROWS = 1024
_ROUNDED_NUMBER = r"^-?\d\.\d{6}e[+-]\d{2,3}$"
"""How the driver prints a float among the rows from which it infers a string or binary type."""
_MISMATCH = re.compile(r"Type mismatch in column (\d+): (.*)")
_ADVICE = "Connect with sqlite3, and leave out arrow=True"


class SqliteChecks(Checks):
    """Refuses the numbers that the driver may have rounded to give a column a single type."""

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
