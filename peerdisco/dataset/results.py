"""The result of a dataset query, which stays in the cluster until it is read."""

from __future__ import annotations

import atexit
import time
from collections.abc import Iterator, Sequence
from itertools import chain
from typing import TYPE_CHECKING, Any

import pyarrow as pa

from peerdisco.client.job import Job
from peerdisco.client.jobs.first_rows import FirstRows
from peerdisco.client.jobs.records import COLUMNS, Records
from peerdisco.client.results import ResultUrls, result_iterator
from peerdisco.dataflow.columns.frames import with_exact_floats
from peerdisco.dataflow.records import result_tables
from peerdisco.dataflow.writing.cells import with_columns
from peerdisco.dataset.arguments import Format, check_format, check_integer
from peerdisco.dataset.tables.batches import FORMATS
from peerdisco.dataset.tables.data_frames import to_traced_frame
from peerdisco.dataset.tables.rows import column_values, iter_rows, rebatch
from peerdisco.dataset.tables.schemas import VALUE, conformed, empty_table, visible_schema

if TYPE_CHECKING:
    import pandas as pd

EXIT_WAIT_S = 0.05
"""The number of seconds to wait for Arrow's threads when the program exits.

After `read_table`, an Arrow thread may still be releasing our JSON extension types, which requires
the GIL. If the interpreter is already shutting down, the process aborts.
"""
atexit.register(time.sleep, EXIT_WAIT_S)  # noqa: TID251 - no event loop runs by then


class Rows(Records):
    """The result of `Dataset.collect`.

    Iterating yields each row as a dictionary, or as a plain value if the only column is `value`.
    The methods of `Records`, such as `to_pandas`, are also available.

    Attributes:
        schema: The column names and types, as an Arrow schema.
        jobs: A tuple containing the job that ran the query. Use it to inspect counters and bad
            records. The rows remain available until that job is purged.
    """

    _is_exact = True

    def __init__(self, urls: ResultUrls, schema: pa.Schema, job: Job) -> None:
        super().__init__(job.cluster, lambda _: map(iter_rows, self._tables()))
        self._urls = urls
        self.schema = visible_schema(schema)
        self.jobs = (job,)
        is_bare = self.schema.names == [VALUE]
        self._first_rows = FirstRows(lambda _: [({VALUE: row} if is_bare else row for row in self)])

    def rows(self, columns: Sequence[str] = COLUMNS) -> Iterator[tuple[Any, ...]]:
        """Iterate over the rows as tuples.

        Args:
            columns: The columns to include. By default, all columns are included.

        Returns:
            An iterator with one tuple per row.
        """
        for table in self._tables():
            selected = with_columns(table, columns)
            # A selection may repeat a name, so each column becomes a table of its own.
            parts = enumerate(selected.column_names)
            values = [column_values(selected.select([index]), name) for index, name in parts]
            yield from zip(*values, strict=True)

    def to_pandas(self, columns: Sequence[str] = COLUMNS) -> pd.DataFrame:
        """Return the rows as a pandas DataFrame. This requires pandas.

        If you pass the frame to `from_items`, its JSON values and NaNs arrive unchanged.

        Args:
            columns: The columns to include. By default, all columns are included.

        Returns:
            A DataFrame with all the rows.
        """
        return to_traced_frame(with_exact_floats(self.table(columns)))

    def batches(self, rows: int = 8192, format: Format = "arrow") -> Iterator[Any]:
        """Iterate over the rows in batches, preserving their order.

        Batches are downloaded on demand, so the whole result does not need to fit into memory.

        Args:
            rows: The batch size. The last batch may be smaller.
            format: The type of each batch, as in `Dataset.map_batches`.

        Returns:
            An iterator of batches.

        Example:
            >>> import peerdisco
            >>> list(peerdisco.from_items([1, 2, 3]).collect().batches(2, "rows"))
            [[1, 2], [3]]
        """
        count = check_integer("rows", rows, 1)
        convert = to_traced_frame if format == "pandas" else FORMATS[check_format(format)]
        return map(convert, rebatch(filter(len, self._tables()), count))

    def _tables(self) -> Iterator[pa.Table]:
        stored = result_iterator(self._urls, reader=result_tables)
        tables = (conformed(part.table, self.schema) for part in stored if part)
        return chain(tables, [empty_table(self.schema)])
