"""`Dispatcher`: begins a task's calls when the coordinator allows it, on the event loop.

It asks a few times a second, and at once when it runs short of something. Next: `window.py` for the
items, `permits.py`, and `call.py` for one try.
"""

from __future__ import annotations

import asyncio
import math
from collections import deque
from contextvars import Context

from peerdisco.spec.call_limits import (
    ASK_S,
    MESSAGE_BYTES_MAX,
    STORE_S,
    UNSTORED_S_MAX,
    CallGrant,
    CallLimits,
    CallRequest,
    Result,
)
from peerdisco.worker.calls.call import Call, Callee
from peerdisco.worker.calls.permits import Permits
from peerdisco.worker.calls.refusals import pause_after_refusal, pause_asked
from peerdisco.worker.calls.window import Window
from peerdisco_common.background import Spawn, background, set_within

ASK_S_MIN = 0.02
NEWS_S = 0.01
"""Results are handed to the task's thread this often at most."""
DRAIN_S = 0.5
"""A task offers its slot if its last calls take longer than this, or are likely to."""
SLICE_CALLS = 20
"""A slice takes at least this many times as long as a call."""
ABANDONED_S_MAX = 30.0
"""How long a task that needs no more results waits for calls in flight, to remember them."""


class Dispatcher:
    """The event loop's half of a `Caller`, whose thread calls `offer` and reads the attributes.

    Attributes:
        news: Set when that thread may have something to do.
        failure: What has ended all calls, once it `is_over`.
    """

    def __init__(self, callee: Callee, limits: CallLimits, slice_s: float) -> None:
        self._callee, self._host = callee, callee.host
        self._limits, self._slice_s = limits, slice_s
        self._offered: deque[Call | None] = deque()
        self._pausing: dict[Call, asyncio.TimerHandle] = {}
        self._unstored: deque[tuple[float, Result]] = deque()
        self._in_flight: dict[Call, float] = {}
        """When each call has begun."""
        self._requests = 0
        self._call_s = 0.0
        self._paused_until = self._store_at = -math.inf
        self._began = self._end_at = self._dispatch_at = self._drains_at = math.inf
        self._is_offered = self._is_beginning = self._is_announced = self._is_spent = False
        self._is_short = asyncio.Event()
        self._spawn: Spawn | None = None
        self.window, self.permits = Window(), Permits()
        self.news = self._host.event()
        self.is_over = False
        self.failure: BaseException | None = None

    def offer(self, call: Call | None) -> None:
        """Add an item, or None after the last; from any thread."""
        self._offered.append(call)
        if not self._is_offered:
            self._is_offered = True
            self._host.soon(self._admit)

    def cut(self) -> None:
        """End the slice now."""
        self._began = -math.inf

    def abandon(self) -> None:
        """Begin no further call, since the task needs no more results."""
        self._end_at = _now() + ABANDONED_S_MAX * self._callee.remembers
        while self._pausing:
            self._pausing.popitem()[1].cancel()
        self.window.clear()
        self._is_short.set()

    async def run(self) -> None:
        """Exchange with the coordinator until all calls have ended."""
        try:
            async with background() as self._spawn:
                try:
                    await self._exchange_all()
                except (Exception, SystemExit) as error:  # such as that of a constructor
                    self.failure = error
                finally:
                    self._spawn = None
        except BaseExceptionGroup as group:
            self.failure = group.exceptions[0]
        except asyncio.CancelledError:  # else the task would take the results so far for all
            self.failure = RuntimeError("a call has cancelled other tasks of the event loop")
            raise
        finally:
            self.window.hand_over()
            self.is_over = True
            self.news.set()

    # Calls.

    def _admit(self) -> None:
        self._is_offered, window = False, self.window
        while self._offered and not window.has_all:
            if (call := self._offered.popleft()) is None:
                window.has_all = True
            else:
                window.add(call)
        self._go_on()

    def _go_on(self) -> None:
        self._dispatch()
        self._announce()
        is_served = self.window.ready and self.permits.next_at(_now()) < math.inf
        if len(self._in_flight) < max(1, self.permits.share) and not is_served:
            self._is_short.set()

    def _dispatch(self) -> None:
        """Begin the next call if it may: one at a time, since it might block the loop."""
        is_free = len(self._in_flight) < self.permits.share and not self._is_beginning
        if not (is_free and self._spawn and self.window.may_begin()):
            return
        now = _now()
        if self._unstored and now > self._unstored[0][0] + UNSTORED_S_MAX:
            return
        if (at := self.permits.next_at(now)) <= now:
            self.permits.use()
            self._in_flight[call := self.window.begin()] = now
            self._began, self._is_beginning = min(self._began, now), True
            Context().run(self._spawn, self._try(call))
            asyncio.get_running_loop().call_soon(self._dispatch_next)  # after its first step
        elif at < self._dispatch_at:
            self._dispatch_at = at
            asyncio.get_running_loop().call_at(at, self._dispatch_when_due)

    def _dispatch_next(self) -> None:
        self._is_beginning = False
        self._dispatch()

    def _dispatch_when_due(self) -> None:
        self._dispatch_at = math.inf
        self._dispatch()

    async def _try(self, call: Call) -> None:
        stored, call.error = b"", None
        try:
            stored = await self._callee.run(call)
        except BaseException as error:  # also SystemExit, and a cancellation of the user's own
            if self._spawn is None:
                raise
            call.error = error
        now = _now()
        began = self._in_flight.pop(call)
        self._call_s += (now - began - self._call_s) * (0.1 if self._call_s else 1.0)
        pause_s = None if call.error is None else self._pause_after(call, call.error, now)
        if pause_s is not None and self._end_at == math.inf:
            self._pausing[call] = asyncio.get_running_loop().call_later(pause_s, self._retry, call)
        else:
            self.window.finish(call)
            if stored:
                self._unstored.append((now, Result(call.key, stored, call.stored_arguments)))
            else:
                self.window.forget(call.key)
        self._go_on()

    def _pause_after(self, call: Call, error: BaseException, now: float) -> float | None:
        """How long an item waits for its next try; None if it has failed."""
        if (asked_s := pause_asked(error, self._host.wall_time())) is None:
            return self._callee.pause_before_retry(call, error)
        self.window.counts["refused"] += not call.refusals
        call.refusals += 1
        pause_s = pause_after_refusal(error, call.refusals, asked_s)
        if asked_s and pause_s is not None:
            self._paused_until = max(self._paused_until, now + asked_s)
        if now < self._paused_until or not self.permits.are_paced:
            self.permits.void()
        return pause_s

    def _retry(self, call: Call) -> None:
        del self._pausing[call]
        self.window.retry(call)
        self._go_on()

    def _announce(self) -> None:
        def hand_over() -> None:
            self._is_announced = False
            self.window.hand_over()
            self.news.set()

        if not self._is_announced:
            self._is_announced = True
            asyncio.get_running_loop().call_later(NEWS_S, hand_over)

    # The exchange.

    async def _exchange_all(self) -> None:
        pause_s = ASK_S_MIN
        while _now() < self._end_at + ABANDONED_S_MAX:
            if self._slice_s and (self._is_spent or self.window.is_cut or self._is_slice_over()):
                moments = self.permits.keep(len(self.window.ready), _now()) * self.permits.are_paced
                self.window.cut(moments, may_call=not self._is_spent)
            asked = self.window.wanting()
            asked_at = _now()
            request = self._request(asked, asked_at)
            self._is_short.clear()
            grant = await self._host.exchange(request)
            pause_s = min(2 * pause_s, ASK_S)
            if grant is None:
                await asyncio.sleep(pause_s)
                continue
            if request.is_last:
                return
            await self._take(grant, request, asked, asked_at)
            if grant.share != request.share or grant.values:  # more is likely to follow
                pause_s = ASK_S_MIN
            if not self._has_ended():
                await asyncio.sleep(ASK_S_MIN)
                store_s = self._store_at - _now() if self._unstored else math.inf
                await set_within(self._is_short, min(pause_s - ASK_S_MIN, store_s))

    def _is_slice_over(self) -> bool:
        """The rest of a batch waits for the task's last calls, so these must be brief by now."""
        now = _now()
        last_s = max(self._call_s, now - next(iter(self._in_flight.values()), now))
        least_s = SLICE_CALLS * last_s if self._limits.concurrency else 0.0
        return now - self._began >= max(self._slice_s, least_s)

    def _has_ended(self) -> bool:
        is_idle = not (self._in_flight or self.window.waiting or self._pausing)
        return (is_idle and self.window.has_all) or _now() >= self._end_at

    def _request(self, asked: list[Call], now: float) -> CallRequest:
        window, has_ended = self.window, self._has_ended()
        results, size = list[Result](), 0
        for _, result in self._unstored if has_ended or now >= self._store_at else ():
            if size < MESSAGE_BYTES_MAX:
                results.append(result)
                size += len(result.value) + len(result.arguments)
        window.hand_over()
        self._requests += 1
        if has_ended and len(results) == len(self._unstored):
            step, number = self._limits.step, self._requests
            return CallRequest(step, number, window.tally, results=tuple(results), is_last=True)
        if window.has_all:
            self.permits.share = min(self.permits.share, len(self._in_flight) + window.waiting)
        if window.has_all and self._limits.concurrency and not window.waiting:
            is_brief = 0 < self._call_s < DRAIN_S
            self._drains_at = min(self._drains_at, now + DRAIN_S * is_brief)
        return CallRequest(
            self._limits.step,
            self._requests,
            window.tally,
            len(self._in_flight),
            self.permits.share,
            self.permits.keep(min(len(window.ready), len(asked)), now),
            len(asked),
            self._call_s,
            max(0.0, self._paused_until - now),
            tuple(one.key for one in asked) if self._callee.remembers else (),
            tuple(window.held),
            tuple(results),
            is_draining=now >= self._drains_at,
            is_stuck=self._is_spent and bool(window.waiting) and not window.is_cut,
        )

    async def _take(
        self, grant: CallGrant, request: CallRequest, asked: list[Call], asked_at: float
    ) -> None:
        if grant.is_lost:
            raise ConnectionError("the job has given this attempt up")
        now, self._is_spent = _now(), grant.is_spent
        for _ in request.results:
            self.window.forget(self._unstored.popleft()[1].key)
        oldest_at = self._unstored[0][0] if self._unstored else math.inf
        if self._store_at <= asked_at <= oldest_at:  # a response may have taken long
            self._store_at = min(now + grant.store_in_s, oldest_at + STORE_S)
        if self._callee.remembers:
            self.window.sort(asked, grant)
        if self.window.ready:  # a task whose results are all remembered builds nothing
            await self._callee.build()
        self.permits.add(grant, asked_at, now)
        if now < self._paused_until:
            self.permits.void()
        self._dispatch()
        self._announce()


def _now() -> float:
    return asyncio.get_running_loop().time()
