"""`SplitRows`: which rows of a Parquet file a task was at, so that an error can name them."""

from __future__ import annotations

from collections.abc import Generator, Iterator
from contextlib import suppress
from typing import IO, Any

from peerdisco.messages import Split


class SplitRows:
    """Follows the batches of one split."""

    def __init__(self, file: IO[bytes], split: Split) -> None:
        self._file = file
        self._split = split
        self._start = self._end = 0

    def through(self, batches: Iterator[Any]) -> Generator[Any, None, Any]:
        """Pass the batches on, count their rows, and return what their reader returns."""
        while True:
            self._start = self._end
            try:
                batch = next(batches)
            except StopIteration as end:
                return end.value
            self._end += len(batch)
            yield batch

    def described(self) -> str:
        """The rows of the current batch, counted from 1 in the whole file; empty if unknown."""
        from peerdisco.dataflow.columns.parquet import first_row

        if self._start < self._end:
            with suppress(Exception):  # a failure here must not hide the error being described
                first = first_row(self._file, self._split.number, self._split.count)
                return f"rows {first + self._start + 1} to {first + self._end}"
        return ""
