"""Reads a GPU step's next batch and stores its last result while its function runs.

The function and the operators stay in the task's own thread. A second thread only decodes and
encodes tables, which releases the GIL.
"""

from collections.abc import Callable, Generator, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextvars import copy_context
from typing import Any

import pyarrow as pa

from peerdisco.spec.reports.timing import IS_TIMED, Phase


def read_ahead(tables: Iterator[pa.Table], rows: int) -> Generator[pa.Table]:
    """Yield the tables, and read the next `rows` rows meanwhile. Closing waits for that read."""
    with ThreadPoolExecutor(1) as thread:
        reading = _start(thread, _take_rows, tables, rows)
        while batch := _wait(reading, Phase.FETCHING):
            reading = _start(thread, _take_rows, tables, rows)
            yield from batch


def write_behind(write: Callable[..., None], pieces: Iterable[tuple[Any, ...]]) -> None:
    """Call `write` with each tuple of arguments in order, while the next tuple is computed."""
    with ThreadPoolExecutor(1) as thread:
        writing = None
        for arguments in pieces:
            _wait(writing, Phase.WRITING)
            writing = _start(thread, write, *arguments)
        _wait(writing, Phase.WRITING)


def _take_rows(tables: Iterator[pa.Table], rows: int) -> list[pa.Table]:
    taken = []
    while rows > 0 and (table := next(tables, None)) is not None:
        taken.append(table)
        rows -= len(table)
    return taken


def _start[T](thread: ThreadPoolExecutor, function: Callable[..., T], *arguments: Any) -> Future[T]:
    context = copy_context()
    context.run(IS_TIMED.set, False)  # Only the time that the task waits for this work counts.
    return thread.submit(context.run, function, *arguments)


def _wait[T](future: Future[T] | None, phase: Phase) -> T | None:
    with phase:
        return future.result() if future else None
