"""`Summing`: collects from the nodes how much a stage has written under each label.

The log does not list the individual outputs of a large stage. The next stage's tasks are derived
from these totals instead, which are committed as `OutputsSummed`. Each node sums its own outputs.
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
    """One round of collecting the output sizes of a stage from the nodes that hold its outputs.

    Attributes:
        lost: The tasks whose node no longer has their output index, or did not respond in time.
    """

    def __init__(self, ports: Ports, config: CoordinationConfig) -> None:
        self._ports = ports
        self._config = config
        self._turn = asyncio.Lock()
        """Serializes the CPU work, so that hundreds of responses cannot block the event loop."""
        self._common = Sums()
        """The totals of the nodes with the same labels as the first, which is the common case."""
        self._others: dict[int, list[int]] = {}
        self.lost: list[int] = []

    async def run(self, stage: StageState) -> Sums:
        """Return the totals of a finished stage. They are incomplete unless `lost` is empty."""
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
        # Once any task is lost, the totals will be discarded, so there is no point in retrying.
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
            # With identical labels, the columns can be added without a dictionary lookup per label.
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
