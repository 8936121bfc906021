"""Each node's usage over the last hour, and its sum over nodes.

A node samples itself and sends nothing. Whoever draws a chart fetches the samples that it does not
have yet, and adds them to its `Sum`. Steps are numbered by the wall clock of the node that asks.
"""

from __future__ import annotations

import asyncio
import operator
from collections import deque
from collections.abc import Awaitable, Callable, Iterable

from peerdisco.node.status.usage import Usage
from peerdisco_common.codec import Message
from peerdisco_common.rest.activity import Point

STEP_S = 15.0
STEPS_MAX = 240
VALUES = Point.__struct_fields__[2:]
"""The meaning of the values of a sample; later releases may append some."""


class SamplesWanted(Message, frozen=True, array_like=True):
    """Asks for the samples of the steps after `after`, up to `until`.

    Attributes:
        now: The caller's wall time, by which the steps are shifted if the clocks differ.
    """

    after: int
    until: int
    now: float


class UsageSample(Message, frozen=True, array_like=True):
    """The VALUES of one node in the step that ends at `step * STEP_S`."""

    step: int
    values: tuple[float, ...]


class Samples(Message, frozen=True, array_like=True):
    """The samples of one node, oldest first."""

    samples: tuple[UsageSample, ...] = ()


class Sampler:
    """The samples of this node.

    Attributes:
        latest: The usage at the last sample, or at the start.
    """

    def __init__(
        self, usage: Callable[[], Awaitable[Usage]], wall_time: Callable[[], float]
    ) -> None:
        self._usage = usage
        self._wall_time = wall_time
        self._samples: deque[UsageSample] = deque(maxlen=STEPS_MAX)
        self.latest = Usage(at=wall_time())

    async def run(self) -> None:
        """Take samples until cancelled."""
        now = asyncio.get_running_loop().time
        began = now()
        while True:
            wall = self._wall_time()
            await asyncio.sleep((round(wall / STEP_S) + 1) * STEP_S - wall)
            usage = await self._usage()
            step = round(usage.at / STEP_S)
            while self._samples and self._samples[-1].step >= step:  # the clock was set back
                self._samples.pop()
            self._samples.append(UsageSample(step, _values(self.latest, usage, now() - began)))
            self.latest, began = usage, now()

    def samples(self, wanted: SamplesWanted) -> Samples:
        """The wanted samples, with their steps shifted to the caller's clock."""
        shift = round((wanted.now - self._wall_time()) / STEP_S)
        after, until = wanted.after - shift, wanted.until - shift
        chosen = (one for one in self._samples if after < one.step <= until)
        return Samples(tuple(UsageSample(one.step + shift, one.values) for one in chosen))


def _values(before: Usage, after: Usage, seconds: float) -> tuple[float, ...]:
    def rate(*counters: str) -> float:
        grown: float = sum(getattr(after, name) - getattr(before, name) for name in counters)
        return round(max(grown, 0) / seconds, 4)

    values = {
        "slots": after.slots,
        "slots_busy": rate("slots_busy_s"),
        "tasks_done": rate("attempts_succeeded"),
        "tasks_failed": rate("attempts_failed_transiently", "attempts_failed_permanently"),
        "read_bytes": rate("read_bytes"),
        "written_bytes": rate("shuffled_bytes", "result_bytes"),
        "cpus_used": rate("node_cpu_s", "tasks_cpu_s"),
        "memory_bytes": after.node_memory_bytes + after.tasks_memory_bytes,
    }
    return tuple(float(values[name]) for name in VALUES)


class Sum:
    """The samples of some nodes, added up by step. It keeps those of nodes that are gone."""

    def __init__(self) -> None:
        self._totals: dict[int, tuple[int, tuple[float, ...]]] = {}
        self._reached: dict[str, int] = {}

    def reached(self, node: str, until: int) -> int:
        """The last step with a sample from a node, or the start of the hour before `until`."""
        return self._reached.get(node, until - STEPS_MAX)

    def add(self, node: str, samples: Iterable[UsageSample]) -> None:
        """Add a node's samples to the totals, skipping those that were added before."""
        for sample in samples:
            if sample.step > self._reached.get(node, -1) and len(sample.values) >= len(VALUES):
                nodes, totals = self._totals.get(sample.step) or (0, (0.0,) * len(VALUES))
                self._totals[sample.step] = (
                    nodes + 1,
                    tuple(map(operator.add, totals, sample.values)),
                )
                self._reached[node] = sample.step

    def keep(self, until: int) -> None:
        """Forget samples more than an hour older than the step `until`."""
        if any(step > until for step in self._totals):  # the clock was set back
            self._totals, self._reached = {}, {}
        oldest = until - STEPS_MAX
        self._totals = {step: one for step, one in self._totals.items() if step > oldest}
        self._reached = {node: step for node, step in self._reached.items() if step > oldest}

    def points(self) -> tuple[Point, ...]:
        """The sums as points of a chart, oldest first."""
        return tuple(
            Point(at=step * STEP_S, nodes=nodes, **dict(zip(VALUES, totals, strict=True)))
            for step, (nodes, totals) in sorted(self._totals.items())
        )
