"""Jobs that read protected tags: nobody learns a token from them, or reads the tag without it."""

import pytest

from peerdisco import DDFS, Job, connect, result_iterator
from peerdisco.client import BadJob, JobError, NotFound, TokenNeeded
from peerdisco.disco.job import SimpleJob
from tests.peerdisco.foreign.packs import MAPREDUCE, PIPELINE, disco_pack

TOKEN = "0pen-sesame"
URL = f"tag://token:{TOKEN}@anywhere/wages"


@pytest.fixture
def cluster(whole_node):
    cluster = connect(whole_node.address)
    DDFS(cluster).put("more", ["raw://bo"], token=TOKEN)
    DDFS(cluster).put("wages", ["raw://ada", "tag://more"], token=TOKEN)
    return cluster


def echo(line, params):
    yield line, 1


async def places_with_token(web, name):
    """The addresses of a job whose responses have the token."""
    rest = ("", "/events", "/pack", "/stages/0/tasks")
    discos = ("jobinfo", "parameters", "rawevents")
    paths = (
        f"/jobs/{name}",
        *(f"/api/v1/jobs/{name}{part}" for part in rest),
        *(f"/disco/ctrl/{part}?name={name}" for part in discos),
    )
    found = []
    for path in paths:
        async with web.get(path) as response:
            assert response.status == 200, path
            found += [path] if TOKEN.encode() in await response.read() else []
    return found


async def submit(web, entry, headers=None):
    job = {"map": "cat", "input": [entry]}
    async with web.post("/api/v1/jobs", json=job, headers=headers) as response:
        return response.status, await response.json()


def lines(cluster, name):
    return sorted(result_iterator(Job(name, cluster).wait(show=False)))


@pytest.mark.parametrize(
    ("entry", "headers"), [(URL, None), ([URL], None), ("wages", {"X-Peerdisco-Tag-Token": TOKEN})]
)
async def test_a_job_in_json_reads_a_tag_with_its_token_and_hides_it(web, cluster, entry, headers):
    _, answer = await submit(web, entry, headers)
    assert ["ada\n", "bo\n"] == lines(cluster, answer["name"])
    assert [] == await places_with_token(web, answer["name"])
    with pytest.raises(TokenNeeded):
        cluster.rerun(answer["name"])


@pytest.mark.quick
async def test_a_token_that_an_open_tag_does_not_need_is_dropped(web, cluster):
    DDFS(cluster).put("open", ["raw://cy"])
    _, answer = await submit(web, URL.replace("wages", "open"))
    assert ["cy\n"] == lines(cluster, answer["name"])
    assert [] == await places_with_token(web, answer["name"])


@pytest.mark.ci
@pytest.mark.parametrize(
    ("entry", "expected"),
    [(URL.replace("@", "-not@"), 401), (URL + "-missing", 404), (["raw://a", URL], 400)],
)
async def test_refusals_do_not_repeat_the_token(web, cluster, entry, expected):
    status, answer = await submit(web, entry)
    assert (expected, False) == (status, TOKEN in str(answer))


@pytest.mark.quick
async def test_errors_never_show_a_token_from_a_tag_entry(web, cluster):
    async with web.put("/api/v1/tags/outer", json={"urls": [[URL]]}) as response:
        assert response.status == 200
    _, answer = await submit(web, "outer")
    with pytest.raises(JobError, match="wrong read token for tag 'wages'"):
        lines(cluster, answer["name"])
    assert [] == await places_with_token(web, answer["name"])


@pytest.mark.ci
@pytest.mark.parametrize(
    "pack",
    [
        disco_pack({**MAPREDUCE, "input": [URL]}),
        disco_pack({**PIPELINE, "pipeline": [], "inputs": [["raw://a", URL]]}, version=2),
    ],
    ids=["map", "no stages"],
)
async def test_a_pack_of_disco_with_a_token_is_refused(web, pack):
    async with web.post("/disco/job/new", data=pack) as response:
        word, reason = await response.json()
    assert (word, "tag://wages has a token" in reason, TOKEN in reason) == ("error", True, False)


@pytest.mark.quick
def test_a_python_job_with_a_token_in_a_later_replica_url_is_refused(cluster):
    with pytest.raises(BadJob, match="tag://wages has a token"):
        Job("j", cluster).run(input=[["raw://a", URL]], map=echo)


@pytest.mark.quick
async def test_the_arguments_that_a_disco_job_sends_to_its_tasks_have_no_token(web, cluster):
    class Simple(SimpleJob):
        def map(self, worker, task, **jobargs):
            worker.output(task).add(jobargs["input"][0], 1)

    job = Simple(master=cluster).run(input=[URL])
    assert {("tag://wages", 1)} == set(result_iterator(job.wait(), peer=cluster))
    assert [] == await places_with_token(web, job.name)


@pytest.mark.ci
async def test_a_job_runs_again_only_with_the_token_of_the_tag(web, cluster, monkeypatch):
    first = Job("j", cluster).run(input=[URL], map=echo).name
    expected = [("ada", 1), ("bo", 1)]
    assert expected == lines(cluster, first)
    assert [] == await places_with_token(web, first)
    second = cluster.rerun(first, token=TOKEN)
    assert expected == lines(cluster, second)
    for name, token in ((first, None), (first, "wrong"), (second, None)):
        with pytest.raises(TokenNeeded, match=r"cannot run .* again: .* token for tag 'wages'"):
            cluster.rerun(name, token=token)
    monkeypatch.setenv("DDFS_READ_TOKEN", TOKEN)
    assert expected == lines(cluster, cluster.rerun(first))
    DDFS(cluster).delete("wages", token=TOKEN)
    with pytest.raises(NotFound, match="'wages' does not exist"):
        cluster.rerun(first)
