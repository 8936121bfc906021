"""Child tasks that live exactly as long as a block."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine, Sequence
from contextlib import asynccontextmanager, suppress
from typing import TypeVar, cast

A = TypeVar("A")
B = TypeVar("B")
AT_ONCE_MAX = 16
Work = Callable[[], Coroutine[None, None, A]]
"""A callable that makes a coroutine; a bare one would stay unawaited if cancelled early."""
Spawn = Callable[[Coroutine[None, None, None]], "asyncio.Future[None]"]
"""Starts a child task; one that is started while the block is ending is cancelled at once."""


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


async def both(first: Work[A], second: Work[B]) -> tuple[A, B]:
    """Run two async functions concurrently, and return both results.

    The first error is raised as it is, and cancels the other function.
    """
    one, two = await _together([first, second])
    return cast("A", one), cast("B", two)


async def each(
    items: Sequence[A], work: Callable[[A], Coroutine[None, None, None]], at_once: int = AT_ONCE_MAX
) -> None:
    """Do some work for each item, a few at a time: a slow one does not delay the others.

    The first error is raised as it is, and cancels the rest.
    """
    if not items:
        return
    waiting = iter(items)

    async def some() -> None:
        for item in waiting:
            await work(item)

    await _together([some] * min(at_once, len(items)))


async def _together(works: Sequence[Work[object]]) -> list[object]:
    """Run async functions concurrently, and return their results or raise the first error."""
    errors: list[Exception] = []

    async def run(work: Work[object]) -> object:
        # Keep the error from the TaskGroup. A group that is cancelled while a child fails raises
        # only the failure, so a caller that retries would never end.
        try:
            return await work()
        except Exception as error:
            errors.append(error)
            for task in tasks:  # cancel one step later, as a TaskGroup does
                asyncio.get_running_loop().call_soon(task.cancel)
            return None

    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(run(work)) for work in works]
    if errors:
        raise errors[0]
    return [task.result() for task in tasks]


async def outliving(spawn: Spawn, work: Work[A]) -> A:
    """Run a function to its end even if the caller is cancelled, and return its result."""
    result: asyncio.Future[A] = asyncio.get_running_loop().create_future()

    async def settle() -> None:
        try:
            value = await work()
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
        event, self._event = self._event, asyncio.Event()
        event.set()

    async def wait(self, timeout: float) -> bool:
        """Wait for the next `ring`, at most `timeout` seconds; False if none came."""
        event = self._event
        try:
            async with asyncio.timeout(timeout):
                await event.wait()
        except TimeoutError:
            return False
        return True
