"""The event loop on which a simulated worker makes rate-limited calls.

It implements the worker's `CallHost`. As in a real process, it is a separate loop, so calls
continue while the daemon is paused or the task's thread is busy. They stop when the process ends.
"""

import asyncio
import contextvars
from collections.abc import Awaitable, Callable, Coroutine
from typing import TYPE_CHECKING, Any

from peerdisco.spec.calls.call_limits import CallGrant, CallRequest, CallResponse
from peerdisco.spec.running_task import RUNNING, TaskFacts
from peerdisco.worker.messages import encode
from peerdisco_common.codec import decode
from peerdisco_sim.world.loop import NodeLoop

if TYPE_CHECKING:
    from peerdisco_sim.world.node import SimNode


class CallLoop(NodeLoop):
    """The event loop on which one simulated worker process makes its calls.

    Args:
        ask: Sends a frame to the node, and returns the response.
        wait: Lets the task's thread wait for some seconds.

    Attributes:
        task: The task that has last begun to make calls.
        is_draining: Whether that task has offered its slot.
        was_held_back: Whether that task has had to wait for the limits of its job.
        on_grant: Called when that task gets a grant, with the request and the time of its making.
        on_stop: Called when the process stops.
    """

    task: TaskFacts

    def __init__(
        self,
        node: SimNode,
        ask: Callable[[bytes], Awaitable[bytes]],
        wait: Callable[[float], None],
    ) -> None:
        super().__init__(node)
        self._ask = ask
        self._wait = wait
        self.is_draining = False
        self.was_held_back = False
        self.on_grant: Callable[[CallRequest, float], None] | None = None
        self.on_stop: Callable[[], None] | None = None

    def start(self, work: Coroutine[Any, Any, None]) -> None:
        assert RUNNING.facts is not None
        self.task = RUNNING.facts
        self.on_grant = None
        self.on_stop = None
        self.is_draining = False
        self.was_held_back = False
        self.create_task(work, context=contextvars.Context())

    def soon(self, callback: Callable[[], None]) -> None:
        self.call_soon(callback)

    def event(self) -> _Signal:
        return _Signal(self._wait)

    def wall_time(self) -> float:
        return self.node.wall_time()

    async def exchange(self, request: CallRequest) -> CallGrant | None:
        asked_at = self.world.now
        self.is_draining |= request.is_draining
        grant = decode(await self._ask(encode(request)), CallResponse).grant
        if grant is not None and request.waiting:
            self.was_held_back |= grant.is_paused or grant.interval_s > 0 or not grant.share
        if grant is not None and not grant.is_lost and self.on_grant is not None:
            self.on_grant(request, asked_at)
        return grant

    async def in_thread[T](self, work: Callable[[], T]) -> T:
        return await self.run_in_executor(None, work)

    async def enter(self, made: Any) -> None:
        """Do nothing: no simulated job has a `per_process` object to enter."""

    def bury(self) -> None:
        """Stop the event loop permanently, without even running `finally` blocks.

        Calling this again is harmless.
        """
        if not self.dead:
            self.world.graveyard.append((self, sorted(asyncio.all_tasks(self), key=hash)))
            self.dead = True
            if self.on_stop is not None:
                self.on_stop()


class _Signal:
    """A `Signal` (event) that never blocks, because simulated threads cannot block.

    Unless the signal is already set, `wait` spends its whole timeout in virtual time.
    """

    def __init__(self, wait: Callable[[float], None]) -> None:
        self._wait = wait
        self._is_set = False

    def set(self) -> None:
        self._is_set = True

    def clear(self) -> None:
        self._is_set = False

    def wait(self, timeout: float, /) -> None:
        if not self._is_set:
            self._wait(timeout)
