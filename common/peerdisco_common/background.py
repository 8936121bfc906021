"""Child tasks that live exactly as long as a block."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine, Sequence
from contextlib import asynccontextmanager, suppress
from typing import TypeVar

A = TypeVar("A")
B = TypeVar("B")
AT_ONCE_MAX = 16
"""Items that `each` works on at a time."""
Spawn = Callable[[Coroutine[None, None, None]], "asyncio.Future[None]"]
"""Starts a child task; one that comes when the block is ending counts as cancelled at once."""


@asynccontextmanager
async def background() -> AsyncIterator[Spawn]:
    """Yields a function that starts a child task; all that still run at the end are cancelled.

    An error of a child ends the block, as in every TaskGroup; the block's own errors leave in an
    ExceptionGroup.
    """
    running: dict[asyncio.Task[None], None] = {}
    async with asyncio.TaskGroup() as group:

        def spawn(work: Coroutine[None, None, None]) -> asyncio.Future[None]:
            try:
                task = group.create_task(work)
            except RuntimeError:  # The group is shutting down: calls still arrive meanwhile.
                work.close()
                refused: asyncio.Future[None] = asyncio.get_running_loop().create_future()
                refused.cancel()
                return refused
            running[task] = None
            task.add_done_callback(lambda done: running.pop(done, None))
            return task

        try:
            yield spawn
        finally:
            for task in list(running):
                task.cancel()


async def both(first: Coroutine[None, None, A], second: Coroutine[None, None, B]) -> tuple[A, B]:
    """The results of two coroutines that run at the same time.

    The first error is raised as it is, and ends the other coroutine.
    """
    try:
        async with asyncio.TaskGroup() as group:
            one, two = group.create_task(first), group.create_task(second)
    except ExceptionGroup as failed:
        raise failed.exceptions[0] from None
    return one.result(), two.result()


async def each(items: Sequence[A], work: Callable[[A], Coroutine[None, None, None]]) -> None:
    """Do some work for each item, a few at a time: a slow one does not delay the others.

    The first error is raised as it is, and ends the rest.
    """
    waiting = iter(items)
    errors: list[Exception] = []

    async def some() -> None:
        # A TaskGroup that is cancelled while a child fails raises the failure alone, and a caller
        # that retries would never end.
        try:
            for item in waiting:
                await work(item)
        except Exception as error:
            errors.append(error)
            for task in tasks:
                task.cancel()

    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(some()) for _ in range(min(AT_ONCE_MAX, len(items)))]
    if errors:
        raise errors[0]


async def outliving(spawn: Spawn, work: Coroutine[None, None, A]) -> A:
    """The result of a coroutine that goes on when the caller is cancelled."""
    result: asyncio.Future[A] = asyncio.get_running_loop().create_future()

    async def settle() -> None:
        try:
            value = await work
        except Exception as error:
            if not result.done():
                result.set_exception(error)
        else:
            if not result.done():
                result.set_result(value)

    spawn(settle()).add_done_callback(lambda _: result.cancel())
    return await result


async def set_within(event: asyncio.Event, timeout_s: float) -> None:
    """Return when the event is set or the timeout expires."""
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            await event.wait()


class Bell:
    """Wakes all tasks that wait for it; unlike an Event it does not stay set."""

    def __init__(self) -> None:
        self._event = asyncio.Event()

    def ring(self) -> None:
        """Wake all who wait now."""
        event, self._event = self._event, asyncio.Event()
        event.set()

    async def wait(self, timeout: float) -> bool:
        """Whether it rang within so many seconds."""
        event = self._event
        try:
            async with asyncio.timeout(timeout):
                await event.wait()
        except TimeoutError:
            return False
        return True
