"""`Gauge`: measures how much of its input a task has read, so that sampling can stop early."""

from collections.abc import Callable, Iterator
from typing import Any, BinaryIO


class Gauge:
    """Measures how much of an input has been read, in bytes or, for Parquet, in rows."""

    def __init__(self) -> None:
        self._position: Callable[[], int] = int
        self._size = 0.0

    @property
    def share(self) -> float:
        """The fraction of the input that has been read, including read-ahead, or 0 if unknown."""
        try:
            return min(1.0, self._position() / self._size) if self._size else 0.0
        except OSError, ValueError:  # a reader may have closed the file
            return 0.0

    def follow_file(self, file: BinaryIO, size: int) -> None:
        self._position = file.tell
        self._size = size

    def follow_rows(self, file: Any, splits: int, batches: Iterator[Any]) -> Iterator[Any]:
        """Pass on the batches of one of a Parquet file's `splits`, and measure progress in rows."""
        from peerdisco.dataflow.columns.parquet import row_count

        rows = ahead = 0
        self._position, self._size = lambda: rows + ahead, row_count(file) / splits
        for batch in batches:
            rows = rows + len(batch)
            ahead = len(batch)
            yield batch
