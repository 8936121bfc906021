"""Provides the event loop on which a worker process runs calls that have call limits.

It implements `CallHost`, and lasts for all tasks of the process.
"""

import asyncio
import inspect
import threading
import time
import traceback
from collections import Counter
from collections.abc import Callable, Coroutine, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from contextvars import Context, copy_context
from functools import partial
from queue import SimpleQueue
from typing import Any

from peerdisco.spec.calls.call_limits import CallGrant, CallRequest
from peerdisco.worker.process.call_resources import exempt_thread_stack, raise_open_file_limit

CLOSE_S = 2.0
"""How long all `per_process` objects together may take to close."""
STACKS_MAX = 20


class EventLoop:
    """An asyncio event loop that runs a task's calls in a separate thread.

    The callback `ask` sends a request for permission to make calls, and waits for the response.
    """

    def __init__(self, ask: Callable[[CallRequest], CallGrant | None]) -> None:
        self._ask = ask
        raise_open_file_limit()
        self._loop = asyncio.new_event_loop()
        self._loop.set_default_executor(ThreadPoolExecutor(initializer=exempt_thread_stack))
        self._for_calls, self._for_asking = _Threads("call"), _Threads("limits")
        self._entered: dict[int, Any] = {}
        self._running: dict[Future[None], None] = {}
        self._thread = threading.Thread(target=self._run, name="peerdisco-calls", daemon=True)
        exempt_thread_stack()
        self._thread.start()

    def _run(self) -> None:
        asyncio.set_event_loop(self._loop)
        while True:
            with suppress(SystemExit, KeyboardInterrupt):  # of a task that a call has started
                return self._loop.run_forever()

    def start(self, work: Coroutine[Any, Any, None]) -> None:
        running = Context().run(asyncio.run_coroutine_threadsafe, work, self._loop)
        self._running[running] = None
        running.add_done_callback(self._running.pop)

    def soon(self, callback: Callable[[], None]) -> None:
        self._loop.call_soon_threadsafe(callback)

    def event(self) -> threading.Event:
        return threading.Event()

    def wall_time(self) -> float:
        return time.time_ns() / 1e9

    async def exchange(self, request: CallRequest) -> CallGrant | None:
        return await self._for_asking.run(partial(self._ask, request))

    async def in_thread[T](self, work: Callable[[], T]) -> T:
        return await self._for_calls.run(work)

    async def enter(self, made: Any) -> None:
        if hasattr(type(made), "__aenter__") and id(made) not in self._entered:
            await made.__aenter__()
            self._entered[id(made)] = made

    def close(self, objects: Iterable[Any]) -> None:
        """Close what `per_process` has built, and end the loop."""
        with suppress(TimeoutError):
            asyncio.run_coroutine_threadsafe(self._close(objects), self._loop).result(CLOSE_S)
            self._loop.call_soon_threadsafe(self._loop.stop)
            self._thread.join(CLOSE_S)
            self._for_calls.close()
            self._for_asking.close()
            if not self._thread.is_alive():
                self._loop.close()

    async def _close(self, objects: Iterable[Any]) -> None:
        for instance in objects:
            holder = instance.__self__ if inspect.ismethod(instance) else instance
            try:
                if id(instance) in self._entered:
                    await instance.__aexit__(None, None, None)
                elif close := getattr(holder, "aclose", None) or getattr(holder, "close", None):
                    is_plain = not inspect.iscoroutinefunction(close)
                    if inspect.isawaitable(
                        closing := await self.in_thread(close) if is_plain else close()
                    ):
                        await closing
            except Exception:
                traceback.print_exc()

    def stacks(self) -> str:
        """Return the stacks of the waiting calls in `faulthandler`'s format.

        This is thread-safe.
        """
        counts = Counter(
            "".join(reversed(list(_frames(task)))) for task in asyncio.all_tasks(self._loop)
        )
        calls = [
            (stack, count) for stack, count in counts.most_common() if " in _invoke\n" in stack
        ]
        return "".join(f"Calls {count}:\n{stack}\n" for stack, count in calls[:STACKS_MAX])


def _frames(task: asyncio.Task[Any]) -> Iterator[str]:
    awaited: Any = task.get_coro()
    while frame := getattr(awaited, "cr_frame", None) or getattr(awaited, "ag_frame", None):
        code = frame.f_code
        yield f'  File "{code.co_filename}", line {frame.f_lineno} in {code.co_name}\n'
        awaited = getattr(awaited, "cr_await", None) or getattr(awaited, "ag_await", None)


class _Threads:
    """A thread pool that grows as needed.

    If a call times out, its thread stays occupied until the call returns.

    The most recently used thread is reused first, so work that never overlaps stays in one thread.
    """

    def __init__(self, name: str) -> None:
        self._name = f"peerdisco-{name}"
        self._idle: list[SimpleQueue[Callable[[], None] | None]] = []

    async def run[T](self, work: Callable[[], T]) -> T:
        loop = asyncio.get_running_loop()
        context = copy_context()
        ended: asyncio.Future[tuple[Any, BaseException | None]] = loop.create_future()
        inbox = self._idle.pop() if self._idle else self._start()

        def settle(outcome: tuple[Any, BaseException | None]) -> None:
            self._idle.append(inbox)
            if not ended.done():
                ended.set_result(outcome)

        def perform() -> None:
            try:
                outcome: tuple[Any, BaseException | None] = context.run(work), None
            except BaseException as error:
                outcome = None, error
            with suppress(RuntimeError):  # the loop is closed
                loop.call_soon_threadsafe(settle, outcome)

        inbox.put(perform)
        value, error = await ended
        if error is not None:
            raise error
        result: T = value
        return result

    def _start(self) -> SimpleQueue[Callable[[], None] | None]:
        inbox: SimpleQueue[Callable[[], None] | None] = SimpleQueue()
        exempt_thread_stack()
        threading.Thread(target=_serve, args=(inbox,), name=self._name, daemon=True).start()
        return inbox

    def close(self) -> None:
        while self._idle:
            self._idle.pop().put(None)


def _serve(inbox: SimpleQueue[Callable[[], None] | None]) -> None:
    while (work := inbox.get()) is not None:
        work()
        del work
