"""Records each node's resource usage over the last hour, for the charts of the web UI.

Time is divided into *steps* of `STEP_S` seconds. Each node samples its own usage once per step, and
sends nothing by itself. A node that draws a chart fetches the samples that it lacks, and adds them
to its `Sum`. The steps are numbered according to that node's clock.
"""

import asyncio
import operator
from collections import deque
from collections.abc import Awaitable, Callable, Iterable

from peerdisco.node.status.usage import Usage
from peerdisco_common.background import loop_time
from peerdisco_common.codec import Message
from peerdisco_common.rest.activity import Point

STEP_S = 15.0
STEPS_MAX = 240
VALUES = Point.__struct_fields__[2:]
"""The names of the values in a sample. Later releases may append further values."""


class SamplesWanted(Message, frozen=True, array_like=True):
    """A request for a node's resource usage samples in a range of time.

    Time is counted in steps of `STEP_S` seconds. The range begins after step `after`, and ends with
    step `until`.

    Attributes:
        now: The caller's wall time. If the clocks differ, the step numbers are shifted to match.
    """

    after: int
    until: int
    now: float


class UsageSample(Message, frozen=True, array_like=True):
    """One node's resource usage during one sampling interval, which ends at `step * STEP_S`."""

    step: int
    values: tuple[float, ...]


class Samples(Message, frozen=True, array_like=True):
    """The resource usage samples of one node, oldest first."""

    samples: tuple[UsageSample, ...] = ()


class Sampler:
    """Samples this node's resource usage at fixed intervals, and keeps the last hour's samples.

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
        began = loop_time()
        while True:
            wall = self._wall_time()
            await asyncio.sleep((round(wall / STEP_S) + 1) * STEP_S - wall)
            usage = await self._usage()
            step = round(usage.at / STEP_S)
            while self._samples and self._samples[-1].step >= step:  # The clock was set back.
                self._samples.pop()
            self._samples.append(
                UsageSample(step, _compute_values(self.latest, usage, loop_time() - began))
            )
            self.latest = usage
            began = loop_time()

    def samples(self, wanted: SamplesWanted) -> Samples:
        """Return this node's resource usage samples for the time range in `wanted`.

        Their times are adjusted to the requesting node's clock.
        """
        shift = round((wanted.now - self._wall_time()) / STEP_S)
        shifted = (UsageSample(sample.step + shift, sample.values) for sample in self._samples)
        chosen = (sample for sample in shifted if wanted.after < sample.step <= wanted.until)
        return Samples(tuple(chosen))


def _compute_values(before: Usage, after: Usage, seconds: float) -> tuple[float, ...]:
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
    """Adds up the resource usage of several nodes for each sampling interval.

    Samples from nodes that have since left the cluster stay in the totals.
    """

    def __init__(self) -> None:
        self._totals: dict[int, tuple[int, tuple[float, ...]]] = {}
        self._reached: dict[str, int] = {}

    def reached(self, node: str, until: int) -> int:
        """Return the number of the last sampling interval for which a node's usage was added.

        If nothing was added for the node, return the interval an hour before `until`.
        """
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
        """Discard the usage totals from more than an hour before the sampling interval `until`."""
        if any(step > until for step in self._totals):  # The clock was set back.
            self._totals = {}
            self._reached = {}
        oldest = until - STEPS_MAX
        self._totals = {step: total for step, total in self._totals.items() if step > oldest}
        self._reached = {node: step for node, step in self._reached.items() if step > oldest}

    def points(self) -> tuple[Point, ...]:
        """Return the total resource usage in each sampling interval, oldest first, for a chart."""
        return tuple(
            Point(at=step * STEP_S, nodes=nodes, **dict(zip(VALUES, totals, strict=True)))
            for step, (nodes, totals) in sorted(self._totals.items())
        )
