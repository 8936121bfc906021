"""Runs garbage collection in a simulated storage cluster."""

import asyncio
import random

from peerdisco_dht import RemoveNodes

LEASE_S = 100.0
TRASH_S = 50.0


def with_calendar(cluster):
    """Let the calendar run with the loop."""
    loop = asyncio.get_running_loop()
    cluster.wall_time = lambda: 1.5e9 + loop.time()


async def collect(cluster, number=0, *, dry_run=False):
    progress = await cluster[number].storage.collector.collect(dry_run=dry_run)
    assert not progress.failed, progress
    return progress


async def disturb(cluster, until):
    """Crash a node, cut one or two off, or change the layout, one after the other."""
    rng = random.Random(f"{cluster.seed}/chaos")
    loop = asyncio.get_running_loop()
    outside = 4
    cluster.change(RemoveNodes((cluster[outside].id,)))
    await cluster.hand_over()
    while loop.time() < until:
        await asyncio.sleep(rng.uniform(2, 10))
        name = f"n{rng.randrange(5)}"
        victim = cluster.nodes[name]
        match rng.randrange(3):
            case 0:
                await cluster.crash(name)
                await asyncio.sleep(rng.uniform(0.5, 4))
                cluster.start(name).storage.adopt(cluster.layout)
            case 1:
                other = cluster[rng.randrange(5)]
                cluster.network.island.update({victim.id: 1, other.id: 1})
                await asyncio.sleep(rng.choice([0.5, 3.0, 9.0]))
                cluster.network.island.clear()
            case 2 if not cluster.layout.previous:
                inside = [n for n in range(5) if n != outside]
                leaving = inside[rng.randrange(4)]
                cluster.add(outside)
                cluster.change(RemoveNodes((cluster[leaving].id,)))
                outside = leaving
                await cluster.hand_over()


def node(cluster, rng):
    """A node that is up."""
    up = list(cluster.network.up.values())
    return up[rng.randrange(len(up))]
