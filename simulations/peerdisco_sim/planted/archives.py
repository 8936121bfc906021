"""Planted bugs that show only if a coordinator is replaced while it archives a job."""

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any

from peerdisco.node.coordination.catalog.fence import Fence
from peerdisco_dht.tags.messages import TagHead
from peerdisco_dht.tags.tags import TagInfo, Tags
from peerdisco_sim.campaign.swarm import with_late_archives
from peerdisco_sim.planted.bug import DURATION_S, bug, put, replaces
from peerdisco_sim.run.schedule import Schedule, Value, WorkloadSpec
from peerdisco_sim.workloads.turnover import SHORT_LEASES

SLOW_NETWORK = {"latency_s_min": 0.005, "latency_s_max": 0.03}
"""Archiving takes long enough on this network for a fault to strike in the middle."""


def _interrupt_archiving(seed: int, workload: str, knobs: Mapping[str, Value]) -> Schedule:
    schedule = Schedule(
        seed=seed,
        nodes=3,
        duration_s=DURATION_S,
        workloads=(WorkloadSpec(workload),),
        network=SLOW_NETWORK,
        knobs={**knobs},
    )
    return with_late_archives(schedule, every_s=6.0)


@bug("J16", schedule=lambda seed: _interrupt_archiving(seed, "repeats", {}))
def unfenced_archive() -> None:
    """Plant a bug that lets each coordinator write with operation IDs of its own."""
    put(Fence, "op_id", lambda *_: None)


@bug("B6", "B1", schedule=lambda seed: _interrupt_archiving(seed, "small_jobs", SHORT_LEASES))
def second_archive_collected() -> None:
    """Plant a bug that makes garbage collection miss an archive whose first write was cut off."""
    record = Tags.record
    list_blob_ids = Tags.list_blob_ids
    unfinished: Counter[str] = Counter()

    @replaces(Tags, "record")
    async def count_writes(self: Tags, *arguments: Any, owner: str, **options: Any) -> TagInfo:
        unfinished[owner] += 1
        written = await record(self, *arguments, owner=owner, **options)
        unfinished[owner] -= 1
        return written

    @replaces(Tags, "list_blob_ids")
    async def omit_archived_job(self: Tags, head: TagHead) -> Sequence[str]:
        blobs = await list_blob_ids(self, head)
        return blobs[1:] if unfinished[head.owner] else blobs
