"""`Records`: the results of a job, to iterate over, to convert to a table, or to save."""

from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import suppress
from itertools import chain, islice, repeat
from numbers import Integral
from pathlib import Path
from typing import TYPE_CHECKING, Any

from peerdisco.client.errors import BadInput, as_bad_input
from peerdisco.client.opening import Reader
from peerdisco.client.results import ResultUrls, result_iterator

if TYPE_CHECKING:
    import pandas as pd
    import polars as pl
    import pyarrow as pa

    from peerdisco.client.cluster import Cluster
    from peerdisco.client.jobs.first_rows import FirstRows, Preview

FETCHED_RECORDS = 1024
"""The number of records that `async for` reads at a time, in a thread."""
COLUMNS = ("key", "value")

type Parts = Callable[[Reader | None], Iterator[Iterator[Any]]]
"""A function that starts reading a job's results, and yields one iterator per partition."""


class Records:
    """The (key, value) pairs that `Job.result` returns.

    Each `for` or `async for` loop reads the pairs from the cluster again. Only plain data is
    unpickled, so use `result_iterator` with `trusted=True` to read other objects. An interactive
    prompt or a notebook displays the first rows.

    The methods that create a table turn each pair into a row with the columns `key` and `value`. If
    you pass other `columns`, tuples and lists are spread across them. For example,
    `("ada", (3, "Oslo"))` fills three columns. A line from a shell command is split at its tabs.

    If the job yielded `Columns`, those tables are concatenated without converting rows to Python
    objects. `columns` then selects existing columns by name. Passing new names renames all columns
    in order, unless a column would take another column's name.

    Example:
        >>> from peerdisco import Job
        >>> job = Job().run(input=["raw://ada"], map=lambda name, params: [(name, (3, "Oslo"))])
        >>> job.result().to_arrow(["name", "orders", "city"]).to_pylist()
        [{'name': 'ada', 'orders': 3, 'city': 'Oslo'}]
    """

    _is_exact = False  # whether its CSV is that of datasets: `dataflow/texts/csv_exact.py`

    def __init__(self, cluster: Cluster, parts: Parts, *, is_stream: bool = False) -> None:
        self.cluster = cluster
        self._parts = parts
        self._is_stream = is_stream
        self._first_rows: FirstRows | None = None

    @classmethod
    def at(cls, urls: ResultUrls, cluster: Cluster) -> Records:
        """Return a `Records` object that reads the given result URLs."""
        return cls(cluster, lambda reader: iter([result_iterator(urls, reader=reader)]))

    def __iter__(self) -> Iterator[Any]:
        return chain.from_iterable(self._parts(None))

    async def __aiter__(self) -> AsyncIterator[Any]:
        import asyncio  # slow to import, and already loaded where this is called

        parts = self._parts(None)
        while (part := await asyncio.to_thread(next, parts, None)) is not None:
            while batch := await asyncio.to_thread(_take_batch, part):
                for record in batch:
                    yield record

    def __repr__(self) -> str:
        return self._shown().text()

    def _repr_html_(self) -> str:
        return self._shown().html()

    def _shown(self) -> Preview:
        from peerdisco.client.jobs.first_rows import FirstRows, Preview

        if self._is_stream:
            return Preview("iterate to get them as they become ready")
        self._first_rows = self._first_rows or FirstRows(self._parts)
        return self._first_rows.get()

    def to_pandas(self, columns: Sequence[str] = COLUMNS) -> "pd.DataFrame":  # noqa: UP037
        """Return all records as a pandas DataFrame. This requires pandas."""
        import pandas as pd

        if (table := self.table(columns)) is not None:
            from peerdisco.dataflow.columns.frames import to_frame, with_exact_floats

            return to_frame(with_exact_floats(table))
        rows = list(self.rows(columns))
        frame = pd.DataFrame(rows, columns=list(columns))
        for position, dtype in enumerate(frame.dtypes):
            if (
                dtype.kind == "f"
                and (exact := _exact_integer_column([row[position] for row in rows])) is not None
            ):
                frame.isetitem(position, exact)
        return frame

    def to_arrow(self, columns: Sequence[str] = COLUMNS) -> pa.Table:
        """Return all records as an Arrow table. This requires the `arrow` extra.

        Raises:
            BadInput: The values in a column have no common type.
        """
        from peerdisco.dataflow.writing.parquet import table_of

        if (table := self.table(columns)) is not None:
            return table
        with as_bad_input():
            return table_of(list(self), columns)

    def to_polars(self, columns: Sequence[str] = COLUMNS) -> "pl.DataFrame":  # noqa: UP037
        """Return all records as a polars DataFrame. This requires polars and pyarrow."""
        import polars as pl

        return pl.DataFrame(self.to_arrow(columns))

    def save(
        self,
        target: str | Path,
        format: str | None = None,  # noqa: A002 - the usual name
        columns: Sequence[str] = COLUMNS,
        *,
        spreadsheet: bool = False,
    ) -> None:
        """Stream the records to a file, replacing the file if it exists.

        Args:
            target: A path, a tag (`tag://name`), or any URL that fsspec can write, such as `s3://`.
            format: `text` (tab-separated), `csv`, `json` (one array), `jsonl` or `parquet`. The
                default depends on the target's extension. Formats other than Parquet are compressed
                if the name ends with `.gz`, `.bz2`, `.xz` or `.zst`.
            columns: The column names. See `Records` for how pairs are converted to rows.
            spreadsheet: Whether to prefix `'` to CSV cells that a spreadsheet would evaluate as
                formulas, such as `=1+1`. By default, such cells are saved unchanged with a warning.

        Raises:
            BadInput: The format is unknown, or a record does not fit the columns.
        """
        from peerdisco.client.jobs.saving import save
        from peerdisco.dataflow.writing.content import Content

        content = Content(columns, self, self._tables, self._is_exact)
        save(self.cluster, content, target, format, spreadsheet=spreadsheet)

    def table(self, columns: Sequence[str] = COLUMNS) -> pa.Table | None:
        """Return the `Columns` that the job yielded as one Arrow table, or None if there are none.

        Raises:
            BadInput: The job yielded both tables and pairs, or `columns` has the wrong length.
        """
        if not (tables := list(self._tables())):
            return None
        from peerdisco.dataflow.columns.tables import joined
        from peerdisco.dataflow.writing.cells import with_columns

        table = joined(tables)
        with as_bad_input():
            return with_columns(table, columns)

    def rows(self, columns: Sequence[str] = COLUMNS) -> Iterator[tuple[Any, ...]]:
        """Yield each record as a tuple with one value per column.

        Raises:
            BadInput: A record does not fit the columns.
        """
        from peerdisco.dataflow.writing.cells import row_of

        with as_bad_input():
            yield from map(row_of, self, repeat(columns))

    def _tables(self) -> Iterator[pa.Table]:
        """Yield the Arrow tables in the job's results, or nothing if the results are pairs."""
        from peerdisco.dataflow.records import result_tables

        stored = chain.from_iterable(self._parts(result_tables))
        if (first := next(stored, None)) is None:
            return
        for batch in chain([first], stored):
            if batch is None:
                raise BadInput(
                    "some tasks have yielded Columns, and others have yielded pairs, so the "
                    "results cannot form one table. Iterate over them instead"
                )
            yield batch.table


def _exact_integer_column(values: list[Any]) -> Any:
    """Build a pandas column for integers that are too large to store exactly as floats.

    Returns None if floats can represent all of the integers.
    """
    import pandas as pd

    integers = [int(value) for value in values if isinstance(value, Integral)]
    if all(float(value) == value for value in integers):
        return None
    if len(integers) == sum(value is not None for value in values):
        with suppress(OverflowError, TypeError):
            return pd.array(values, "Int64")
    return pd.Series(values, dtype=object)


def _take_batch(records: Iterator[Any]) -> list[Any]:
    return list(islice(records, FETCHED_RECORDS))
