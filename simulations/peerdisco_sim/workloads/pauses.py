"""A workload that runs jobs while an operator pauses and resumes up to all but one node.

Whatever is paused, every job must have the correct result. A paused node must request no tasks; at
the end, all are resumed.
"""

import asyncio
from collections.abc import Mapping

from peerdisco.node.assembly import Node
from peerdisco_sim.checkers.taps import before
from peerdisco_sim.run.client import Client, ClientError, Refused
from peerdisco_sim.run.schedule import Value
from peerdisco_sim.workloads.batch import BatchWork
from peerdisco_sim.workloads.work import API, RECOVERY_TIMEOUT_S

PAUSE_S = 4.0
RETRY_FOR_S = 10.0
GRACE_S = 1.0
"""The time after its pause in which a node may still send a request that it had prepared."""


class PausedWork(BatchWork):
    """Runs word counts while an operator pauses and resumes nodes."""

    def __init__(self, params: Mapping[str, Value]) -> None:
        super().__init__("wordcount", params)
        self._since: dict[str, float] = {}
        """When each paused node was asked to pause."""

    async def work(self) -> None:
        self.arena.observe(self._observe)
        async with asyncio.TaskGroup() as group:
            group.create_task(self._operate())
            group.create_task(super().work())

    async def _operate(self) -> None:
        client = self.client()
        draws = self.draws("operator")
        names = list(self.arena.cluster.names)
        while not self.stopping:
            name = draws.choice(names)
            if name in self._since:
                await self._resume(client, name, RETRY_FOR_S)
            elif len(self._since) < len(names) - 1:
                await self._pause(client, name)
            await self.pause(draws, PAUSE_S)
        await self.recovered()
        for name in list(self._since):
            if not await self._resume(client, name, RECOVERY_TIMEOUT_S) and name in self.arena.up:
                self.wrong("L1 node stays paused", name)

    async def _pause(self, client: Client, name: str) -> None:
        self._since[name] = self.now  # note it before the request, whose response may be lost
        if await self._ask(client, name, "pause", RETRY_FOR_S):
            self._since[name] = self.now

    async def _resume(self, client: Client, name: str, retry_for_s: float) -> bool:
        since = self._since.pop(name)
        if await self._ask(client, name, "resume", retry_for_s):
            return True
        self._since[name] = since
        return False

    async def _ask(self, client: Client, name: str, action: str, retry_for_s: float) -> bool:
        path = f"{API}/nodes/{name}/{action}"
        try:
            await client.request("POST", path, retry_for_s=retry_for_s, repeatable=True)
        except Refused:  # two nodes have that name: a machine has lost its disk
            return action == "resume"
        except ClientError:
            return False
        self.operations += 1
        return True

    def _observe(self, name: str, node: Node) -> None:
        def requests(_: object, slots: int) -> None:
            since = self._since.get(name, self.now)
            if slots and node.pauses.own is not None and self.now > since + GRACE_S:
                detail = f"{slots} slots of {name}, paused for {self.now - since:.0f} s"
                self.wrong("J9 paused node requests tasks", detail, name)

        before(node.coordination.agent._heartbeats, "_heartbeat", requests)
