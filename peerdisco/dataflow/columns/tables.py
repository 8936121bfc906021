"""Tables of other libraries as Arrow tables, their rows as pairs, and many tables as one.

Imported only where tables are used: it needs pyarrow.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from importlib import import_module
from typing import Any

from peerdisco.dataflow.collect import columns
from peerdisco.dataflow.columns import ARROW
from peerdisco.dataflow.errors import BadRecord
from peerdisco.dataflow.record_stream import Batch
from peerdisco.dataflow.runs import expand

pa: Any = import_module("pyarrow")
compute: Any = import_module("pyarrow.compute")

ROWS = 1 << 13
"""Rows converted to Python objects at a time."""


def as_table(data: Any) -> Any:
    """The Arrow table with the same content, whose columns have plain types.

    Raises TypeError for anything but a table, and ValueError for missing or duplicate columns.
    """
    table = _converted(data)
    names = table.column_names
    if not names:
        raise ValueError("the table has no columns")
    if twice := [name for name in names if names.count(name) > 1]:
        raise ValueError(f"the table has several columns named {twice[0]!r}")
    return pa.table([_plain(column) for column in table.columns], names=names)


def _converted(data: Any) -> Any:
    if isinstance(data, pa.Table):
        return data
    if isinstance(data, pa.RecordBatch):
        return pa.Table.from_batches([data])
    if hasattr(data, "to_frame"):  # a Series, such as the sums of groups
        data = data.to_frame()
    if hasattr(data, "reset_index"):
        if any(name is not None for name in data.index.names):
            data = data.reset_index()
        # Arrow may share the frame's memory, which its function may write to later.
        return pa.Table.from_pandas(data.copy(), preserve_index=False)
    if any(hasattr(data, name) for name in ARROW):
        return pa.table(data)
    raise TypeError(
        f"a {type(data).__qualname__} is not a table: use a table, record batch or DataFrame of "
        "pyarrow, pandas or polars"
    )


def _plain(column: Any) -> Any:
    """A column without the encodings that tables of one job need not share."""
    kind = column.type
    if pa.types.is_dictionary(kind):
        kind = kind.value_type
    elif pa.types.is_run_end_encoded(kind):
        parts = [compute.run_end_decode(part) for part in column.chunks]
        return pa.chunked_array(parts, kind.value_type)
    views = {pa.string_view(): pa.large_string(), pa.binary_view(): pa.large_binary()}
    kind = views.get(kind, kind)
    return column if kind == column.type else column.cast(kind)


def rows(table: Any, keys: Sequence[str]) -> Iterator[Batch]:
    """The rows as pairs; see Columns."""
    keys = keys or table.column_names[:1]
    values = [name for name in table.column_names if name not in keys]
    for start in range(0, table.num_rows, ROWS):
        part = table.slice(start, ROWS)
        yield Batch(_objects(part, keys), _objects(part, values), None)


def _objects(table: Any, names: Sequence[str]) -> list[Any]:
    lists = [table[name].to_pylist() for name in names]
    if len(lists) == 1:
        return lists[0]  # type: ignore[no-any-return]  # pyarrow has no types
    return list(zip(*lists, strict=True)) if lists else [None] * table.num_rows


def joined(tables: Iterable[Any]) -> Any:
    """One table with all rows. Raises BadRecord if the columns differ.

    Types may differ as far as one of them holds the values of both.
    """
    every = list(tables)
    names = sorted(every[0].column_names)
    for one in every:
        if sorted(one.column_names) != names:
            raise BadRecord(
                "tables of one name must have the same columns; got "
                f"{', '.join(every[0].column_names)} and {', '.join(one.column_names)}"
            )
    try:
        return pa.concat_tables(every, promote_options="permissive")
    except (pa.ArrowInvalid, pa.ArrowTypeError) as error:
        raise BadRecord(f"tables of one name must have columns of equal types: {error}") from error


def pairs_table(batch: Batch) -> Any:
    """Pairs as a table with the columns `key` and `value`. Raises BadRecord."""
    keys, values = columns(list(expand(batch)))
    try:
        return pa.table({"key": keys, "value": values})
    except (pa.ArrowInvalid, pa.ArrowTypeError) as error:
        raise BadRecord(f"these pairs do not fit into a table: {error}") from error
