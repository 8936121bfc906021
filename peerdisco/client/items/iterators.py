"""Wrappers that fit the iterators of a `Map` to progress bars and to asyncio."""

from __future__ import annotations

import threading
from collections.abc import AsyncIterator, Generator, Iterator
from concurrent.futures import Future
from typing import Any, TypeVar

T = TypeVar("T")


class Counted(Generator[T, None, None]):
    """A generator whose `len` is the number of values that are left, as tqdm asks."""

    def __init__(self, values: Generator[T, None, None], count: int) -> None:
        self._values, self._left = values, count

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


async def in_threads(values: Iterator[T]) -> AsyncIterator[T]:
    """Wait for each value, none of which is None, in a thread of its own.

    The threads are not the loop's, since a program whose wait was cancelled could then not exit.
    """
    import asyncio  # slow to import, and already loaded where this is called

    def take(taken: Future[T | None]) -> None:
        if taken.set_running_or_notify_cancel():
            try:
                taken.set_result(next(values, None))
            except BaseException as error:
                taken.set_exception(error)

    while True:
        taken: Future[T | None] = Future()
        threading.Thread(target=take, args=[taken], daemon=True).start()
        if (value := await asyncio.wrap_future(taken)) is None:
            return
        yield value
