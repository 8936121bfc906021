"""Iterator wrappers that make a `Map` work with progress bars and asyncio."""

import threading
from collections.abc import AsyncIterator, Generator, Iterator
from concurrent.futures import Future
from typing import Any


class Counted[T](Generator[T]):
    """A generator whose `len` is the number of remaining values, which tqdm uses as its total."""

    def __init__(self, values: Generator[T], count: int) -> None:
        self._values = values
        self._left = count

    def __len__(self) -> int:
        return self._left

    def __bool__(self) -> bool:
        return True  # like any generator

    def send(self, value: None) -> T:
        taken = self._values.send(value)
        self._left -= 1
        return taken

    def throw(self, *error: Any) -> T:
        return self._values.throw(*error)


async def in_threads[T](values: Iterator[T]) -> AsyncIterator[T]:
    """Iterate over `values` asynchronously, fetching each value in a new thread.

    The iterator must not yield None, which marks its end.

    The event loop's thread pool is not used, because a program could then not exit after cancelling
    the wait.
    """
    import asyncio  # slow to import, and already loaded where this is called

    def take(future: Future[T | None]) -> None:
        if future.set_running_or_notify_cancel():
            try:
                future.set_result(next(values, None))
            except BaseException as error:
                future.set_exception(error)

    while True:
        future: Future[T | None] = Future()
        threading.Thread(target=take, args=[future], daemon=True).start()
        if (value := await asyncio.wrap_future(future)) is None:
            return
        yield value
