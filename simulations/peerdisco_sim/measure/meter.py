"""Advances virtual time by the real CPU time that each simulated callback uses.

The time is measured with the thread's CPU clock.

A node handles nothing else until the callback's cost has elapsed in virtual time. The costs are
recorded, because a second run would measure different ones. A replay charges the recorded costs,
and is therefore exact. Each cost is stored in one byte, on a logarithmic scale with steps of 7 %.

Messages leave when a callback begins rather than when it ends, so latencies are slightly too low,
but throughput is accurate. Garbage collection is not charged, because it runs between callbacks.
"""

import asyncio
import heapq
import math
from collections.abc import Coroutine
from dataclasses import dataclass, field
from time import thread_time_ns
from typing import Any

from peerdisco_sim.world.loop import NodeLoop
from peerdisco_sim.world.world import World

STEP = 1.07
COST_S_MIN = 1e-6
COSTS_S = [COST_S_MIN * STEP**step for step in range(256)]
"""The cost that each byte value stands for; the largest is about half a minute."""
SLOWEST_KEPT = 10


class CostsExhausted(Exception):
    """Raised when a replay runs more callbacks than were recorded.

    This means that the replay has diverged from the recorded run.
    """


@dataclass(order=True, slots=True)
class Callback:
    """A slow callback: its CPU seconds, its virtual time, its node and its name."""

    cost_s: float
    at: float
    node: str
    name: str


@dataclass(slots=True)
class Meter:
    """Makes each simulated callback take virtual time, once `start` has been called.

    Attributes:
        recorded: The costs of an earlier run, to replay; empty to measure them.
        costs: What was charged, in the order of the callbacks.
        busy_s: CPU seconds of each node.
        slowest: The callbacks that took longest; `top` has them in order.
    """

    recorded: bytes = b""
    costs: bytearray = field(default_factory=bytearray)
    busy_s: dict[str, float] = field(default_factory=dict)
    slowest: list[Callback] = field(default_factory=list)

    def start(self, world: World) -> None:
        world.run_handle = self._replay if self.recorded else self._measure

    @property
    def top(self) -> list[Callback]:
        return sorted(self.slowest, reverse=True)

    def _measure(self, loop: NodeLoop, handle: asyncio.Handle) -> None:
        began = thread_time_ns()
        handle._run()
        cost_s = max((thread_time_ns() - began) * 1e-9, COST_S_MIN)
        step = round(math.log(cost_s / COST_S_MIN) / math.log(STEP))
        self._charge(loop, handle, min(step, len(COSTS_S) - 1))

    def _replay(self, loop: NodeLoop, handle: asyncio.Handle) -> None:
        if len(self.costs) == len(self.recorded):
            raise CostsExhausted
        handle._run()
        self._charge(loop, handle, self.recorded[len(self.costs)])

    def _charge(self, loop: NodeLoop, handle: asyncio.Handle, step: int) -> None:
        self.costs.append(step)
        cost_s = COSTS_S[step]
        loop.cost_s = COST_S_MIN  # a nonzero cost makes waiting callbacks run one by one
        loop.busy_until = max(loop.busy_until, loop.world.now + cost_s)
        name = loop.node.name
        self.busy_s[name] = self.busy_s.get(name, 0.0) + cost_s
        if len(self.slowest) < SLOWEST_KEPT:
            heapq.heappush(self.slowest, Callback(cost_s, loop.world.now, name, _name(handle)))
        elif cost_s > self.slowest[0].cost_s:
            heapq.heapreplace(self.slowest, Callback(cost_s, loop.world.now, name, _name(handle)))


def _name(handle: asyncio.Handle) -> str:
    """Return the name of a callback's function, or its coroutine stack if it runs a task."""
    callback = handle._callback  # type: ignore[attr-defined]  # private to asyncio
    owner = getattr(callback, "__self__", None)
    if not isinstance(owner, asyncio.Task):
        return getattr(callback, "__qualname__", repr(callback))
    names = []
    waiting: Coroutine[Any, Any, Any] | None = owner.get_coro()
    while (name := getattr(waiting, "__qualname__", None)) is not None:
        names.append(name)
        waiting = getattr(waiting, "cr_await", None)
    return " > ".join(names)
