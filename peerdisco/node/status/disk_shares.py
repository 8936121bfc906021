"""Advises the operator to set `--capacity` if the storage nodes' disks differ widely in size.

Pure: it does no I/O and reads no clock.
"""

from collections.abc import Sequence

from peerdisco.node.status.facts import FACTS_KEY, facts_of, name_of
from peerdisco_common.display import few
from peerdisco_dht import Layout
from peerdisco_dht.layout.layout import CAPACITY_MAX
from peerdisco_gossip import Member

IMBALANCE_MAX = 2.0
"""There is no advice unless one disk would fill this many times faster than another."""


def advise_capacities(layout: Layout, living: Sequence[Member]) -> tuple[str, ...]:
    """Return a notice that lists suitable capacities, or () if the current ones fit the disks."""
    storing = {node.id for node in layout.placement.candidates()}
    # Each of these few nodes stores a copy of everything, whatever its capacity is.
    if len(storing) <= layout.replicas:
        return ()
    announced = [(member, facts_of(member.metadata.get(FACTS_KEY))) for member in living]
    disks = [(member, facts) for member, facts in announced if member.id in storing]
    disks = [(member, facts) for member, facts in disks if facts.total_bytes > 0]
    bytes_per_unit = [facts.total_bytes / facts.capacity for _, facts in disks]
    if not disks or max(bytes_per_unit) < IMBALANCE_MAX * min(bytes_per_unit):
        return ()
    smallest_bytes = min(facts.total_bytes for _, facts in disks)
    changes = []
    for member, facts in disks:
        capacity = min(CAPACITY_MAX, round(facts.total_bytes / smallest_bytes))
        if capacity != facts.capacity:
            changes.append(f"{name_of(member)} with `--capacity {capacity}`")
    if not changes:
        return ()
    notice = (
        "The disks differ widely in size, so some will fill up long before the others. To divide "
        f"the data by disk size, restart {few(sorted(changes))}."
    )
    return (notice,)
