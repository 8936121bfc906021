"""Names of ended jobs, when there are many, and what is left of jobs that were given up."""

import asyncio

import pytest
from hypothesis import given
from hypothesis import strategies as st

from peerdisco.node.coordination import JobPhase, JobStatus
from peerdisco.node.coordination.catalog.archive import NAMES_PER_PAGE, Archive, newest_first
from peerdisco.node.coordination.catalog.fence import Fence
from peerdisco.node.coordination.state.status_messages import ArchivedJob
from peerdisco_common.background import AT_ONCE_MAX, each
from peerdisco_common.urls import JOB_TAG
from peerdisco_dht import Unavailable

FENCE = Fence("coordinator")


async def archive_on(world, *names):
    """Start nodes; the archive as the first one reaches it."""
    await world.start(*names)
    node = world.nodes[names[0]]
    return node.remote(Archive(node.storage.blobs, node.storage.tags, 1))


def ended(name, phase=JobPhase.DEAD, **more):
    return ArchivedJob(JobStatus(name, "me@here", phase, 1, **more), None, "")


@pytest.mark.slow
async def test_the_names_of_many_archived_jobs_are_all_listed(world):
    archive = await archive_on(world, "n0")
    names = [f"job@703:{second:x}:{second % 7:x}" for second in range(NAMES_PER_PAGE + 500)]
    node = world.nodes["n0"]
    tags = [JOB_TAG + name for name in (*names, "by-hand")]
    await node.do(each(tags, lambda tag: node.storage.tags.replace(tag, [])))
    found, whole = await archive.names("")
    assert [*names[::-1], "by-hand"] == sorted(found, key=newest_first)
    assert whole


async def test_names_are_incomplete_without_a_majority_of_their_replicas(world):
    archive = await archive_on(world, "n0", "n1", "n2")
    for name in ("by-hand", "other"):
        await archive.write(ended(name), FENCE)
    for name in ("n1", "n2"):
        await world.crash(name)
    assert (["by-hand"], False) == await archive.names("by")


STAMPS = st.lists(st.integers(0, 17) | st.integers(0, 16**13), max_size=4)


@given(st.lists(st.tuples(st.text("ab @~é", max_size=3), STAMPS)))
def test_job_names_are_ordered_by_their_timestamps(jobs):
    stamps = {f"{text}@{':'.join(f'{n:x}' for n in stamp)}": stamp for text, stamp in jobs}
    expected = sorted(stamps, key=lambda name: (not stamps[name], [-n for n in stamps[name]], name))
    assert expected == sorted(stamps, key=newest_first)


@pytest.mark.ci
async def test_a_list_is_incomplete_while_it_is_unknown_whether_a_tag_is_a_job(world):
    await world.start_storage()
    archive = await archive_on(world, "n0")
    for name in ("oob:j", "plain"):
        await archive.write(ended(name), FENCE)
    outage = world.lose_tags(JOB_TAG + "oob:j")
    assert (["plain"], False) == await archive.names("")
    outage.end()
    assert (["oob:j", "plain"], True) == await archive.names("")


@pytest.mark.ci
async def test_the_uploads_of_a_job_that_never_started_are_deleted_with_it(world):
    archive = await archive_on(world, "n0")
    for name in ("never-heard-of", "given-up"):
        await world.tags.replace(f"disco:input:{name}", [["raw://a"]])
    await archive.write(ended("given-up"), FENCE)
    await archive.delete("given-up")
    await archive.delete("never-heard-of")
    assert await world.tag_names() == []


@pytest.mark.ci
async def test_many_results_are_released_a_few_at_a_time(world):
    """Regression: releasing six thousand one by one took a minute, and the purge timed out."""

    await world.start_storage()
    archive = await archive_on(world, "n0")
    blobs = [await world.blobs.put_bytes(b"%d" % number, owner="large") for number in range(100)]
    results = tuple((f"blob:{blob.id}",) for blob in blobs)
    await archive.write(ended("large", JobPhase.READY, results=results), FENCE)
    waiting = world.lose("dht/blob/release", silently=True)
    deleting = world.spawn(archive.delete("large"))
    await asyncio.sleep(0.1)
    assert 1 < waiting.count <= AT_ONCE_MAX
    deleting.cancel()


@pytest.mark.ci
async def test_a_failure_to_release_a_result_raises_its_own_error(world):
    await world.start_storage()
    archive = await archive_on(world, "n0")
    await archive.write(ended("j"), FENCE)
    world.lose("dht/blob/release")
    with pytest.raises(Unavailable, match="no replica of"):
        await archive.delete("j")
