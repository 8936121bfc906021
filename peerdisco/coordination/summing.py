"""`Summing`: asks the nodes how much a stage has written under each label.

The log does not list the outputs of a large stage, so the tasks of the next follow from these sums
(`OutputsSummed`). Each node is asked once.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from operator import add

from peerdisco.coordination.ports import Ports
from peerdisco.coordination.state.bundles import Placed, by_holder, members_of
from peerdisco.coordination.state.config import CoordinationConfig
from peerdisco.coordination.state.tasks import Stage
from peerdisco.execution.shuffle.client import decode_summed
from peerdisco.messages import Sums

logger = logging.getLogger(__name__)


class Summing:
    """One round of asking.

    Attributes:
        lost: Tasks whose node does not have their index, or has not responded for too long.
    """

    def __init__(self, ports: Ports, config: CoordinationConfig) -> None:
        self._ports = ports
        self._config = config
        self._turn = asyncio.Lock()
        """Hundreds of nodes respond at once, and the loop must go on between them."""
        self._totals: dict[tuple[int, ...], tuple[list[int], list[int]]] = {}
        """Sizes and records by their labels, which are the same for most nodes."""
        self.lost: list[int] = []

    async def run(self, stage: Stage) -> Sums:
        """The sums of a stage whose tasks are done; they are incomplete if any is lost."""
        async with asyncio.TaskGroup() as group:
            for (node, _), tasks in by_holder(stage).items():
                group.create_task(self._ask(node, tasks))
        totals: dict[int, list[int]] = {}
        for labels, (sizes, counts) in self._totals.items():
            for label, size, records in zip(labels, sizes, counts, strict=True):
                total = totals.setdefault(label, [0, 0])
                total[0] += size
                total[1] += records
            await asyncio.sleep(0)
        return Sums.of(totals)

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
        sizes, records = self._totals.get(sums.labels) or ([0] * len(sums.labels),) * 2
        self._totals[sums.labels] = (
            list(map(add, sizes, sums.sizes)),
            list(map(add, records, sums.records)),
        )
