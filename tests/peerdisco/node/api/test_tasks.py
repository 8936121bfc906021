"""REST of a job's tasks, and running it again: real jobs on a whole node."""

import pytest

from peerdisco import jobpack
from peerdisco.client.names import unique_job_name
from peerdisco.messages import JobSpec
from peerdisco.spec.messages.stage_messages import Grouping, StageSpec

pytestmark = pytest.mark.ci

STAGES = (StageSpec("map", Grouping.SPLIT), StageSpec("reduce", Grouping.GROUP_LABEL))


def count(line, params):
    if line == "bad":
        raise ValueError("no such word")
    return [(line, params)]


def total(records, params):
    del params
    return [(key, value) for key, value in records]


async def submit(web, *inputs, origins=()):
    """The path of a job that has ended."""
    name = unique_job_name("tasks")
    urls = tuple((url,) for url in inputs)
    spec = JobSpec(name, "ann@here", STAGES, urls, 1, jobpack.PYTHON, 2, origins=origins)
    functions = {"map": count, "reduce": total, "params": 7}
    async with web.post("/api/v1/jobs", data=jobpack.build(spec, functions)) as response:
        assert response.status == 201
    return await ended(web, name)


async def ended(web, name):
    path = f"/api/v1/jobs/{name}"
    query = {"since": str(1 << 53), "wait_s": "30"}
    async with web.get(path, params=query) as response:
        assert response.status == 200, await response.text()
    return path


async def get(web, path, status=200):
    async with web.get(path) as response:
        assert response.status == status, await response.text()
        return await response.json()


async def test_a_task_reports_its_input_work_and_output(web, whole_node):
    path = await submit(web, "raw://word", "raw://other", origins=("words.txt", ""))
    whole_node.do(whole_node.node.coordination.jobs._wait_until_over, path.rpartition("/")[2])
    page = await get(web, f"{path}/stages/0/tasks?limit=1")
    (task,) = page["tasks"]
    assert (2, 1) == (page["total"], page["next"])
    expected = {"task": 0, "state": "done", "input": "words.txt", "bytes_in": 4, "records_in": 1}
    assert expected == {key: task[key] for key in expected}
    assert (1, "node-a", 1) == (task["attempts"], task["node"], task["records_out"])
    assert 0 < task["started_at"] <= task["finished_at"]
    (reduce,) = (await get(web, f"{path}/stages/1/tasks"))["tasks"]
    assert ("partition 0 of map", 2) == (reduce["input"], reduce["records_in"])
    assert reduce["results"][0].startswith("blob:b3-")
    assert "raw://other" == (await get(web, f"{path}/stages/0/tasks?first=1"))["tasks"][0]["input"]


async def test_failed_attempts_are_in_the_task_and_in_the_timeline(web):
    path = await submit(web, "raw://good", "raw://bad")
    (task,) = (await get(web, f"{path}/stages/0/tasks?only=failed"))["tasks"]
    assert "ValueError: no such word" in task["history"][0]["reason"]
    timeline = await get(web, f"{path}/timeline")
    assert "failed" in [span["state"] for span in timeline["spans"]]
    assert ["node-a"] == [change["node"] for change in timeline["coordinators"]]


@pytest.mark.parametrize(
    ("path", "status"),
    [
        ("stages/x/tasks", 400),
        ("stages/0/tasks?only=odd", 400),
        ("stages/0/tasks?first=-1", 400),
        ("stages/0/tasks?limit=0", 400),
    ],
)
async def test_an_invalid_task_query_is_refused(web, path, status):
    await get(web, f"/api/v1/jobs/none/{path}", status)


async def test_tasks_of_an_unknown_job_are_not_found(web):
    for path in ("stages/0/tasks", "timeline"):
        assert "none" in (await get(web, f"/api/v1/jobs/none/{path}", 404))["detail"]


async def rerun(web, path, status=201, **query):
    async with web.post(f"{path}/rerun", params=query) as response:
        assert response.status == status, await response.text()
        return await response.json()


async def store(web, text, owner):
    async with web.post(f"/api/v1/blobs?owner={owner}", data=text) as response:
        return f"blob:{(await response.json())['id']}"


async def test_a_job_runs_again_with_the_same_functions_parameters_and_inputs(web):
    url = await store(web, b"word\n", "me")
    first = await submit(web, url)
    again = await ended(web, (await rerun(web, first))["name"])
    assert first != again
    before, after = await get(web, first), await get(web, again)
    assert ("ready", "ann@here") == (after["state"], after["owner"])
    assert before["results"] == after["results"], "equal results are equal blobs"


async def test_a_rerun_outlives_the_original_job(web):
    first = await submit(web, await store(web, b"unique words\n", "me"))
    name = unique_job_name("mine")
    assert {"name": name} == await rerun(web, first, name=name)
    assert {"name": name} == await rerun(web, first, name=name), "a repetition is the same job"
    again = await ended(web, name)
    async with web.delete(first) as response:
        assert response.status == 204
    assert "ready" == (await get(web, again))["state"]
    third = await ended(web, (await rerun(web, again))["name"])
    assert "ready" == (await get(web, third))["state"]


async def test_a_job_whose_inputs_are_gone_does_not_run_again(web):
    async with web.post("/api/v1/tags/words", json={"urls": [["raw://word"]]}) as response:
        assert response.status == 200
    path = await submit(web, "tag://words")
    async with web.delete("/api/v1/tags/words?now=1"):
        pass
    detail = (await rerun(web, path, 404))["detail"]
    assert "again: tag 'words' does not exist" in detail
    assert "none" in (await rerun(web, "/api/v1/jobs/none", 404))["detail"]


async def test_a_job_whose_uploaded_file_is_gone_does_not_run_again(web, whole_node):
    url = await store(web, b"short-lived\n", "me")
    path = await submit(web, url)
    storage = whole_node.node.storage
    whole_node.do(storage.blobs.delete, url.removeprefix("blob:"), owner="me")
    detail = (await rerun(web, path, 404))["detail"]
    assert f"again: blob {url.removeprefix('blob:')} does not exist" in detail
