"""REST of jobs: real jobs on a whole node, and the translation of pages and events."""

import asyncio
import os
import time

import pytest

from peerdisco import jobpack
from peerdisco.client.names import unique_job_name
from peerdisco.messages import JobSpec
from peerdisco.node.api.jobs.jobs import JobsApi
from peerdisco.node.coordination import JobPhase, JobStatus, ListedJob
from peerdisco.node.coordination.catalog.listing import JobList
from peerdisco.node.coordination.state.status_messages import Event
from peerdisco.spec.messages.stage_messages import Grouping, StageSpec

pytestmark = pytest.mark.ci


def count(line, params):
    del params
    return [(line, 1)]


def hang(line, params):
    del line, params
    time.sleep(600)
    return []


async def submit(web, prefix, function):
    """The path of a new job."""
    name = unique_job_name(prefix)
    stages = (StageSpec("map", Grouping.SPLIT),)
    spec = JobSpec(name, "ann@here", stages, (("raw://a",),), 1, jobpack.PYTHON)
    pack = jobpack.build(spec, {"map": function})
    for _ in range(2):
        async with web.post("/api/v1/jobs", data=pack) as response:
            assert (response.status, await response.json()) == (201, {"name": name})
    return f"/api/v1/jobs/{name}"


async def get(web, path, **query):
    params = {key: str(value) for key, value in query.items()}
    async with web.get(path, params=params) as response:
        assert response.status == 200, await response.text()
        return await response.json()


async def test_a_long_poll_returns_at_a_change_at_the_end_or_after_its_timeout(web):
    path = await submit(web, "poll", hang)
    job = await get(web, path)
    while not job["attempts"]:
        job = await get(web, path, since=job["version"], wait_s=20)
    assert await get(web, path, since=job["version"], wait_s=0.01) == job
    assert await get(web, path, since=0, wait_s=20) == job
    assert await get(web, f"{path}/results") == {"state": "active", "results": []}
    async with asyncio.TaskGroup() as tasks:
        end = tasks.create_task(get(web, path, since=1 << 53, wait_s=20))
        await asyncio.sleep(0)
        async with web.post(f"{path}/kill") as response:
            assert response.status == 204
    assert end.result()["state"] == "dead"


@pytest.mark.parametrize("ballast", [0, 100_000])
async def test_the_pack_of_a_job_can_be_read_whole_and_from_the_middle(web, ballast):
    name = unique_job_name("pack")
    spec = JobSpec(name, "ann@here", (StageSpec("map", Grouping.SPLIT),), (), 1, jobpack.PYTHON)
    pack = jobpack.build(spec, {"map": count, "params": os.urandom(ballast)})
    async with web.post("/api/v1/jobs", data=pack) as response:
        assert response.status == 201
    async with web.get(f"/api/v1/jobs/{name}/pack") as response:
        assert await response.read() == pack
    async with web.get(f"/api/v1/jobs/{name}/pack", headers={"Range": "bytes=9-"}) as response:
        assert await response.read() == pack[9:]


async def test_a_finished_job_has_results_and_events(web):
    path = await submit(web, "end", count)
    job = await get(web, path, since=1 << 53, wait_s=30)
    assert (job["state"], job["owner"], job["inputs"]) == ("ready", "ann@here", 1)
    assert (job["tasks"], job["tasks_done"], job["coordinator"]) == (1, 1, "node-a")
    told = await get(web, f"{path}/results")
    assert told == {"state": "ready", "results": job["results"]}
    assert told["results"][0][0].startswith("blob:b3-")
    numbers = [event["number"] for event in (await get(web, f"{path}/events"))["events"]]
    assert numbers[0] == 1
    later = await get(web, f"{path}/events", after=1, limit=1)
    assert [event["number"] for event in later["events"]] == numbers[1:2]


async def test_jobs_are_listed_killed_and_purged(web):
    paths = [await submit(web, f"list{number}", hang) for number in range(3)]
    names = [path.rpartition("/")[2] for path in paths]
    page = await get(web, "/api/v1/jobs", prefix="list", limit=2)
    assert [job["name"] for job in page["jobs"]] == [names[2], names[1]]
    rest = await get(web, "/api/v1/jobs", prefix="list", after=page["next"])
    assert [job["name"] for job in rest["jobs"]] == [names[0]]
    async with web.post(f"{paths[0]}/kill") as response:
        assert response.status == 204
    assert (await get(web, paths[0]))["state"] == "dead"
    for path in paths:
        async with web.delete(path) as response:
            assert response.status == 204
        async with web.get(path) as response:
            assert response.status == 404


class Gaps:
    """Has one job, three of whose seven events were dropped."""

    async def status(self, name):
        events = (Event(1.0, "", "new", 1), Event(2.0, "n1", "line", 4), Event(3.0, "", "more", 5))
        return JobStatus(name, "me", JobPhase.ACTIVE, 1, events=events, events_total=7)


async def test_dropped_events_are_marked_in_their_place_on_every_page():
    views = JobsApi(Gaps(), str.upper, None, None)
    whole = [(one.number, one.text) for one in await views.events("j", after=0, limit=99)]
    expected = [
        (1, "new"),
        (3, "(2 omitted here)"),
        (4, "line"),
        (5, "more"),
        (7, "(2 omitted here)"),
    ]
    assert expected == whole
    paged, after = [], 0
    while page := await views.events("j", after=after, limit=1):
        paged += [(one.number, one.text) for one in page]
        after = page[-1].number
    assert expected == paged
    (late,) = [one.text for one in await views.events("j", after=2, limit=1)]
    assert "(1 omitted here)" == late


class FakeDirectory:
    """Has one job, and may have more."""

    whole = True

    async def status(self, name):
        events = (Event(1.0, "", "hello"), Event(2.0, "n2", "Took over from n1"))
        return JobStatus(name, "me", JobPhase.ACTIVE, 1, events=events, events_total=2)

    @property
    def listing(self):
        return self

    async def sizes(self, names, *, wait_s):
        return {}

    async def page(self, prefix, *, text, after, limit, is_periodic=False):
        job = ListedJob(f"{prefix}@{after}", "me", JobPhase.KILLED, 1.0, coordinator="n1")
        return JobList([job][:limit], self.whole, job.name)


async def test_a_page_of_jobs_has_a_cursor_and_says_whether_it_is_complete():
    directory = FakeDirectory()
    views = JobsApi(directory, str.upper, None, None)
    page = await views.list(prefix="j", after="7", limit=3)
    assert [("j@7", "dead", "N1")] == [(job.name, job.state, job.coordinator) for job in page.jobs]
    assert ("j@7", False) == (page.next, page.incomplete)
    directory.whole = False
    assert (await views.list(prefix="j", after="7", limit=3)).incomplete


@pytest.mark.parametrize("prefix", ["a b", "a/b", "\0", "\N{SNOWMAN}", "x" * 257])
async def test_a_list_by_an_impossible_prefix_is_complete(prefix):
    directory = FakeDirectory()
    directory.whole = False
    views = JobsApi(directory, str.upper, None, None)
    page = await views.list(prefix=prefix, after="", limit=3)
    assert ((), "", False) == (page.jobs, page.next, page.incomplete)


async def test_events_have_names_of_nodes_instead_of_ids():
    views = JobsApi(FakeDirectory(), str.upper, None, None)
    events = await views.events("j", after=0, limit=9)
    assert [("", "hello"), ("N2", "Took over from N1")] == [(one.node, one.text) for one in events]
