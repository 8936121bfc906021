"""Warns when finished jobs fill a tenth of the disks and no retention policy is set.

The node that would purge old jobs measures their size from time to time. If the size is large, the
node announces it by gossip, so that `peerdisco status` can show the warning on any node.
"""

import asyncio
import math
from collections.abc import Iterable

from peerdisco.node.status.facts import FACTS_KEY, facts_of
from peerdisco_common.units import size
from peerdisco_common.urls import INPUT_TAG, JOB_TAG, lists_code
from peerdisco_dht import Storage
from peerdisco_dht.capacity.usage import BLOBS_MAX
from peerdisco_gossip import Member, Membership

KEY = "hoard"
"""The key in the gossip metadata."""
DISK_FRACTION_MIN = 0.1
"""Finished jobs cause a warning once they fill this fraction of all disks."""
PAUSE_FACTOR = 1000
"""The pause after a measurement is this many times as long as the measurement took."""
PAUSE_S_MAX = 86_400.0
COMMAND = "peerdisco job retention set --max-age 30d"


class RetentionWarning:
    """Measures the disk space that finished jobs use, and announces it by gossip if it is large."""

    def __init__(self, storage: Storage, membership: Membership) -> None:
        self._storage = storage
        self._membership = membership
        self._announced_bytes = 0
        self._due_at = -math.inf

    async def update(self, is_wanted: bool) -> None:
        """Measure the disk space of finished jobs if a measurement is due. Raises storage errors.

        If `is_wanted` is False, this node stops gossiping its warning about that space instead.
        """
        now = asyncio.get_running_loop().time
        if not is_wanted:
            self._due_at = -math.inf
            self._announce(0)
            return
        began_at = now()
        if began_at < self._due_at:
            return
        try:
            job_bytes = await self._measure_jobs()
        finally:
            self._due_at = now() + min(PAUSE_FACTOR * (now() - began_at), PAUSE_S_MAX)
        is_large = job_bytes >= DISK_FRACTION_MIN * self._disk_bytes() > 0
        self._announce(job_bytes if is_large else 0)

    async def _measure_jobs(self) -> int:
        """Return the total size of all replicas of the jobs' archives and uploaded inputs."""
        usage = self._storage.usage
        layout = self._storage.layout
        blobs: dict[str, None] = {}
        for prefix in (JOB_TAG, INPUT_TAG):
            after: str | None = ""
            while after is not None and len(blobs) < BLOBS_MAX:
                tags, after = await usage.page(prefix, after, is_for_display=True)
                for name, (_, tag_blobs) in tags.items():
                    if lists_code(name):  # A purge deletes only these tags.
                        blobs |= dict.fromkeys(tag_blobs)
        replicas = min(layout.replicas, len(layout.placement.candidates()))
        return replicas * sum((await usage.sizes(list(blobs))).values())

    def _disk_bytes(self) -> int:
        storage_nodes = (node.id for node in self._storage.layout.placement.candidates())
        members = filter(None, map(self._membership.member, storage_nodes))
        return sum(facts_of(member.metadata.get(FACTS_KEY)).total_bytes for member in members)

    def _announce(self, job_bytes: int) -> None:
        if job_bytes != self._announced_bytes:
            self._announced_bytes = job_bytes
            self._membership.set_metadata(KEY, b"%d" % job_bytes)


def find_retention_warning(living: Iterable[Member]) -> tuple[str, ...]:
    """Return the warning that finished jobs use much disk space, if any node gossips one.

    The result is a tuple with one warning, or an empty tuple.
    """
    values = (member.metadata.get(KEY, b"") for member in living)
    job_bytes = max((int(value) for value in values if value.isdigit()), default=0)
    if not job_bytes:
        return ()
    used = size(job_bytes)
    return (
        (
            f"Ended jobs hold {used} of the disks, and nothing purges them. To purge old jobs, run "
            f"`{COMMAND}`."
        ),
    )
