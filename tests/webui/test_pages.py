"""The pages: self-contained, safe with hostile names, and well-formed."""

import asyncio
import re
from typing import Any
from unittest.mock import AsyncMock

import msgspec
import pytest

from peerdisco.node.api.cluster.cluster import ClusterApi
from peerdisco.node.api.jobs.jobs import JobsApi
from peerdisco.node.api.storage.tags import TagsApi
from peerdisco_common.rest.errors import NotFound
from peerdisco_common.rest.jobs import (
    AttemptView,
    ErrorView,
    JobPage,
    JobState,
    JobSummary,
    JobView,
    StageView,
)
from peerdisco_common.rest.messages import ClusterFacts, MemberState, MemberView, TagPage, TagView
from peerdisco_webui import Access, by_token
from peerdisco_webui.assets import Assets
from tests.webui.parsed_pages import HOSTILE, Page


@pytest.fixture
def members(monkeypatch):
    """Three members in the states that a test needs."""
    facts = ClusterFacts(cluster="c", node="node-a", name="node-a", version="1")
    known = [
        MemberView(id=one, name=one, address="10.0.0.1:8990", state=MemberState.ALIVE, storage=True)
        for one in ("node-a", "node-b", "node-c")
    ]
    monkeypatch.setattr(ClusterApi, "status", lambda _: facts)
    monkeypatch.setattr(ClusterApi, "members", lambda _: known)
    return known


class Jobs(dict[str, JobView]):
    """Jobs that the node knows, by name, in whatever state a test wants them.

    Attributes:
        asked: How often one was asked for.
        answers: Cleared while the nodes that list jobs are gone.
    """

    def __init__(self):
        self.asked = 0
        self.answers = asyncio.Event()
        self.answers.set()

    def add(self, name, state, **more):
        self[name] = JobView(name=name, owner="", state=state, **more)

    async def status(self, name):
        self.asked += 1
        if name not in self:
            raise NotFound(f"job {name!r} does not exist")
        return self[name]

    async def events(self, name, **_):
        await self.status(name)
        return []

    async def list(self, **_):
        await self.answers.wait()
        jobs = [
            JobSummary(name=name, owner="", state=job.state, stages=job.stages)
            for name, job in self.items()
        ]
        return JobPage(jobs=tuple(jobs))


@pytest.fixture
def jobs(monkeypatch):
    known = Jobs()
    for method in ("status", "events", "list"):
        monkeypatch.setattr(JobsApi, method, staticmethod(getattr(known, method)))
    return known


@pytest.fixture
def busy(members, jobs, monkeypatch):
    """A cluster in which every name is hostile."""
    change = msgspec.structs.replace
    members[0] = change(members[0], name=HOSTILE, http="127.0.0.1:1", slots=4, slots_busy=2)
    members[1] = change(members[1], state=MemberState.SUSPECT, slots=64, total_bytes=10**12)
    members[1] = change(members[1], memory_bytes=1 << 30, gpus=2, labels=(HOSTILE,))
    members[2] = change(members[2], state=MemberState.DEAD)
    error = ErrorView(
        kind="user", message=HOSTILE, traceback=HOSTILE, input=HOSTILE, record=3, node=HOSTILE
    )
    jobs["bad"] = JobView(
        name="bad",
        owner=HOSTILE,
        state=JobState.DEAD,
        coordinator=HOSTILE,
        voters=(HOSTILE,),
        stages=(StageView(name=HOSTILE, grouping="split", done=3, running=2, pending=4, failed=1),),
        attempts=(AttemptView(stage="map", task=1, attempt=2, node=HOSTILE, started_at=1.0),),
        results=((HOSTILE,), ("blob:b3-1",), ("tag://x",)),
        error=error,
        submitted_at=1.0,
    )
    urls = (("blob:b3-1",), (HOSTILE,), ("tag://other",))
    tag = TagView(name="t", version=1, urls=urls, attributes={HOSTILE: HOSTILE}, entries=3)
    monkeypatch.setattr(TagsApi, "tag", AsyncMock(return_value=tag))
    monkeypatch.setattr(TagsApi, "list", AsyncMock(return_value=TagPage(names=("t",))))


PAGES = ["/", "/jobs", "/jobs/bad", "/data", "/data/t", "/no/such/page", "/jobs?prefix=%3Cb%3E"]
PAGES += ["/settings", "/settings?q=%3Cimg+src%3Dx", "/nodes/add", "/schedules"]
PAGES += ["/?nodes=tiles", "/nodes/node-a", "/nodes/node-b", "/nodes/node-c", "/events"]


@pytest.mark.quick("/data/t", "/settings", "/nodes/add")
@pytest.mark.parametrize("path", PAGES)
async def test_pages_are_self_contained_escaped_and_locked_down(busy, web, path):
    async with web.get(path, headers={"Accept": "text/html"}) as response:
        html = await response.text()
        policy = response.headers["Content-Security-Policy"]
    assert response.content_type == "text/html"
    assert response.status == (404 if "such" in path else 200)
    page = Page(html)
    assert page.inline == []
    own = [link for link in page.links if link.startswith(("/", "#"))]
    assert own == [link for link in page.links if not link.startswith("http://127.0.0.1:")]
    assert HOSTILE not in html
    assert "<img src=x" not in html
    assert html.count("<script") == len(re.findall('<script [^>]*src="/static/', html))
    assert "unsafe" not in policy
    assert "default-src 'none'" in policy
    assert len(page.ids) == len(set(page.ids))
    for landmark in ("header", "nav", "main", "footer", "h1" if path != "/x" else "main"):
        assert landmark in page.tags
    assert page.tags.count("table") == page.tags.count("caption")
    assert page.links[page.links.index("#main")] == "#main"


async def test_the_first_page_says_which_losses_the_cluster_survives(members, web):
    async with web.get("/") as response:
        html = await response.text()
    assert "3 nodes alive; can lose 1 of them without losing data or jobs" in html


async def test_commands_in_the_verdict_are_formatted_as_code(members, web):
    members[0] = msgspec.structs.replace(members[0], state=MemberState.DEAD)
    async with web.get("/") as response:
        text = await response.text()
    assert "permanently lost, remove it: <code>peerdisco recover node-a</code>.</p>" in text


async def test_the_first_page_shows_full_disks_and_rebuilding(members, web):
    members[0] = msgspec.structs.replace(members[0], space="read-only", total_bytes=10**12)
    members[1] = msgspec.structs.replace(members[1], rebuild_bytes=3 << 30, rebuild_s=65)
    async with web.get("/") as response:
        text = await response.text()
    assert ">disk full</small>" in text
    assert "<small>has to send 3.2 GB, 1 min 5 s left</small>" in text
    assert text.count("<small>has to send") == 1


@pytest.mark.ci
async def test_the_list_shows_progress_without_a_request_for_each_job(jobs, web):
    stages = (StageView(name="map", done=3, pending=1),)
    for state in (JobState.DEAD, JobState.ACTIVE):
        jobs.add(f"job-{state.value}", state, stages=stages)
    async with web.get("/jobs") as response:
        html = await response.text()
    assert html.count("3 of 4 tasks done") == 2 * 2
    assert jobs.asked == 0


async def test_the_first_page_works_without_a_response_about_jobs(
    jobs, web, whole_node, monkeypatch
):
    monkeypatch.setattr("peerdisco_webui.job_lists.OUTDATED_S", 0.0)

    async def first_page():
        async with web.get("/") as response:
            assert response.status == 200
            return await response.text()

    jobs.answers.clear()
    unknown = await first_page()
    assert "Not all nodes have responded" in unknown
    assert "No jobs yet" not in unknown
    whole_node.do(jobs.answers.set)
    assert "No jobs yet" in await first_page()
    jobs.add("early", JobState.ACTIVE)
    assert "Not all nodes have responded" not in await first_page()
    jobs.answers.clear()
    known = await first_page()
    assert "early" in known
    assert "Not all nodes have responded" in known


async def test_the_page_of_a_job_says_how_to_read_its_results(jobs, web):
    """The linked files have a format of peerdisco."""
    jobs.add("j", JobState.READY, results=(("blob:b3-1",),))
    async with web.get("/jobs/j/results") as response:
        assert "<code>peerdisco job results j --records</code>" in await response.text()


async def test_empty_pages_say_so(jobs, web):
    jobs.add("j", JobState.INITIALIZING)
    async with web.put("/api/v1/tags/t", json={"urls": []}) as response:
        assert response.status == 200
    for path, words in [
        ("/data/t", "No files."),
        ("/jobs/j", "planning"),
        ("/jobs/j/results", "when the job is done"),
    ]:
        async with web.get(path) as response:
            assert words in await response.text()


@pytest.mark.ci
async def test_only_static_files_are_served(web):
    for name in Assets().static.keys() - {"idiomorph.min.js"}:  # it names a namespace of XML
        async with web.get(f"/static/{name}") as response:
            assert response.status == 200
            assert response.headers["X-Content-Type-Options"] == "nosniff"
            assert "http" not in (await response.text()).replace("http://www.w3.org/2000/svg", "")
    for name in ("..%2Fapp.py", "%2Fetc%2Fpasswd", "nothing.css"):
        async with web.get(f"/static/{name}") as response:
            assert response.status == 404


@pytest.mark.ci
def test_templates_refer_only_to_existing_fields():
    """StrictUndefined makes each page above fail for an unknown field; this is the error page."""
    context: dict[str, Any] = {"problem": {"title": "T", "detail": "D"}}
    with pytest.raises(Exception, match="undefined"):
        Assets().render("problem.html", **context)


@pytest.mark.needs_extra("chromium")
async def test_a_page_that_cannot_be_refreshed_says_why(jobs, web, tmp_path):
    """Not marked as slow: it shows that the pages' scripts run at all."""
    assert web._base_url is not None
    jobs.add("gone", JobState.ACTIVE)
    browser = await asyncio.create_subprocess_exec(
        "chromium", "--headless", "--no-sandbox", "--disable-gpu", "--no-first-run",
        f"--user-data-dir={tmp_path}", "--virtual-time-budget=10000", "--dump-dom",
        str(web._base_url / "jobs/gone"),
        stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.DEVNULL,
    )  # fmt: skip
    while not jobs.asked:  # noqa: ASYNC110 - a count has no bell
        await asyncio.sleep(0.01)
    del jobs["gone"]
    html = (await browser.communicate())[0].decode()
    assert "Error: <span>job 'gone' does not exist</span>" in html
    assert '<aside id="refusal" class="notice danger" role="status">' in html
    assert '<h1 class="name">gone</h1>' in html


@pytest.mark.quick
async def test_an_administrator_can_pause_and_resume_nodes(members, whole_node):
    members[1] = msgspec.structs.replace(members[1], paused="its disk is slow")
    members[2] = msgspec.structs.replace(members[2], state=MemberState.DEAD)
    policy = by_token({"writes": Access.WRITE, "manages": Access.ADMIN}.__getitem__)
    async with whole_node.client(whole_node.app(authorize=policy)) as web:
        for token, expected in (
            ("writes", []),
            ("manages", ["/api/v1/nodes/node-a/pause", "/api/v1/nodes/node-b/resume"]),
        ):
            html = ""
            for path in ("/", *(f"/nodes/{member.id}" for member in members)):
                async with web.get(path, headers={"Authorization": f"Bearer {token}"}) as response:
                    html += await response.text()
            assert expected == re.findall(r'data-path="([^"]*/(?:pause|resume))"', html)
            assert "<small>its disk is slow</small>" in html
