"""Functions of the jobs on tables; `params` names the library, the keys and the way to read."""

import pyarrow as pa

from peerdisco import Columns


def in_library(table, library):
    """The table as users of a library have it."""
    if library == "pandas":
        import pandas as pd

        nullable = {pa.int64(): pd.Int64Dtype(), pa.uint64(): pd.UInt64Dtype()}
        return table.to_pandas(types_mapper=nullable.get, integer_object_nulls=True)
    if library == "polars":
        import polars as pl

        return pl.from_arrow(table)
    return table


def keyed(batch, params):
    yield Columns(in_library(batch, params["library"]), params["keys"])


def passed_on(records, params):
    """The same rows, with the number of their partition."""
    from peerdisco.functions import this_partition

    if params["through"] == "pandas":
        yield Columns(records.to_pandas().assign(partition=this_partition()))
    else:
        table = records.to_arrow()
        yield Columns(table.append_column("partition", pa.repeat(this_partition(), len(table))))


def as_pairs(records, params):
    return records


def unpickled_pair(line, params):
    import pickle

    yield pickle.loads(bytes.fromhex(line))
