"""Pages that stay fresh, without disturbing their reader or the node."""

import asyncio

import pytest

from peerdisco.machine import LogLine, NoLog
from peerdisco.node.api.jobs.jobs import JobsApi
from peerdisco_common.rest.jobs import JobPage, JobState, JobSummary, StageView
from peerdisco_webui import Access, by_token
from peerdisco_webui.pages import frame


@pytest.fixture
def listed(monkeypatch):
    """The names of the jobs in the list, and how often it was asked for."""
    names, asked = [], []

    async def list_jobs(_, **query):
        asked.append(query)
        stages = (StageView(name="map", done=len(asked), pending=1000),)
        jobs = (JobSummary(name=n, owner="", state=JobState.ACTIVE, stages=stages) for n in names)
        return JobPage(jobs=tuple(jobs))

    monkeypatch.setattr(JobsApi, "list", list_jobs)
    return names, asked


async def test_tabs_share_a_refresh_but_only_with_equal_access(whole_node, listed, monkeypatch):
    monkeypatch.setattr(frame, "SHARED_S", 600)
    _, asked = listed
    policy = by_token({"reads": Access.READ, "manages": Access.ADMIN}.__getitem__)
    async with whole_node.client(whole_node.app(authorize=policy)) as web:

        async def get(token, *headers):
            sent = {"Authorization": f"Bearer {token}", **dict.fromkeys(headers, "1")}
            async with web.get("/jobs", headers=sent) as response:
                assert response.status == 200

        await asyncio.gather(*(get("manages", frame.REFRESH_HEADER) for _ in range(10)))
        assert len(asked) == 1
        await get("reads", frame.REFRESH_HEADER)
        assert len(asked) == 2
        await get("manages")  # as after a click
        assert len(asked) == 3


@pytest.mark.slow
@pytest.mark.needs_extra("chromium")
def test_a_refresh_keeps_focus_scroll_position_and_selection(whole_node, listed, browser):
    names, _ = listed
    names += [f"job-{number}" for number in range(50)]
    browser.visit(f"http://{whole_node.address}/jobs")
    link = "document.querySelector('[href=\"/jobs/job-40\"]')"
    browser.script(f"{link}.focus()")
    top = browser.script(f"{link}.getBoundingClientRect().top")
    names.insert(0, "newest")
    browser.wait_for("newest")
    assert browser.script(f"document.activeElement == {link}")
    assert browser.script(f"{link}.getBoundingClientRect().top") == pytest.approx(top, abs=2)

    browser.script(f"getSelection().selectAllChildren({link})")
    names.insert(0, "later")
    browser.wait_for("is not being updated")
    assert browser.script("getSelection().toString()").strip() == "job-40"
    browser.script("getSelection().empty()")
    browser.wait_for("later")
    assert "is not being updated" not in browser.text
    assert browser.violations() == []


@pytest.mark.slow
@pytest.mark.needs_extra("chromium")
def test_an_open_traceback_stays_with_its_line_of_the_log(whole_node, browser, monkeypatch):
    lines = [LogLine(1.0, "error", "peerdisco", "first", "the first cause")]
    monkeypatch.setattr(NoLog, "recent", lambda _: tuple(lines))
    browser.visit(f"http://{whole_node.address}/nodes/node-a")
    browser.click("Traceback")
    lines.append(LogLine(2.0, "error", "peerdisco", "another", "the other cause"))
    browser.wait_for("another")
    assert "the first cause" in browser.text
    assert "the other cause" not in browser.text
