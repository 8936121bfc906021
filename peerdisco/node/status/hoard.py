"""The notice that ended jobs fill the disks of a cluster which has no retention.

The node that would purge them counts their bytes now and then, and announces a large sum.
"""

from __future__ import annotations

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
SHARE_MIN = 0.1
"""The share of all disks from which the copies of ended jobs are worth a notice."""
PAUSE_SHARE = 1000
"""After a count, the next one waits this many times as long as it took."""
PAUSE_S_MAX = 86_400.0
COMMAND = "peerdisco job retention set --max-age 30d"


class Hoard:
    """Counts and announces, on one node."""

    def __init__(self, storage: Storage, membership: Membership) -> None:
        self._storage = storage
        self._membership = membership
        self._announced = 0
        self._due_at = -math.inf

    async def watch(self, is_wanted: bool) -> None:
        """Count if that is due, or else withdraw the notice. Raises storage failures."""
        now = asyncio.get_running_loop().time
        if not is_wanted:
            self._due_at = -math.inf
            self._announce(0)
        elif (began := now()) >= self._due_at:
            try:
                held = await self._held_bytes()
            finally:
                self._due_at = now() + min(PAUSE_SHARE * (now() - began), PAUSE_S_MAX)
            self._announce(held if held >= SHARE_MIN * self._disk_bytes() > 0 else 0)

    async def _held_bytes(self) -> int:
        """The size of all copies of what jobs have in their archives and uploads."""
        usage, layout = self._storage.usage, self._storage.layout
        blobs: dict[str, None] = {}
        for prefix in (JOB_TAG, INPUT_TAG):
            after: str | None = ""
            while after is not None and len(blobs) < BLOBS_MAX:
                tags, after = await usage.page(prefix, after, is_for_display=True)
                for name, (_, named) in tags.items():
                    blobs |= dict.fromkeys(named if lists_code(name) else ())  # a purge ends it
        copies = min(layout.replicas, len(layout.placement.candidates()))
        return copies * sum((await usage.sizes(list(blobs))).values())

    def _disk_bytes(self) -> int:
        storing = (one.id for one in self._storage.layout.placement.candidates())
        members = filter(None, map(self._membership.member, storing))
        return sum(facts_of(one.metadata.get(FACTS_KEY)).total_bytes for one in members)

    def _announce(self, held: int) -> None:
        if held != self._announced:
            self._announced = held
            self._membership.set_metadata(KEY, b"%d" % held)


def hoarding(living: Iterable[Member]) -> tuple[str, ...]:
    """The notice; empty if no node has announced anything."""
    values = (member.metadata.get(KEY, b"") for member in living)
    if not (held := max((int(value) for value in values if value.isdigit()), default=0)):
        return ()
    return (f"Ended jobs hold {size(held)} of the disks, and nothing purges them: `{COMMAND}`.",)
