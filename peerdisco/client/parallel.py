"""A thread pool for many transfers, which stops them all at the first failure."""

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from threading import Event
from typing import IO, Self

from peerdisco.client.storage.chunks import Stopped
from peerdisco.client.storage.sources import COPY_BYTES
from peerdisco.client.waiting import wait_for_result

THREADS = 8
"""The number of threads, which equals the number of idle connections that a session keeps."""
AHEAD_MAX = 32
"""The maximum number of items of one `map` that are started but whose results are not yet read."""


class Pool:
    """A thread pool for one `with` block. A task must not wait for other tasks in the same pool."""

    def __init__(self) -> None:
        self._threads = ThreadPoolExecutor(THREADS, "peerdisco-transfer")
        self._stopped = Event()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._stopped.set()
        self._threads.shutdown(cancel_futures=True)

    def map[T, R](self, function: Callable[[T], R], items: Iterable[T]) -> Iterator[R]:
        """Apply a function in the threads, and yield the results in the order of the items."""
        futures: deque[Future[R]] = deque()
        for item in items:
            futures.append(self._threads.submit(function, item))
            if len(futures) == AHEAD_MAX:
                yield wait_for_result(futures.popleft())
        while futures:
            yield wait_for_result(futures.popleft())

    def check(self) -> None:
        """Raise Stopped if the pool's `with` block has ended."""
        if self._stopped.is_set():
            raise Stopped

    def blocks(self, file: IO[bytes]) -> Iterator[bytes]:
        """Yield the rest of a file in blocks. Raises Stopped once the pool has been shut down."""
        while block := file.read(COPY_BYTES):
            self.check()
            yield block
