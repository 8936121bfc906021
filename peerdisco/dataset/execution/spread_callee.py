"""Runs the calls of an async or call-limited function on other worker slots.

See `spreading.py`.

The task still decides when each call begins, retries it and remembers its result, so every limit
binds as before. Only the place of the call changes. Calls that overlap already, and mostly wait,
stay in the task: they move only while its process is the bottleneck.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Sequence
from concurrent.futures import BrokenExecutor, Future
from contextlib import AbstractAsyncContextManager, ExitStack, nullcontext
from time import monotonic, process_time
from typing import TYPE_CHECKING, Any

from peerdisco.dataset.execution import spreading
from peerdisco.dataset.execution.function_state import FunctionState
from peerdisco.dataset.execution.remote_calls import Form, Order, Outcome
from peerdisco.dataset.execution.spreading import Pace, TaskTies, measure, receive_events
from peerdisco.dataset.plan.python_steps import RowFunction
from peerdisco.functions.counters import increment_counter
from peerdisco.program import enums
from peerdisco.spec.call_limits import CallLimits
from peerdisco.spec.running_task import RUNNING
from peerdisco.worker.calls.call import Call, Callee
from peerdisco.worker.calls.caller import AHEAD_MAX

if TYPE_CHECKING:
    from peerdisco.dataset.execution.call_jobs import CallJob

BUSY_FRACTION_MIN = 0.5
"""A process is the bottleneck if it computes, or makes its only call, for this part of the time."""
IN_FLIGHT_S = 0.5
"""Without `concurrency`, a task keeps this much work for each slot in its call job."""
DELAY_S = 0.2
"""The time that a call spends on its way. The other calls in flight must take at least as long."""
JUDGED_S = 3.0
"""A call job is given up if, over this time, the task alone would have been mostly idle."""


def allow_spreading(
    step: RowFunction,
    operator: int,
    chains: int,
    ending: ExitStack,
    plain: Callee,
    limits: CallLimits,
) -> Callee:
    """Return a `Callee` that moves slow calls to other worker slots.

    Returns `plain` if the call limits or the step do not allow that.
    """
    # The coordinator permits such calls only one at a time in each task.
    is_serial = not limits.concurrency and (limits.rate or limits.max_calls)
    if is_serial or limits.concurrency == 1 or not spreading.may_spread(step):
        return plain
    # This stack is closed after the task has waited for its calls in flight.
    own_ending = ending.enter_context(ExitStack())
    return SpreadCallee(plain, limits, operator, chains, own_ending, FunctionState([step.function]))


class SpreadCallee(Callee):
    """Calls a function in this process, and switches to a call job if that should be faster."""

    def __init__(
        self,
        plain: Callee,
        limits: CallLimits,
        operator: int,
        chains: int,
        ending: ExitStack,
        state: FunctionState,
    ) -> None:
        super().__init__(
            plain.function,
            plain.host,
            plain.remembers,
            lists=plain.lists,
            takes_batches=plain.takes_batches,
        )
        assert RUNNING.facts is not None
        self._facts = RUNNING.facts
        self._limits = limits
        self._order = Order(self._facts.stage, (operator,), Form.CALLS, skips=False)
        self._chains = chains
        self._ending = ending
        self._state = state
        self._turn: AbstractAsyncContextManager[Any] = (
            nullcontext() if limits.concurrency else asyncio.Lock()
        )
        self._rows_left = 0
        self._setup_s: float | None = None
        self._window_s = spreading.WINDOW_S
        self._deciding = asyncio.Lock()
        self._is_movable = True
        self._job: CallJob | None = None
        self._sent: set[Future[Outcome | None]] = set()
        self._is_serial = False
        self._slots = 1
        self._outcomes = 0
        self._begin_window()

    def prepare(self, call: Call) -> None:
        self._rows_left += 1
        super().prepare(call)

    def _begin_window(self) -> None:
        self._ties = TaskTies(self._facts)
        self._began, self._began_cpu = monotonic(), process_time()
        self._calls = 0
        self._calls_s = 0.0

    async def _invoke(self, batch: Sequence[Call]) -> Any:
        if self._deciding.locked():  # Calls that block the loop would delay the decision.
            async with self._deciding:
                pass
        self._rows_left -= len(batch)
        if not self._calls:  # The functions have been built by now.
            self._state.add_built_objects()
        if self._job is not None:
            results = await self._call_elsewhere(self._job, batch)
            if results:
                return results[0]
        async with self._turn:
            began = monotonic()
            value = await super()._invoke(batch)
        if self._is_movable and self._job is None and not self._deciding.locked():
            await self._note_call(batch, value, monotonic() - began)
        return value

    async def _note_call(self, batch: Sequence[Call], value: Any, seconds: float) -> None:
        if self._setup_s is None:  # The first call may load a model.
            self._setup_s = seconds
            self._begin_window()
            return
        self._calls += 1
        self._calls_s += seconds
        passed_s = monotonic() - self._began
        if passed_s < self._window_s:
            return
        # An async function that blocks makes one call at a time, whatever its `concurrency`.
        self._is_serial = self._calls_s <= passed_s and not self._limits.rate
        busy_s = self._calls_s if self._is_serial else process_time() - self._began_cpu
        pace = Pace(1, min(busy_s, passed_s) / self._calls)
        is_bottleneck = busy_s >= BUSY_FRACTION_MIN * passed_s
        needed_s = 2 * (spreading.START_S + max(0.0, self._setup_s - seconds))
        rows_needed = min(len(batch) * pace.count_rows(needed_s), AHEAD_MAX // 2)
        is_enough = self._rows_left >= max(2, rows_needed)
        in_flight = self._limits.concurrency or math.inf
        hides_delay = (in_flight - 1) * pace.seconds >= DELAY_S
        if is_bottleneck and pace.is_slow and is_enough and hides_delay:
            pace.size = measure(self._argument(batch)) + measure(value)
            pace.state_size = self._state.size
            self._is_movable = not (self._ties.exist() or self._state.has_changed())
            self._window_s = min(2 * self._window_s, spreading.PAUSE_S_MAX)
            if pace.is_slow and self._is_movable:
                await self._open_job(pace)
        self._begin_window()

    async def _open_job(self, pace: Pace) -> None:
        def open_job() -> tuple[CallJob | None, int]:
            slots = spreading.count_slots(self._facts, self._chains)
            slots = min(slots, self._limits.concurrency or slots)
            if slots < 2:
                return None, slots
            return spreading.open_call_job(self._facts, self._order, slots, self._ending), slots

        async with self._deciding:
            self._job, self._slots = await self.host.in_thread(open_job)
        if self._job is not None and not self._limits.concurrency:
            self.share_min = self._slots * (1 + pace.count_rows(IN_FLIGHT_S))

    def _argument(self, batch: Sequence[Call]) -> Any:
        rows = [call.arguments_for_try()[0] for call in batch]
        return rows if self.takes_batches else rows[0]

    async def _call_elsewhere(self, job: CallJob, batch: Sequence[Call]) -> list[Any]:
        """Make one call in the call job, and return its result in a list.

        The list is empty if the call must be made in this process instead.
        """
        try:
            data = enums.dumps(self._argument(batch))
        except Exception:
            return []
        try:
            future = job.submit(data)
        except BrokenExecutor:
            self._stop_spreading()
            return []
        self._sent.add(future)
        ended = asyncio.Event()
        future.add_done_callback(lambda _: self.host.soon(ended.set))
        try:
            await ended.wait()
        finally:
            self._sent.discard(future)
        events = None if future.cancelled() else receive_events(future, self._facts)
        outcome = None if events is None else future.result()
        if events is None or outcome is None:
            self._stop_spreading()
            return []
        self._note_outcome(outcome)
        for name, count in outcome.counts.items():
            increment_counter(name, count)
        ((error, value),) = events
        if error is not None:
            raise error
        return [value]

    def _note_outcome(self, outcome: Outcome) -> None:
        self._outcomes += 1
        if self._outcomes <= self._slots:  # These have waited for processes to start.
            self._begin_window()
            return
        self._calls += 1
        self._calls_s += outcome.seconds if self._is_serial else outcome.cpu_s
        passed_s = monotonic() - self._began
        if passed_s >= JUDGED_S and self._calls >= 2 * self._slots:
            if self._calls_s < BUSY_FRACTION_MIN * passed_s:
                self._stop_spreading()
            self._begin_window()

    def _stop_spreading(self) -> None:
        self._job = None
        self._is_movable = False
        self.share_min = 0
        for future in list(self._sent):
            future.cancel()  # This succeeds only for a call that has not left the process.
