"""Removes what programs leave on an embedded node whose tags last, so that nothing piles up.

A daemon does such work in the background. An embedded node often stops before any timer is due.
"""

from contextlib import suppress

from peerdisco.machine import Machine
from peerdisco.node.coordination.errors import NoSuchJob
from peerdisco.node.node import Node
from peerdisco.node.status.pauses import PATH, Pause
from peerdisco_common.codec import encode
from peerdisco_common.rest.space import PURGES_MAX
from peerdisco_common.urls import DISCO_RESULTS_TAG, RESULTS_TAG


def is_saved_result(tag: str) -> bool:
    """Return True for the tag of a job with `save=True`, which outlives its job."""
    return tag.startswith((RESULTS_TAG, DISCO_RESULTS_TAG))


async def hold_tasks(machine: Machine) -> None:
    """Make the node start paused, so that no task of an earlier program runs again."""
    pause = Pause("the jobs of an earlier program are being removed", machine.wall_time())
    await machine.disk.write(PATH, encode(pause))


async def release_tasks(node: Node) -> None:
    """End the pause of `hold_tasks`."""
    await node.pauses.order(node.identity.node_id, "")


async def remove_jobs(node: Node) -> None:
    """Kill and purge all jobs except those that a tag links to, and delete uploads and caches."""
    jobs = node.coordination.jobs
    for name in await jobs.active():
        with suppress(NoSuchJob):  # The group of a purged job may not have been deleted yet.
            await jobs.kill(name, cause="its program has ended")
    names = await _list_jobs(node)
    needed = await node.retention.needed(names)
    unneeded = [name for name in names if name not in needed]
    for start in range(0, len(unneeded), PURGES_MAX):
        await jobs.purge_all(unneeded[start : start + PURGES_MAX], has_run_ended=True)
    await node.retention.uploads.delete_all()
    for tag in (await node.entries.names())[0]:
        await node.entries.drop(tag)


async def collect_garbage_if_due(node: Node) -> None:
    """Free the space of expired versions and of purged jobs' records, at the usual interval."""
    storage = node.storage
    if await storage.collector.is_due():
        await storage.collector.collect()
        await storage.tombstone_collector.collect(node.layout_group.change)


async def _list_jobs(node: Node) -> list[str]:
    page = await node.coordination.jobs.list()
    names = [job.name for job in page.jobs]
    while page.next:
        page = await node.coordination.jobs.list(after=page.next)
        names += (job.name for job in page.jobs)
    return names
