"""Runs garbage collection in a simulated storage cluster."""

import asyncio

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
