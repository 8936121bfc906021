"""Planted bugs in the retention of earlier tag versions."""

from peerdisco.messages import WIRE
from peerdisco_dht.tags.messages import TagHead
from peerdisco_dht.versions.retention import KeptBlobs, Retention
from peerdisco_sim.planted.bug import NO_FAULTS, bug, focus_schedule, replaces
from peerdisco_sim.run.schedule import Schedule
from peerdisco_sim.workloads.turnover import SHORT_LEASES


def _versions(seed: int) -> Schedule:
    return focus_schedule(
        seed,
        work={"versions": {}},
        kinds=NO_FAULTS,
        knobs={**SHORT_LEASES, "coordination.wire": WIRE},
        nodes=3,
    )


@bug("B10", schedule=_versions)
def versions_unmarked() -> None:
    """Plant a bug that makes garbage collection ignore the blobs of earlier tag versions.

    These blobs are listed in the pages of a tag's version log.
    """

    @replaces(Retention, "kept_blobs")
    async def kept_blobs(_self: Retention, head: TagHead) -> KeptBlobs:
        return KeptBlobs([page.blob for page in head.log.pages] if head.log else [])
