"""Helpers for structured concurrency: child tasks that never outlive the block that owns them."""

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine, Sequence
from contextlib import asynccontextmanager
from typing import cast

AT_ONCE_MAX = 16
type Work[A] = Callable[[], Coroutine[None, None, A]]
"""A function that creates a coroutine. A coroutine passed directly would never be awaited if its
task were cancelled before it started, and Python would warn about that."""
type Spawn = Callable[[Coroutine[None, None, None]], asyncio.Future[None]]
"""Starts a child task. If its task group is already shutting down, returns a cancelled future."""


@asynccontextmanager
async def background() -> AsyncIterator[Spawn]:
    """Yield a function that starts child tasks. Tasks still running at the end are cancelled.

    As in any TaskGroup, an exception in a child ends the block, and exceptions are wrapped in an
    ExceptionGroup, including those that the block itself raises.
    """
    running: dict[asyncio.Task[None], None] = {}
    async with asyncio.TaskGroup() as group:

        def spawn(work: Coroutine[None, None, None]) -> asyncio.Future[None]:
            try:
                task = group.create_task(work)
            except RuntimeError:  # requests may still arrive while the group shuts down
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


async def both[A, B](first: Work[A], second: Work[B]) -> tuple[A, B]:
    """Run two async functions concurrently, and return both results.

    The first exception cancels the other function, and is raised without an ExceptionGroup.
    """
    first_result, second_result = await _together([first, second])
    return cast("A", first_result), cast("B", second_result)


async def each[A](
    items: Sequence[A], work: Callable[[A], Coroutine[None, None, None]], at_once: int = AT_ONCE_MAX
) -> None:
    """Await `work(item)` for every item, running up to `at_once` calls concurrently.

    The first exception cancels the remaining work, and is raised without an ExceptionGroup.
    """
    if not items:
        return
    waiting = iter(items)

    # All runners share one iterator, so a slow item does not hold up the items after it.
    async def some() -> None:
        for item in waiting:
            await work(item)

    await _together([some] * min(at_once, len(items)))


async def _together(works: Sequence[Work[object]]) -> list[object]:
    """Run async functions concurrently, and return their results or raise the first error."""
    errors: list[Exception] = []

    async def run(work: Work[object]) -> object:
        # Hide the error from the TaskGroup. A group that is cancelled while a child fails raises
        # only the failure. The cancellation would be lost, and a retrying caller would never end.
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


async def outliving[A](spawn: Spawn, work: Work[A]) -> A:
    """Run an async function in a task started with `spawn`, and return its result.

    The function runs to its end even if the caller is cancelled.
    """
    result: asyncio.Future[A] = asyncio.get_running_loop().create_future()

    async def settle() -> None:
        try:
            value = await work()
        except Exception as error:
            try_set_exception(result, error)
        else:
            try_set_result(result, value)

    spawn(settle()).add_done_callback(lambda _: result.cancel())
    return await result


def loop_time() -> float:
    """Return the time of the running event loop, which is virtual in the simulator."""
    return asyncio.get_running_loop().time()


async def yield_once(data: bytes) -> AsyncIterator[bytes]:
    """Turn bytes into a stream of one piece."""
    yield data


def try_set_result[A](future: asyncio.Future[A], result: A) -> None:
    """Set a future's result, unless the future is already done or its waiter has cancelled it."""
    if not future.done():
        future.set_result(result)


def try_set_exception[A](future: asyncio.Future[A], error: BaseException) -> None:
    """Like `try_set_result`, but set an exception."""
    if not future.done():
        future.set_exception(error)


async def set_within(event: asyncio.Event, timeout_s: float | None) -> bool:
    """Wait until the event is set. Return False if the timeout expires first."""
    try:
        async with asyncio.timeout(timeout_s):
            await event.wait()
    except TimeoutError:
        return False
    return True


class Bell:
    """Wakes all tasks that are waiting for it. Unlike an Event, it does not stay set."""

    def __init__(self) -> None:
        self._event = asyncio.Event()

    def ring(self) -> None:
        event, self._event = self._event, asyncio.Event()
        event.set()

    async def wait(self, timeout: float) -> bool:
        """Wait for the next `ring`. Return False if `timeout` seconds pass first."""
        return await set_within(self._event, timeout)
