"""Removes what programs leave on an embedded node whose tags last, so that nothing piles up.

A daemon does such work in the background. An embedded node often stops before any timer is due.
"""

import asyncio
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from peerdisco.errors import PeerdiscoError
from peerdisco.host.machine import host_machine
from peerdisco.host.processes.forked_parent import LazyProcesses
from peerdisco.host.storage.disk import sync_directory
from peerdisco.node.assembly import Node
from peerdisco.node.coordination.errors import JobUnreachable, NoSuchJob
from peerdisco.node.coordination.ports import STORAGE_ERRORS
from peerdisco.node.joining.identity import GENERATION_PATH
from peerdisco.node.startup.local_node import configure_alone, run_during
from peerdisco.node.startup.startup import save_text
from peerdisco.node.status.pauses import PATH, Pause
from peerdisco_common.codec import encode
from peerdisco_common.rest.space import PURGES_MAX
from peerdisco_common.urls import DISCO_RESULTS_TAG, RESULTS_TAG

CLEAN_PATH = "identity/clean"
"""Contains the number of the latest start after which the node was left without leftovers."""
CLEAN_UP_TIMEOUT_S = 300.0


def is_saved_result(tag: str) -> bool:
    """Return True for the tag of a job with `save=True`, which outlives its job."""
    return tag.startswith((RESULTS_TAG, DISCO_RESULTS_TAG))


async def clean_up(root: Path) -> None:
    """Remove what a dead program has left in the locked directory of tags.

    This starts a paused node that no client knows, so that none of the program's tasks runs again.
    An interrupted call leaves the work to the next call. Raises PeerdiscoError or OSError.
    """
    with suppress(FileNotFoundError):
        if (root / CLEAN_PATH).read_bytes() == (root / GENERATION_PATH).read_bytes():
            return
    with host_machine(root, durable=False) as machine:
        pause = Pause("the jobs of an earlier program are being removed", machine.wall_time())
        await machine.disk.write(PATH, encode(pause))
        idle = replace(machine, processes=LazyProcesses(root))
        try:
            async with asyncio.timeout(CLEAN_UP_TIMEOUT_S):
                await run_during(idle, configure_alone(), remove_jobs)
        except (TimeoutError, JobUnreachable, *STORAGE_ERRORS) as error:
            raise PeerdiscoError(
                f"cannot remove the jobs of an earlier program from {root} ({error!r}). Check "
                "that the disk has free space, and try again."
            ) from error
    note_clean(root)


def note_clean(root: Path) -> None:
    """Record that a stopped node has left only tags, and remove its pause and its reserve."""
    for path in (PATH, "metadata/reserve"):
        (root / path).unlink(missing_ok=True)
    sync_directory((root / PATH).parent)
    save_text(root / CLEAN_PATH, (root / GENERATION_PATH).read_text())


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
