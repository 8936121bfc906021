"""Checks that the cluster really survives losing a zone, when `status` claims that it can.

See rule V3 in `simulations/RULES.md`.
"""

import asyncio
from collections.abc import Sequence

from peerdisco.node.assembly import Node
from peerdisco_common.background import each
from peerdisco_dht import PARTITIONS, StorageError
from peerdisco_dht.registers import quorum
from peerdisco_sim.run.arena import Arena
from peerdisco_sim.run.stored import blob_rows, corrupt_copies, last_copies

RULE = "V3 unavailable without a zone"
TAGS = 6
SERVED_S_MAX = 40.0
"""The time limit for noticing the outage, and for writing and reading all test tags."""
STEP_S = 0.5


def check_outage(arena: Arena, zone: Sequence[str]) -> None:
    """Cut off the machines in `zone`, and check that another node can write and read tags."""
    world = arena.world
    machine = arena.cluster.node
    others = [name for name in arena.up if name not in zone]
    node = arena.node(others[0])
    assert node is not None
    if what := _find_dependency(arena, node, zone):
        arena.fail(RULE, f"{what} needs {', '.join(zone)}")
        return
    named = ",".join(zone)
    arena.recorder.note(
        "fault", f"zone {named} cut off", kind="partition", nodes=named, for_s=SERVED_S_MAX
    )
    for sources, targets in ((zone, others), (others, zone)):
        world.network.cut(map(machine, sources), map(machine, targets))
    tags = [f"sim:outage:{number}" for number in range(TAGS)]
    task = machine(others[0]).spawn(each(tags, lambda tag: _write_and_read_tag(node, tag)))
    until = world.now + SERVED_S_MAX
    while not task.done() and not world.failures:
        if world.now >= until:
            arena.fail(RULE, f"tags cannot be used for {SERVED_S_MAX:.0f} s", others[0])
        world.run_for(STEP_S)
    world.network.heal()


def _find_dependency(arena: Arena, node: Node, zone: Sequence[str]) -> str:
    """Name something that would become unavailable without the machines in `zone`.

    This may be a storage partition, a Raft group or a blob. Returns "" if there is nothing.
    """
    left = {arena.id_of(name) for name in arena.up if name not in zone}
    for partition in range(PARTITIONS):
        if not quorum.is_reached(left, node.storage._layouts.quorum_sets(partition)):
            return f"partition {partition}"
    for member in filter(None, map(arena.node, arena.up)):
        for group in filter(None, map(member.groups.get, member.groups.names())):
            if group.is_leader and not quorum.is_reached(left, (group.voters,)):
                return f"group {group.name}"
    damaged = corrupt_copies(arena)
    for name in zone:
        rows = dict(blob_rows(arena.cluster.node(name)))
        for blob in last_copies(arena, name, zone):
            # A single copy is of a put that is not acknowledged, or of a tag that asked for it.
            is_single = blob in last_copies(arena, name) or rows[blob].replicas == 1
            if not is_single and blob not in damaged:
                return f"blob {blob}"
    return ""


async def _write_and_read_tag(node: Node, tag: str) -> None:
    while True:
        try:
            await node.storage.tags.append(tag, [["raw://outage"]])
            await node.storage.tags.get(tag)
        except StorageError:
            await asyncio.sleep(STEP_S)
        else:
            return
