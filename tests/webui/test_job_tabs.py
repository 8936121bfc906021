"""The errors, events, inputs and results of real jobs, on their pages and by REST."""

import asyncio
import html
import re
import time
from itertools import product
from pathlib import Path
from urllib.parse import quote

import pytest

import peerdisco
from peerdisco import Job
from peerdisco.client import Cluster
from peerdisco.client.target import parse_target
from peerdisco.client.transport.session import Session
from peerdisco.node.api.jobs.jobs import JobsApi
from peerdisco_common.rest.errors import Unavailable
from peerdisco_webui import Access
from peerdisco_webui.assets import Assets
from peerdisco_webui.http.security import by_token
from peerdisco_webui.pages import frame
from tests.webui.job_pages import get
from tests.webui.parsed_pages import HOSTILE, Page

REFRESH = {frame.REFRESH_HEADER: "1"}


@pytest.fixture(scope="module")
def cluster(whole_node):
    connected = Cluster(Session(parse_target(whole_node.address)))
    yield connected
    connected.session.close()


@pytest.fixture(scope="module")
def retried(cluster, tmp_path_factory):
    """The name of a job that has succeeded, although each of its tasks failed once."""
    folder, hostile = str(tmp_path_factory.mktemp("tried")), HOSTILE

    def flaky(line, params):
        if not (tried := Path(folder, line)).exists():
            tried.touch()
            raise ConnectionError(f"{hostile} {line}")
        print("hello from", line)
        yield hostile, len(params)

    inputs = [f"raw://{n}" for n in range(3)]
    job = Job("retried", cluster).run(input=inputs, map=flaky, params="sesame", priority=3)
    job.wait()
    return job.name


async def eventually(web, path, words):
    async with asyncio.timeout(60):
        while words not in (page := await get(web, path)):  # noqa: ASYNC110
            await asyncio.sleep(0.05)
    return page


async def test_failed_attempts_of_a_job_that_succeeded_are_one_group(retried, web):
    [group] = (await get(web, f"/api/v1/jobs/{retried}/errors"))["groups"]
    assert (3, "map", [["node-a", 3]]) == (group["count"], group["stage"], group["nodes"])
    assert [0, 1, 2] == sorted(one["number"] for one in group["examples"])
    assert "in flaky" in group["traceback"]
    assert "3 attempts failed." in await get(web, f"/jobs/{retried}")


@pytest.mark.parametrize("tab", ["", "/results", "/errors", "/events", "/inputs"])
async def test_tabs_escape_what_users_wrote_and_show_no_parameters(retried, web, tab):
    words = "raw://2" if tab == "/inputs" else "&lt;script&gt;alert(1)"
    text = await eventually(web, f"/jobs/{retried}{tab}", words)
    page = Page(text)
    assert len(page.ids) == len(set(page.ids))
    assert "<img src=x" not in text
    assert "sesame" not in text


@pytest.mark.ci
async def test_events_are_searched_by_text_node_and_level(retried, web):
    async def texts(query):
        found = await get(web, f"/api/v1/jobs/{retried}/events?{query}")
        page = html.unescape(await get(web, f"/jobs/{retried}/events?{query}"))
        assert len(found["events"]) == page.count('<tr id="event-')
        return [event["text"] for event in found["events"]]

    assert ["MSG: [map:1] hello from 1"] == await texts("text=HELLO+from+1")
    assert 3 == len(await texts("level=warning&node=node-a")) == len(await texts("level=printed"))
    assert [] == await texts("level=error") == await texts("node=other")
    async with web.get(f"/api/v1/jobs/{retried}/events?level=loud") as response:
        assert response.status == 400


@pytest.mark.quick
async def test_failed_items_are_grouped_by_where_they_failed(cluster, web):
    def picky(number):
        if number % 10 == 3:
            raise KeyError(number)
        return 1 / (number % 50)

    found = peerdisco.map(picky, range(200), peer=cluster, return_exceptions=True)
    await eventually(web, f"/jobs/{found.name}", "24 of 200 items failed.")
    groups = (await get(web, f"/api/v1/jobs/{found.name}/errors"))["groups"]
    assert [(20, "KeyError"), (4, "ZeroDivisionError")] == [
        (group["count"], group["message"].partition(":")[0]) for group in groups
    ]
    assert [0, 50, 100, 150] == sorted(one["number"] for one in groups[1]["examples"])
    assert "20 failed items" in await get(web, f"/jobs/{found.name}/errors")


@pytest.mark.quick
async def test_inputs_come_in_pages_and_without_credentials(cluster, web, whole_node):
    def hang(line, params):
        del line, params
        time.sleep(600)

    place = f"{whole_node.address}/static/icon.svg"
    inputs = [*(f"raw://{n}" for n in range(60)), f"http://ann:sesame@{place}?key=sesame"]
    job = Job("waits", cluster).run(input=inputs, map=hang, max_cores=1)
    for word in ("running", "killed"):
        page = await eventually(web, f"/jobs/{job.name}/inputs?first=50", f"</span> {word}<")
        assert ["raw://49" in page, "raw://50" in page, "sesame" in page] == [False, True, False]
        assert f"http://***@{place}?key=***<" in page
        found = await get(web, f"/api/v1/jobs/{job.name}/description?limit=2")
        assert (61, 2, 2) == (found["total"], found["next"], len(found["inputs"]))
        assert {"name": "max_cores", "value": "1"} in found["options"]
        job.kill()
    assert "dead" == (await get(web, f"/api/v1/jobs/{job.name}"))["state"]
    listed = [await get(web, f"/jobs?{query}") for query in ("state=killed", "state=failed")]
    assert [True, False] == ["waits" in page for page in listed]


@pytest.mark.quick
async def test_credentials_of_an_input_reach_only_programs_that_may_write(cluster, whole_node):
    place = f"{whole_node.address}/static/none"
    url = f"http://ann:sesame@{place}?day=7&Signature=sesame"
    job = Job("signed", cluster).run(input=[url], map=lambda *_: (), retries=0)
    with pytest.raises(peerdisco.JobError):
        job.wait()
    assert url == cluster.job(job.name).error.input
    tabs = ("", "/errors", "/events", "/inputs", "/stages/0", "/stages/0/tasks/0")
    pages = ("/", "/jobs", *(f"/jobs/{job.name}{one}" for one in tabs))
    api = f"/api/v1/jobs/{job.name}"
    overviews = ("/api/v1/jobs", f"{api}/errors", f"{api}/description")
    details = (
        *(f"{api}{one}" for one in ("", "?wait_s=1", "/events", "/timeline", "/stages/0/tasks")),
        *(f"/disco/ctrl/{one}?name={job.name}" for one in ("rawevents", "jobevents")),
    )
    policy = by_token({"reads": Access.READ, "writes": Access.WRITE}.__getitem__)
    async with whole_node.client(whole_node.app(authorize=policy)) as web:
        for path, token in product((*pages, *overviews, *details), ("writes", "reads")):
            headers = {"Authorization": f"Bearer {token}"}
            text = html.unescape(str(await get(web, path, headers=headers)))
            if token == "writes" and path in details:
                assert url in text, path
            else:
                assert "sesame" not in text, path
                assert path == "/" or f"http://***@{place}?day=7&Signature=***" in text, path


async def test_results_that_lack_an_input_say_so_and_lead_to_its_task(cluster, web):
    job = Job("lacking", cluster).run(
        input=["raw://1", "raw://two"], map=lambda line, _: [(int(line), 1)], max_failed_inputs=0.5
    )
    job.wait()
    here = f"/jobs/{quote(job.name)}"
    for tab in ("", "/results"):
        assert "the job skipped the input of 1 failed task" in await get(web, here + tab)
    assert "1 failed and skipped" in await get(web, "/jobs?name=lacking")
    assert f'href="{here}/stages/0/tasks/1"' in await get(web, f"{here}/errors")
    [events] = re.findall('href="([^"]*/events[^"]*)"', await get(web, f"{here}/stages/0/tasks/1"))
    page = await get(web, events)
    assert [True, False] == ["[map:1] ValueError" in page, "[map:0]" in page]


@pytest.mark.ci
async def test_a_browser_gets_a_page_for_a_download_that_fails(retried, web):
    path = f"/api/v1/jobs/{quote(retried)}/results/download?columns=a,b,c"
    for accepted, kind in (("text/html", "text/html"), ("*/*", "application/problem+json")):
        async with web.get(path, headers={"Accept": accepted}) as response:
            assert (422, kind) == (response.status, response.content_type)
            text = await response.text()
        assert "there are 3 columns" in text
        assert (kind == "text/html") == ('/results">Back to the job' in text)


@pytest.mark.ci
async def test_a_job_that_has_written_a_tag_shows_that_tag(cluster, web):
    job = Job("writes", cluster).run(
        input=["raw://a"],
        map=lambda *_: [("walrus", "=1")],
        output="tag://zoo",
        output_format="csv",
    )
    job.wait()
    page = await eventually(web, f"/jobs/{job.name}/results", "walrus")
    path = "/api/v1/tags/zoo/download"
    assert f'"{path}?format=csv"' in page
    assert f'"{path}"' not in page
    assert "walrus,'=1" in await (await web.get(f"{path}?format=csv")).text()
    assert "key,value\nwalrus,=1\n" == await (await web.get(path)).text()
    await eventually(web, "/data/zoo", "stored whole is unchanged")


async def test_refreshes_do_not_render_an_ended_job_again(retried, web, monkeypatch):
    await eventually(web, f"/jobs/{retried}", "Download as")
    monkeypatch.setattr(frame, "SHARED_S", 0)
    before = await get(web, f"/jobs/{retried}", headers=REFRESH)
    monkeypatch.setattr(Assets, "render", None)
    assert before == await get(web, f"/jobs/{retried}", headers=REFRESH)


@pytest.mark.ci
async def test_a_page_keeps_the_last_state_while_no_node_responds(retried, web, monkeypatch):
    async def silent(*_):
        raise Unavailable("no response")

    await get(web, f"/jobs/{retried}")
    monkeypatch.setattr(JobsApi, "status", silent)
    assert "This is the last known state." in await get(web, f"/jobs/{retried}")
    assert "are not responding" in await get(web, f"/jobs/{retried}/events")


@pytest.mark.parametrize(
    ("path", "target"),
    [
        ("/job.html?name=a@1:2", "/jobs/a%401%3A2"),
        ("/job.html?name=//x", "/jobs/%2F%2Fx"),
        ("/job.html", "/jobs"),
        ("/config.html", "/settings"),
    ],
)
async def test_the_addresses_of_discos_pages_redirect(web, path, target):
    async with web.get(path, allow_redirects=False) as response:
        assert (302, target) == (response.status, response.headers["Location"])
