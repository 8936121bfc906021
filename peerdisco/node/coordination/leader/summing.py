"""`StageSummer`: asks the nodes how much a stage has written to each partition (label).

The log does not list the individual outputs of a large stage. The next stage's tasks are derived
from these totals instead, which are committed as `OutputsSummed`. Each node sums its own outputs.
"""

import asyncio
import logging
from collections.abc import Callable
from operator import add

from msgspec.structs import replace

from peerdisco.node.coordination.ports import Ports
from peerdisco.node.coordination.scheduling.config import CoordinationConfig
from peerdisco.node.coordination.scheduling.core import CoordinatorCore
from peerdisco.node.coordination.state.bundles import (
    BundleKey,
    Producer,
    group_by_holder,
    list_members,
)
from peerdisco.node.coordination.state.tasks import StageState
from peerdisco.node.runner.shuffle.client import decode_summed
from peerdisco.spec.messages.bundle_messages import Sums
from peerdisco_common.background import Spawn, loop_time

logger = logging.getLogger(__name__)


class StageSummer:
    """Collects the output size of each partition of a job's stages, in the background.

    One stage is handled at a time. `on_recorded` is called once the coordinator core has received
    the sizes, or has learned that outputs are lost.
    """

    def __init__(
        self, ports: Ports, config: CoordinationConfig, on_recorded: Callable[[], None]
    ) -> None:
        self._ports = ports
        self._config = config
        self._on_recorded = on_recorded
        self._task: asyncio.Future[None] | None = None
        self._current: tuple[int, int, list[str]] | None = None
        """The number and the `changes` counter of the stage that is being summed, and the nodes
        with outputs. Standbys can replace a dead node's outputs without changing the counter."""

    def update(self, core: CoordinatorCore, spawn: Spawn) -> asyncio.Future[None] | None:
        """Start collecting a stage's output sizes if needed, and cancel an outdated collection.

        Returns the task of a collection that this call has started.
        """
        number = core.outputs.find_stage_to_sum()
        wanted = None
        if number is not None:
            wanted = (number, core.draft.stages[number].changes, list(core.draft.segments_on))
        if wanted == self._current:
            return None
        if self._task is not None:
            self._task.cancel()
        self._current = wanted
        if number is None:
            return None
        stage = core.draft.stages[number]
        frozen_stage = replace(stage, tasks=list(stage.tasks))  # The draft keeps changing.
        self._task = spawn(self._sum_stage(core, number, frozen_stage))
        return self._task

    async def _sum_stage(self, core: CoordinatorCore, number: int, stage: StageState) -> None:
        summing = _SummingRound(self._ports, self._config)
        sums = await summing.run(stage)
        core.outputs.record_sums(number, stage.changes, sums, summing.lost)
        self._current = None
        self._on_recorded()


class _SummingRound:
    """One round of collecting the output sizes of a stage from the nodes that hold its outputs.

    Attributes:
        lost: The tasks whose output sizes are unavailable, because their node has lost the index or
            did not respond in time.
    """

    def __init__(self, ports: Ports, config: CoordinationConfig) -> None:
        self._ports = ports
        self._config = config
        self._cpu_lock = asyncio.Lock()
        """Serializes the CPU work, so that hundreds of responses cannot block the event loop."""
        self._common_sums = Sums()
        """The totals of the nodes with the same labels as the first, which is the common case."""
        self._totals_by_label: dict[int, list[int]] = {}
        """The [bytes, records] of each label, for all other nodes."""
        self.lost: list[int] = []

    async def run(self, stage: StageState) -> Sums:
        """Return the size of each partition that a finished stage has written.

        The sizes are incomplete if `self.lost` lists any tasks afterwards.
        """
        by_holder: dict[BundleKey, list[Producer]] = {}
        for _ in group_by_holder(stage, by_holder):
            await asyncio.sleep(0)
        async with asyncio.TaskGroup() as group:
            for (node, _), producers in by_holder.items():
                group.create_task(self._ask_node(node, producers))
        self._add_by_label(self._common_sums)
        return Sums.of(self._totals_by_label)

    async def _ask_node(self, node: str, producers: list[Producer]) -> None:
        async with self._cpu_lock:
            members = list_members(producers)
            await asyncio.sleep(0)
        backoff = self._config.backoff()
        deadline = loop_time() + self._config.sum_timeout_s
        # Once any task is lost, the totals will be discarded, so there is no point in retrying.
        while loop_time() < deadline and not self.lost:
            try:
                response = await self._ports.execution.shuffle.sum(node, members)
                async with self._cpu_lock:
                    summed = decode_summed(response)
                    self.lost += summed.lost
                    self._add(summed.sums)
                    await asyncio.sleep(0)
            except OSError as error:
                logger.info("event=sum_failed node=%s error=%s", node, error)
                await asyncio.sleep(backoff.next())
            else:
                return
        if loop_time() >= deadline:
            self.lost += (member.task for member in members)

    def _add(self, sums: Sums) -> None:
        common = self._common_sums
        if not common.labels:
            self._common_sums = sums
        elif sums.labels == common.labels:
            # With identical labels, the columns can be added without a dictionary lookup per label.
            self._common_sums = Sums(
                labels=common.labels,
                sizes=tuple(map(add, common.sizes, sums.sizes)),
                records=tuple(map(add, common.records, sums.records)),
            )
        else:
            self._add_by_label(sums)

    def _add_by_label(self, sums: Sums) -> None:
        for label, size, records in zip(sums.labels, sums.sizes, sums.records, strict=True):
            totals = self._totals_by_label.setdefault(label, [0, 0])
            totals[0] += size
            totals[1] += records
