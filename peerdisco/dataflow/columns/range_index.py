"""Restores a named pandas `RangeIndex`, which pandas does not store as a column in a file.

After `set_index("id")`, ids such as 10, 11, 12 are stored only as a range in the metadata. Readers
get them as the last column, just as pandas stores any other index.
"""

import json
from collections.abc import Callable, Iterable, Iterator
from typing import Any, NamedTuple

import numpy as np
import pyarrow as pa


class RangeIndex(NamedTuple):
    """The name of a range index, and its values in the whole file."""

    name: str
    values: range


def range_index(schema: pa.Schema, count_rows: Callable[[], int]) -> RangeIndex | None:
    """Return the pandas range index in a file's metadata, or None.

    An index whose length differs from the file's number of rows is stale, and is ignored.
    """
    match (schema.pandas_metadata or {}).get("index_columns"):
        case [{"kind": "range", "name": name, "start": start, "stop": stop, "step": step}]:
            values = range(start, stop, step)
            if name is not None and str(name) not in schema.names and len(values) == count_rows():
                return RangeIndex(str(name), values)
    return None


def with_index(batches: Iterable[Any], index: RangeIndex) -> Iterator[Any]:
    """Add a file's range index as a column to each of the file's batches."""
    name, rest = index
    note = {"name": name, "field_name": name, "pandas_type": "int64", "numpy_type": "int64"}
    for batch in batches:
        part = rest[: batch.num_rows]
        rest = rest[batch.num_rows :]
        values = pa.array(part.start + part.step * np.arange(len(part), dtype="int64"))
        notes = batch.schema.pandas_metadata
        notes |= {
            "index_columns": [name],
            "columns": [*notes["columns"], note | {"metadata": None}],
        }
        metadata = batch.schema.metadata | {b"pandas": json.dumps(notes)}
        schema = batch.schema.append(pa.field(name, values.type)).with_metadata(metadata)
        yield pa.record_batch([*batch.columns, values], schema=schema)
