"""`Summing`: asks the nodes how much a stage has written under each label.

The log does not list the outputs of a large stage, so the tasks of the next follow from these sums
(`OutputsSummed`). Each node is asked once.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from operator import add

from peerdisco.node.coordination.ports import Ports
from peerdisco.node.coordination.scheduling.config import CoordinationConfig
from peerdisco.node.coordination.state.bundles import Holding, Placed, group_by_holder, members_of
from peerdisco.node.coordination.state.tasks import StageState
from peerdisco.node.runner.shuffle.client import decode_summed
from peerdisco.spec.bundle_messages import Sums

logger = logging.getLogger(__name__)


class Summing:
    """One round of asking all nodes for the sums of a stage's outputs.

    Attributes:
        lost: Tasks whose node does not have their index, or has not responded for too long.
    """

    def __init__(self, ports: Ports, config: CoordinationConfig) -> None:
        self._ports = ports
        self._config = config
        self._turn = asyncio.Lock()
        """Lets the event loop run between the responses, of which hundreds may arrive at once."""
        self._common = Sums()
        """The sums of all nodes with the same labels as the first node: the usual, fast case."""
        self._others: dict[int, list[int]] = {}
        self.lost: list[int] = []

    async def run(self, stage: StageState) -> Sums:
        """Collect the sums of a finished stage; they are incomplete if any task is lost."""
        held: dict[Holding, list[Placed]] = {}
        for _ in group_by_holder(stage, held):
            await asyncio.sleep(0)
        async with asyncio.TaskGroup() as group:
            for (node, _), tasks in held.items():
                group.create_task(self._ask(node, tasks))
        self._add_to_others(self._common)
        return Sums.of(self._others)

    async def _ask(self, node: str, tasks: list[Placed]) -> None:
        async with self._turn:
            members = members_of(tasks)
            await asyncio.sleep(0)
        loop, backoff = asyncio.get_running_loop(), self._config.backoff()
        deadline = loop.time() + self._config.sum_timeout_s
        while loop.time() < deadline and not self.lost:
            try:
                response = await self._ports.execution.shuffle.sum(node, members)
                async with self._turn:
                    summed = decode_summed(response)
                    self._add(summed.sums, summed.lost)
                    await asyncio.sleep(0)
            except OSError as error:
                logger.info("event=sum_failed node=%s error=%s", node, error)
                await asyncio.sleep(backoff.next())
            else:
                return
        if loop.time() >= deadline:
            self.lost += (member.task for member in members)

    def _add(self, sums: Sums, lost: Sequence[int]) -> None:
        self.lost += lost
        common = self._common
        if not common.labels:
            self._common = sums
        elif sums.labels == common.labels:
            sizes, records = (
                map(add, common.sizes, sums.sizes),
                map(add, common.records, sums.records),
            )
            self._common = Sums(common.labels, tuple(sizes), tuple(records))
        else:
            self._add_to_others(sums)

    def _add_to_others(self, sums: Sums) -> None:
        for label, size, records in zip(sums.labels, sums.sizes, sums.records, strict=True):
            total = self._others.setdefault(label, [0, 0])
            total[0] += size
            total[1] += records
