"""Lists of jobs: nothing is missing unsaid, however many there are."""

import asyncio
from dataclasses import replace

import pytest

from peerdisco.node.coordination import calls
from peerdisco.node.coordination.catalog import known_names, listing
from peerdisco.node.coordination.state.status_messages import JobSummaries
from peerdisco_common.background import each
from tests.peerdisco.node.coordination.world import RAFT

LOST = (("blob:b3-" + "0" * 64,),)


async def submit(world, node, pack):
    return await world.nodes[node].jobs.submit(pack)


async def run(world, pack, *names):
    """Run jobs on n0 until they are archived and their groups are gone."""
    for name in names:
        await submit(world, "n0", pack(name))
        await world.until(lambda: not any(world.stored.values()))


async def archive(world, entries):
    """Write the tags of ended jobs, with these entries by job."""
    tags = world.tags
    await each([*entries], lambda job: tags.record(f"disco:job:{job}", entries[job], owner=job))


async def test_a_job_without_a_coordinator_is_listed(world, pack):
    """`peerdisco job kill @` would kill the newest but one during an election."""
    world.gates["map"] = asyncio.Event()
    await world.start("n0", "n1", "n2", "n3")
    handle = await submit(world, "n0", pack())
    await world.until(lambda: all(group.known_commit[0] for group in world.members().values()))
    world.lose(RAFT)
    await world.crash(handle.coordinator)
    await world.until(lambda: not any(group.leader for group in world.members().values()))
    for node in world.seen_alive:
        found = await world.nodes[node].jobs.list()
        assert [("job@1", "")] == [(job.name, job.coordinator) for job in found.jobs]
        assert found.whole


@pytest.mark.ci
async def test_a_list_says_when_a_node_does_not_answer(world, pack):
    world.gates["map"] = asyncio.Event()
    await world.start("n0", "n1", "n2", "n3")
    handle = await submit(world, "n0", pack())
    other = next(name for name in world.nodes if name != handle.coordinator)
    assert (await world.nodes[other].jobs.list()).whole
    await world.crash(handle.coordinator, notice=False)
    assert not (await world.nodes[other].jobs.list()).whole


async def test_pages_of_jobs_follow_each_other_without_a_gap_or_a_repeat(world, pack):
    """Regression: only the newest 1,000 jobs were listed, and the list claimed to be complete."""
    await world.start("n0")
    names = [f"job@1:{number:x}:0" for number in range(12)]
    await run(world, pack, *names)
    directory = world.nodes["n0"].jobs
    found = await directory.list(limit=5)
    assert [names[:-6:-1], True] == [[job.name for job in found.jobs], found.whole]
    await directory.purge(found.next)
    second = await directory.list(after=found.next, limit=5)
    third = await directory.list(after=second.next, limit=5)
    assert names[6::-1] == [job.name for job in (*second.jobs, *third.jobs)]
    assert (True, "") == (third.whole, third.next)


async def test_a_page_of_jobs_reads_no_records_but_its_own(world, pack):
    await world.start("n0")
    await run(world, pack, "job@1:1:0")
    record = await world.tag("disco:job:job@1:1:0")
    old = [f"job@0:{number:x}:0" for number in range(3000)]
    await archive(world, dict.fromkeys(old[:-4], LOST) | dict.fromkeys(old[-4:], record))
    found = await world.nodes["n0"].jobs.list(limit=5)
    assert 5 == len(found.jobs)
    assert found.whole


@pytest.mark.ci
async def test_a_list_does_not_wait_for_ended_jobs_that_nobody_can_read(world, pack, monkeypatch):
    """Regression: each took as long as a read may, so a list of a hundred never came."""
    world.config = replace(world.config, list_timeout_s=0.2)
    await world.start("n0")
    await run(world, pack, "job@1:1:0")
    record = await world.tag("disco:job:job@1:1:0")
    await archive(world, {f"job@0:{number:x}:0": record for number in range(100)})
    tags = world.nodes["n0"].storage.tags
    read = tags.get

    async def get(name):
        if name != "disco:job:job@1:1:0":
            await asyncio.Event().wait()
        return await read(name)

    monkeypatch.setattr(tags, "get", get)
    async with asyncio.timeout(5):
        found = await world.nodes["n0"].jobs.list()
    assert [["job@1:1:0"], False] == [[job.name for job in found.jobs], found.whole]


@pytest.mark.ci
async def test_a_search_that_times_out_continues_on_the_next_page_without_a_gap(world, pack):
    """Also on a node that remembers few jobs; one that cannot be decoded is skipped, and said."""
    world.config = replace(world.config, summaries_cached_max=3)
    await world.start("n0")
    names = [f"job@1:{number:x}:0" for number in range(12)]
    await run(world, pack, *names)
    garbage = await world.blobs.put_bytes(b"no job", owner="job@1:5:1")
    await archive(world, {"job@1:5:1": [(f"blob:{garbage.id}",)]})
    search = world.nodes["n0"].listing.search
    for wait_s in (0, 5):
        pages = [await search(lambda job: job.name in names[::2], wait_s=wait_s)]
        assert (wait_s == 0) == (pages[0].unsearched > 0)
        while after := pages[-1].next:
            pages.append(await search(lambda job: job.name in names[::2], after=after, wait_s=0))
        assert names[-2::-2] == [job.name for page in pages for job in page.jobs]
        assert not all(page.whole for page in pages)


async def test_a_purged_job_is_not_listed_though_a_node_still_reports_it(world, pack, monkeypatch):
    await world.start("n0")
    await submit(world, "n0", pack())
    await world.ended("n0", "job@1")
    jobs = world.nodes["n0"].jobs
    before = (await jobs.list()).jobs
    await jobs.purge("job@1")

    async def outdated():
        return before, True

    monkeypatch.setattr(jobs.listing, "live", outdated)
    assert [] == (await jobs.list()).jobs


@pytest.mark.quick
async def test_a_periodic_list_follows_other_nodes_without_listing_names(world, pack, monkeypatch):
    monkeypatch.setattr(listing, "SHARED_S", 0)
    await world.start("n0", "n1", "n2", "n3")
    names, watcher = [f"job@1:{number:x}:0" for number in range(3)], world.nodes["n3"].listing

    async def shown():
        page = await watcher.page(is_periodic=True)
        found = await watcher.search(lambda job: job.name != names[2], wait_s=5, periodic_as="x")
        return [[job.name for job in one.jobs] for one in (page, found)]

    assert [[], []] == await shown()
    monkeypatch.setattr(known_names, "UNFOLLOWED_S", 600)
    monkeypatch.setattr(world.nodes["n3"].storage.tags, "list", None)
    await run(world, pack, *names)
    assert [names[::-1], names[1::-1]] == await shown()
    await world.nodes["n1"].jobs.purge(names[1])
    assert [names[::-2], names[:1]] == await shown()


@pytest.mark.quick
async def test_periodic_lists_ask_quiet_nodes_again_once_they_have_a_job(world, pack, monkeypatch):
    monkeypatch.setattr(listing, "NODES_MIN", 2)
    monkeypatch.setattr(listing, "SHARED_S", 0.0)
    world.gates["map"] = asyncio.Event()
    await world.start("n0", "n1", "n2", "n3")
    watcher, call, called = world.nodes["n3"].listing, calls.call, []

    async def noted(rpc, node, method, *more):
        called.append(method)
        return await call(rpc, node, method, *more)

    await watcher.page(is_periodic=True)
    monkeypatch.setattr(calls, "call", noted)
    assert (await watcher.page(is_periodic=True)).whole
    assert calls.LIST not in called
    await submit(world, "n0", pack())
    await world.until(lambda: "n0" not in watcher._quiet.reports())
    assert ["job@1"] == [job.name for job in (await watcher.page(is_periodic=True)).jobs]


@pytest.mark.quick
def test_names_are_listed_anew_when_a_change_may_have_been_missed():
    def follows(*times, live=(), changes=()):
        known = known_names.KnownNames()
        known.reset([], live, 0.0, is_whole=True)
        return all(known.follow([JobSummaries(changes=changes)], now) for now in times)

    assert follows(*range(100))
    assert not follows(*range(200))
    assert not follows(1, 9), "nobody has looked for a while"
    assert not follows(*range(9), changes=None), "a node of an earlier release"
    assert not follows(1, live=["job@1"]), "it has vanished"
