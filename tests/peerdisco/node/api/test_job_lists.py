"""A list of jobs has them all, whatever their names and their number, or says that it has not."""

from io import BytesIO

import msgspec
import pytest

from peerdisco import DDFS, Job, connect
from peerdisco.client import Unavailable
from peerdisco.disco.core import Disco

pytestmark = pytest.mark.ci


@pytest.fixture
def cluster(whole_node):
    whole_node.clear()
    return connect(whole_node.address)


def echo(line, params):
    yield line, 1


def ended(cluster):
    job = Job("j", cluster).run(input=["raw://a"], map=echo)
    job.wait(show=False)
    return job.name


async def rerun_as(web, cluster, name, new):
    """Run a job under a name of our choice; the status of the submission."""
    async with web.post(f"/api/v1/jobs/{name}/rerun", params={"name": new}) as response:
        if response.ok:
            Job(new, cluster).wait(show=False)
        return response.status


def archived(whole_node, *names):
    """Wait until these jobs are known from the archive alone."""
    for name in names:
        whole_node.do(whole_node.node.coordination.jobs._wait_until_over, name)


@pytest.mark.parametrize("prefix", ["oob:", "results:"])
async def test_job_archives_are_not_confused_with_discos_out_of_band_tags(
    web, whole_node, cluster, prefix
):
    plain, saving = ended(cluster), ended(cluster)
    odd, values = prefix + plain, f"disco:job:{prefix}{saving}"
    DDFS(cluster).push(values, [(BytesIO(b"value"), "key")])
    assert 201 == await rerun_as(web, cluster, plain, odd)
    assert 409 == await rerun_as(web, cluster, plain, prefix + saving)
    archived(whole_node, plain, saving, odd)
    assert {plain, saving, odd} == {job.name for job in cluster.all_jobs()}
    cluster.purge(plain)
    cluster.purge(prefix + saving)
    assert {saving, odd} == {job.name for job in cluster.all_jobs()}
    assert [b"value"] == [file.read() for file in DDFS(cluster).pull(values)]
    cluster.purge(odd)
    assert [saving] == [job.name for job in cluster.all_jobs()]


def test_listing_all_jobs_reads_every_page(cluster, monkeypatch):
    monkeypatch.setattr("peerdisco.node.api.jobs.jobs.LIST_MAX", 2)
    monkeypatch.setattr("peerdisco.client.cluster.PAGE_SIZE", 2)
    names = [ended(cluster) for _ in range(5)][::-1]
    assert names == [name for _, _, name in Disco(cluster).joblist()]
    assert names == [job.name for job in cluster.all_jobs()]


async def test_listing_all_jobs_fails_rather_than_omit_jobs(web, whole_node, cluster, monkeypatch):
    name, views = ended(cluster), whole_node.node.api.jobs
    whole, gaps = views.list, []

    async def with_gaps(**query):
        page = await whole(**query)
        if gaps:
            gaps.pop()
            return msgspec.structs.replace(page, jobs=(), incomplete=True)
        return page

    monkeypatch.setattr(views, "list", with_gaps)
    monkeypatch.setattr("peerdisco.client.cluster.LIST_PAUSES_S", (0, 0))
    gaps += range(2)
    assert [name] == [job.name for job in cluster.all_jobs()]
    gaps += range(2)
    assert [name] == [line[2] for line in Disco(cluster).joblist()]
    gaps += range(100)
    with pytest.raises(Unavailable, match="cannot list all jobs"):
        list(cluster.all_jobs())
    async with web.get("/disco/ctrl/joblist") as response:
        assert 503 == response.status
