"""The driver that runs a `DispatcherCore` on the event loop.

It executes the calls that the core starts, and sends the core's requests to the coordinator.
Requests go out a few times per second, and sooner when the core needs permits. `core.py` explains
the design.
"""

import asyncio
import math
from collections import deque
from contextvars import Context

from peerdisco.spec.calls.call_limits import ASK_S
from peerdisco.worker.calls.call import Call, Callee
from peerdisco.worker.calls.classification import classify
from peerdisco.worker.calls.core import DispatcherCore, State
from peerdisco_common.background import Spawn, background, loop_time, set_within
from peerdisco_common.backoff import Backoff

ASK_S_MIN = 0.02
NEWS_S = 0.01
"""The minimum interval, in seconds, between deliveries of results to the task's thread."""


class Dispatcher:
    """Executes a task's calls on the event loop, and communicates with the coordinator.

    The task's own thread only calls `offer` and reads the public attributes.

    Attributes:
        news: An event that is set when the task's thread may have work to do.
        is_over: Whether the dispatcher has stopped.
        failure: The exception that stopped the dispatcher, if any.
    """

    def __init__(self, callee: Callee, core: DispatcherCore) -> None:
        self._callee = callee
        self._host = callee.host
        self._core = core
        self._offered: deque[Call | None] = deque()
        self._is_admission_scheduled = False
        self._next_dispatch: asyncio.Handle | None = None
        self._wake_timer: asyncio.TimerHandle | None = None
        self._news_timer: asyncio.TimerHandle | None = None
        self._needs_grant = asyncio.Event()
        self._spawn: Spawn | None = None
        self.news = self._host.event()
        self.is_over = False
        self.failure: BaseException | None = None

    def offer(self, call: Call | None) -> None:
        """Queue an item, or None after the last item. This may be called from any thread."""
        self._offered.append(call)
        if not self._is_admission_scheduled:
            self._is_admission_scheduled = True
            self._host.soon(self._admit)

    def end_slice(self) -> None:
        self._core.end_slice(loop_time())

    def abandon(self) -> None:
        self._core.abandon(loop_time())
        self._needs_grant.set()

    async def run(self) -> None:
        """Run calls and exchange messages with the coordinator until all calls have ended."""
        try:
            async with background() as self._spawn:
                try:
                    await self._exchange_all()
                # For example, a `per_process` constructor has failed.
                except (Exception, SystemExit) as error:
                    self.failure = error
                finally:
                    self._spawn = None
        except BaseExceptionGroup as group:
            self.failure = group.exceptions[0]
        # Without a failure, the task would treat its partial results as complete.
        except asyncio.CancelledError:
            self.failure = RuntimeError("a call has cancelled other tasks of the event loop")
            raise
        finally:
            if self._wake_timer is not None:
                self._wake_timer.cancel()
            self._core.window.hand_over()
            self.is_over = True
            self.news.set()

    async def _exchange_all(self) -> None:
        core = self._core
        backoff = Backoff(2 * ASK_S_MIN, ASK_S)
        while core.state is not State.ENDED:
            exchange = core.next_request(loop_time())
            self._needs_grant.clear()
            grant = await self._host.exchange(exchange.request)
            pause_s = backoff.next()
            if grant is None:
                await asyncio.sleep(pause_s)
                continue
            core.take_results(exchange, grant, loop_time())
            if exchange.request.is_last:
                return
            received_at = loop_time()
            if core.window.ready:  # a task whose results are all remembered builds nothing
                await self._callee.build()
            core.take_permits(exchange, grant, received_at)
            self._dispatch()
            self._announce()
            if grant.share != exchange.request.share or grant.values:  # more is likely to follow
                backoff.reset()
                pause_s = ASK_S_MIN
            if core.state is not State.STORING:
                await asyncio.sleep(ASK_S_MIN)
                wait_s = min(pause_s - ASK_S_MIN, core.store_in_s(loop_time()))
                await set_within(self._needs_grant, wait_s)

    def _admit(self) -> None:
        self._is_admission_scheduled = False
        while self._offered:
            self._core.add(self._offered.popleft(), loop_time())
        self._after_event()

    def _after_event(self) -> None:
        self._dispatch()
        self._announce()
        if self._core.needs_grant(loop_time()):
            self._needs_grant.set()

    def _dispatch(self) -> None:
        """Start at most one call, and schedule the next dispatch.

        A call might block the event loop, so the next permit's expiry is checked only afterwards.
        """
        if self._spawn is None or self._next_dispatch is not None:
            return
        loop = asyncio.get_running_loop()
        now = loop.time()
        batch = self._core.begin_call(now)
        if batch:
            Context().run(self._spawn, self._call(batch))
            self._next_dispatch = loop.call_soon(self._dispatch_next)
            return
        wake_at = self._core.wake_at(now)
        if wake_at < (self._wake_timer.when() if self._wake_timer else math.inf):
            if self._wake_timer is not None:
                self._wake_timer.cancel()
            self._wake_timer = loop.call_at(wake_at, self._wake)

    def _dispatch_next(self) -> None:
        self._next_dispatch = None
        self._dispatch()

    def _wake(self) -> None:
        self._wake_timer = None
        self._after_event()

    async def _call(self, batch: list[Call]) -> None:
        try:
            stored = await self._callee.run(batch)
        # This includes SystemExit, and a cancellation caused by the user's code.
        except BaseException as error:
            if self._spawn is None:
                raise
            self._core.call_raised(
                batch, error, classify(error, self._host.wall_time()), loop_time()
            )
        else:
            self._core.call_returned(batch, stored, loop_time())
        self._after_event()

    def _announce(self) -> None:
        if self._news_timer is None:
            self._news_timer = asyncio.get_running_loop().call_later(NEWS_S, self._hand_over)

    def _hand_over(self) -> None:
        self._news_timer = None
        self._core.window.hand_over()
        self.news.set()
