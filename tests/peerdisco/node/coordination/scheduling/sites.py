"""Nodes with given resources, for the tests of task placement."""

import asyncio
from dataclasses import dataclass, field

from peerdisco.messages import RunOptions
from peerdisco.node.coordination import JobPhase
from peerdisco.spec.messages.stage_messages import Grouping, StageSpec
from peerdisco.spec.messages.task_messages import Assignment

GB = 1 << 30


@dataclass
class Run:
    """An attempt that has begun, and what else ran on its node then."""

    node: str
    task: Assignment
    devices: tuple[int, ...]
    began: float
    beside: list[Run] = field(repr=False)


class Site:
    """Starts nodes and jobs, and watches what runs. A task takes `seconds[job]`."""

    def __init__(self, world, pack):
        self.world, self.pack = world, pack
        self.runs: list[Run] = []
        self.seconds = {}

    async def start(self, name, slots=2, **equipment):
        self.world.equipment[name] = equipment
        await self.world.start(name, slots=slots)
        execution, here = self.world.nodes[name].execution, {}
        original = execution.run

        async def run(task, devices=()):
            one = Run(name, task, devices, self.world.now, [*here.values()])
            self.runs.append(one)
            here[id(one)] = one
            try:
                seconds = self.seconds.get(task.job, 0.3)
                await asyncio.sleep(seconds(task) if callable(seconds) else seconds)
                return await original(task, devices)
            finally:
                del here[id(one)]

        execution.run = run

    async def submit(self, name, tasks, stages=None, **options):
        stages = stages or [StageSpec("map", Grouping.SPLIT)]
        inputs = [f"raw://w{number} all" for number in range(tasks)]
        pack = self.pack(name, inputs, stages, wire=3, options=RunOptions(**options))
        await self.world.nodes["n0"].jobs.submit(pack)

    async def status(self, name):
        return await self.world.nodes["n0"].jobs.status(name)

    async def ready(self, *names):
        for name in names:
            async with asyncio.timeout(300):
                while (status := await self.status(name)).status is JobPhase.ACTIVE:  # noqa: ASYNC110 - virtual time
                    await asyncio.sleep(0.1)
            assert JobPhase.READY is status.status, status.error
        return status

    def of(self, job, stage=None):
        return [one for one in self.runs if one.task.job == job and stage in (None, one.task.stage)]

    def nodes(self, job, stage=None):
        return {one.node for one in self.of(job, stage)}

    def most(self, job):
        """How many of its tasks ran at a time on one node."""
        return max(1 + sum(other.task.job == job for other in one.beside) for one in self.of(job))
