"""REST of jobs over items, on a whole node."""

import asyncio
import base64
import os
import time

import pytest

from peerdisco import jobpack
from peerdisco.client.errors import NotFound, Refused
from peerdisco.client.items.item_job import ItemJob
from peerdisco.client.job import Job
from peerdisco.client.names import unique_job_name
from peerdisco.messages import BLOCK_LOGGED_BYTES_MAX, Block, JobSpec
from peerdisco.node.coordination import JobPhase, JobStatus
from peerdisco.node.coordination.catalog.archive import Archive
from peerdisco.node.coordination.catalog.fence import Fence
from peerdisco.node.coordination.state.messages import DoneRequest
from peerdisco.node.coordination.state.status_messages import ArchivedJob
from peerdisco.spec.messages.stage_messages import Grouping, StageSpec
from peerdisco_common.urls import blob_id

pytestmark = pytest.mark.ci

BLOB = "blob:b3-" + "0" * 64
TOO_LONG = base64.b64encode(bytes(BLOCK_LOGGED_BYTES_MAX + 1)).decode()


@pytest.fixture
def cluster(whole_node):
    yield Job("any", whole_node.address).cluster
    whole_node.clear()


@pytest.fixture
def calls(cluster, whole_node):
    """An open job, whose first call is done."""
    job = ItemJob.for_calls(None, (), None, whole_node.address, {})
    job.add([job.calls.pickled(abs, (-1,), {})])
    while not cluster.done_batches(job.job.name, wait_s=20).batches:
        pass
    return job


def all_done(cluster, name):
    """The last page of a job, and its values in order."""
    page = cluster.done_batches(name)
    while not page.is_last:
        page = cluster.done_batches(name, after=page.next, wait_s=20)
    page = cluster.done_batches(name)
    read = ItemJob.named(name, cluster, trusted=False).read
    ordered = sorted(page.batches, key=lambda one: one.first)
    return page, [value for batch in ordered for value in read(batch)]


def until_archived(whole_node, name):
    whole_node.do(whole_node.node.coordination.jobs._wait_until_over, name)


def refusal(request, *arguments, **more):
    with pytest.raises(Refused) as raised:
        request(*arguments, **more)
    return raised.value


async def test_bad_requests_are_refused_and_leave_the_job_as_it_was(web, cluster, calls):
    path = f"/api/v1/jobs/{calls.job.name}"
    blocks = [
        {"count": 0, "url": BLOB},
        {"count": 1 << 70, "url": BLOB},
        {"count": 1},
        {"count": 1, "url": BLOB, "data": "AA=="},
        {"count": 1, "data": TOO_LONG},
        {"count": 1, "url": "tag://items"},
        {"count": 1, "url": BLOB, "values": ["raw://a"]},
    ]
    good = [{"count": 2, "url": BLOB}]
    bodies = [{}, [], {"first": "1"}, *({"first": 1, "blocks": [one]} for one in blocks)]
    bodies += [{"first": first, "blocks": good, "close": True} for first in (-1, 0, 2, 1 << 70)]
    for body in bodies:
        async with web.post(f"{path}/items", json=body) as response:
            assert 400 == response.status, (body, await response.text())
    for query in ({"after": "-1"}, {"after": "x"}, {"wait_s": "nan"}):
        async with web.get(f"{path}/batches", params=query) as response:
            assert 400 == response.status, query
    assert [1] == [*await asyncio.to_thread(calls.add, [calls.calls.pickled(abs, (-2,), {})])]
    calls.close()
    assert [1, 2] == all_done(cluster, calls.job.name)[1]


def test_item_requests_are_refused_for_a_plain_job_and_an_unknown_job(cluster, whole_node):
    name = unique_job_name("plain")
    spec = JobSpec(name, "ann@here", (StageSpec("map", Grouping.SPLIT),), (), 1, jobpack.PYTHON)
    assert isinstance(refusal(cluster.done_batches, name), NotFound)
    assert isinstance(refusal(cluster.add_items, name, 0, ()), NotFound)
    cluster.submit(jobpack.build(spec, {"map": divmod}))
    for _ in ("as it ends", "from the archive"):
        assert "has no items" in str(refusal(cluster.done_batches, name))
        assert "has no items" in str(refusal(cluster.add_items, name, 0, ()))
        until_archived(whole_node, name)


def test_the_archive_gives_the_same_responses(cluster, whole_node, calls):
    name, block = calls.job.name, Block(1, BLOB)
    calls.close()
    before = all_done(cluster, name)
    until_archived(whole_node, name)
    assert before == all_done(cluster, name)
    assert () == cluster.done_batches(name, after=1, wait_s=20).batches
    cluster.add_items(name, 0, [block])  # a repeated request
    assert 409 == refusal(cluster.add_items, name, 1, [block]).status


def test_a_killed_job_keeps_what_is_done_and_takes_no_more(cluster, whole_node, calls):
    name = calls.job.name
    calls.add([calls.calls.pickled(time.sleep, (600,), {})])
    calls.job.kill()
    for _ in ("as it ends", "from the archive"):
        page, values = all_done(cluster, name)
        assert ("dead", 2, [1]) == (page.state.value, page.items, values)
        assert 409 == refusal(cluster.add_items, name, 2, [Block(1, BLOB)]).status
        until_archived(whole_node, name)


def test_a_job_that_was_killed_when_its_log_was_lost_is_shown_as_ended(cluster, whole_node):
    name, node = unique_job_name("lost"), whole_node.node
    archive = Archive(node.storage.blobs, node.storage.tags, 0)
    status = JobStatus(name, "ann@here", JobPhase.KILLED, version=1)
    whole_node.do(archive.write, ArchivedJob(status, None, ""), Fence("test"))
    page = whole_node.do(node.coordination.items._read_archived, DoneRequest(name))
    assert (0, JobPhase.KILLED) == (page.items, page.phase)
    whole_node.do(archive.delete, name)


async def test_a_rerun_of_a_map_survives_a_purge_and_executor_jobs_cannot_be_rerun(
    web, cluster, whole_node, calls
):
    items = [(os.urandom(size),) for size in (10_000, 1 << 20)]
    first = ItemJob.of_items(len, items, None, whole_node.address, {}).job
    all_done(cluster, first.name)
    async with web.post(f"/api/v1/jobs/{first.name}/rerun") as response:
        again = (await response.json())["name"]
    first.purge()
    assert [10_000, 1 << 20] == all_done(cluster, again)[1]
    async with web.post(f"/api/v1/jobs/{calls.job.name}/rerun") as response:
        assert (409, True) == (response.status, "Executor" in await response.text())


@pytest.mark.parametrize("is_killed", [False, True])
def test_a_purge_leaves_no_blobs(cluster, whole_node, calls, monkeypatch, is_killed):
    urls, store = [], calls._store
    monkeypatch.setattr(calls._maker, "_store", lambda parts: urls.append(store(parts)) or urls[-1])
    calls.add([calls.calls.pickled(len, (os.urandom(size),), {}) for size in (10_000, 1 << 20)])
    assert 2 == len(urls)
    while sum(one.count for one in cluster.done_batches(calls.job.name).batches) < 3:
        calls.poll(20)
    calls.job.kill() if is_killed else calls.close()
    urls += [one.url for one in all_done(cluster, calls.job.name)[0].batches]
    calls.job.purge()
    exists = whole_node.node.storage.blobs.exists
    assert [] == [url for url in urls if whole_node.do(exists, blob_id(url))]
    assert () == whole_node.do(whole_node.node.storage.tags.list).names
