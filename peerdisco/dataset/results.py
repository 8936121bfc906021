"""`Rows`: the result of a dataset, which stays in the cluster until it is read."""

from __future__ import annotations

import atexit
import time
from collections.abc import Iterator, Sequence
from itertools import chain
from typing import Any

import pyarrow as pa

from peerdisco.client.job import Job
from peerdisco.client.jobs.first_rows import FirstRows
from peerdisco.client.jobs.records import COLUMNS, Records
from peerdisco.client.results import ResultUrls, result_iterator
from peerdisco.dataflow.columns.arrays import values_of
from peerdisco.dataflow.records import result_tables
from peerdisco.dataflow.writing.cells import with_columns
from peerdisco.dataset.arguments import Format, counted, known_format
from peerdisco.dataset.tables.batches import FORMATS
from peerdisco.dataset.tables.rows import in_batches, rows_of
from peerdisco.dataset.tables.schemas import VALUE, conformed, empty, visible

EXIT_WAIT_S = 0.05
"""How long the threads of Arrow get when the program ends.

After `read_table` of a result, one may still drop our types for JSON, and needs the GIL for that.
If the interpreter is shutting down by then, the process aborts.
"""
atexit.register(time.sleep, EXIT_WAIT_S)  # noqa: TID251 - no event loop runs by then


class Rows(Records):
    """What `Dataset.collect` returns: `Records` that are rows, as a dataset's functions get them.

    Attributes:
        schema: The columns, as a schema of Arrow.
        jobs: The one job of the query, for its counters, bad records and page. It holds the rows,
            until it is purged.
    """

    _is_exact = True

    def __init__(self, urls: ResultUrls, schema: pa.Schema, job: Job) -> None:
        super().__init__(job.cluster, lambda _: map(rows_of, self._tables()))
        self._urls = urls
        self.schema = visible(schema)
        self.jobs = (job,)
        is_bare = self.schema.names == [VALUE]
        self._first_rows = FirstRows(lambda _: [({VALUE: row} if is_bare else row for row in self)])

    def rows(self, columns: Sequence[str] = COLUMNS) -> Iterator[tuple[Any, ...]]:
        """The rows as tuples of all columns, or of these."""
        for table in self._tables():
            yield from zip(*map(values_of, with_columns(table, columns).columns), strict=True)

    def batches(self, rows: int = 8192, format: Format = "arrow") -> Iterator[Any]:
        """The rows in their order, so many at a time; the last batch may have fewer.

        Each is what `Dataset.map_batches` passes for that `format`. They are fetched as they are
        needed, so all rows need not fit into memory.
        """
        count, convert = counted("rows", rows, 1), FORMATS[known_format(format)]
        return map(convert, in_batches(filter(len, self._tables()), count))

    def _tables(self) -> Iterator[pa.Table]:
        stored = result_iterator(self._urls, reader=result_tables)
        tables = (conformed(one.table, self.schema) for one in stored if one)
        return chain(tables, [empty(self.schema)])
