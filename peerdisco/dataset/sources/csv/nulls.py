"""Support for `read(..., null_values=)`.

A job pack that names this module needs nodes that know the option. See `jobpack.py`.
"""

from dataclasses import dataclass

import pyarrow as pa
from pyarrow import compute


@dataclass(frozen=True)
class NullValues:
    """The strings that mean null in every column. Spaces around a field are ignored."""

    strings: tuple[str, ...]

    def apply(self, texts: pa.Table) -> pa.Table:
        """Replace these strings with null in a table of strings."""
        strings = pa.array(self.strings, pa.string())
        columns = [
            compute.if_else(
                compute.is_in(compute.utf8_trim_whitespace(column), strings), None, column
            )
            for column in texts.columns
        ]
        return pa.Table.from_arrays(columns, schema=texts.schema)
