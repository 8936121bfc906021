"""The pages about one job: its timeline, its tasks, and what people can do with it."""

import json
import re

import msgspec
import pytest

from peerdisco.node.api.jobs.jobs import JobsApi
from peerdisco.node.api.jobs.tasks import TasksApi
from peerdisco_common.display import describe_loss, skew
from peerdisco_common.rest.jobs import EventView, JobState, JobView, LossView, StageView
from peerdisco_common.rest.tasks import (
    AttemptRecord,
    AttemptState,
    CoordinatorChange,
    JobTimeline,
    SlowTaskView,
    SpanView,
    StageTimes,
    TaskList,
    TaskState,
    TaskView,
)
from peerdisco_webui import Access, by_token
from peerdisco_webui.stage_picture import build_picture
from peerdisco_webui.task_timeline import build_timeline
from peerdisco_webui.timeline import Bar, Look, Mark

HOSTILE = "</script><img src=x onerror=alert(2)>\"'"
SLOW = SlowTaskView(stage="map", task=1, node="ada", duration_s=60, median_s=2, running=True)
JOB = JobView(
    name="j",
    owner="ann",
    state=JobState.ACTIVE,
    submitted_at=100.0,
    stages=(StageView(name="map", done=199, running=1, failed=1), StageView(name="reduce")),
)
TIMES = JobTimeline(
    at=110.0,
    stages=(StageTimes(name="map", started_at=101.0, tasks=200, median_s=2.0, slow=(SLOW,)),),
    spans=(
        SpanView(
            node="ada", started_at=101.0, finished_at=103.0, stage="map", task=1,
            state=AttemptState.FAILED, failed=1, reason=HOSTILE,
        ),
        SpanView(
            node="bob", started_at=104.0, finished_at=0.0, stage="map", task=1,
            state=AttemptState.RUNNING, retry=True,
        ),
        SpanView(
            node="bob", started_at=101.0, finished_at=104.0, stage="map", task=2,
            state=AttemptState.DONE, attempts=5,
        ),
    ),
    coordinators=(CoordinatorChange(at=100.0, node="ada"), CoordinatorChange(at=105.0, node="eve")),
    slow=(SLOW,),
)  # fmt: skip


def task(number, **more):
    return TaskView(task=number, state=TaskState.DONE, input=f"file {number}", **more)


class Job:
    """What the node says of the one job that it knows."""

    def __init__(self):
        self.view, self.times, self.asked = JOB, TIMES, {}
        self.history = [EventView(number=n, at=1.0, node="", text=f"<{n}>") for n in range(1, 151)]
        self.page = TaskList(tasks=tuple(map(task, range(100))), total=50_000, next=100)

    async def status(self, name):
        del name
        return self.view

    kept = ("map",)

    async def resumable_stages(self, name):
        del name
        return self.kept

    async def events(self, name, **_):
        del name
        return self.history

    async def timeline(self, name):
        del name
        if self.times is None:
            raise OSError
        return self.times

    async def tasks(self, name, stage, **query):
        self.asked = {"name": name, "stage": stage, **query}
        return self.page


@pytest.fixture
def job(monkeypatch):
    known = Job()
    for api, names in (
        (JobsApi, ("status", "events", "resumable_stages")),
        (TasksApi, ("timeline", "tasks")),
    ):
        for name in names:
            monkeypatch.setattr(api, name, staticmethod(getattr(known, name)))
    return known


async def read(web, path, status=200):
    async with web.get(path, headers={"Accept": "text/html"}) as response:
        assert response.status == status
        return await response.text()


@pytest.mark.quick
def test_a_timeline_has_a_row_for_each_node_and_marks_what_went_wrong():
    found = build_timeline(TIMES, JOB)
    ada, bob, eve = found.rows
    assert ["ada", "bob", "eve"] == [row.name for row in found.rows]
    assert (Bar(1.0, 3.0, Look.FAILED, f"map 1 failed: {HOSTILE}"),) == ada.bars
    assert [(1.0, 4.0, "map 2 and 4 more"), (4.0, 10.0, "map 1")] == [
        (bar.start, bar.end, bar.text) for bar in bob.bars
    ]
    assert (Mark(4.0, Look.WARNING, "retry of map 1"),) == bob.marks
    assert (Mark(5.0, Look.CHANGE, "took over as coordinator"),) == eve.marks
    assert ((1.0, "map"),) == found.phases
    assert 10.0 == found.end
    assert {Look.FAILED, Look.ACTIVE} == set(found.legend)
    assert ((0, "map"),) == found.hues
    assert [Look.FAILED] == [mark.look for mark in ada.marks]


@pytest.mark.ci
async def test_the_page_shows_what_a_lost_node_has_cost(web, job):
    loss = LossView(node=HOSTILE, lost_at=104.0, interrupted=1, tasks=2, reruns=2, discarded_s=75)
    job.view = msgspec.structs.replace(JOB, name="lossy", losses=(loss,))
    page = await read(web, "/jobs/lossy")
    assert "which interrupted 1 running task. 2 finished tasks ran again." in page
    assert "The discarded attempts took about 1 min 15 s in total." in page
    assert HOSTILE not in page
    rerun = msgspec.structs.replace(TIMES.spans[2], reruns=2)
    timeline = build_timeline(msgspec.structs.replace(TIMES, spans=(rerun,)), job.view)
    marks = {row.name: row.marks for row in timeline.rows}
    assert marks[HOSTILE] == (Mark(4.0, Look.FAILED, "node lost"),)
    assert [mark.look for mark in marks["bob"]] == [Look.REPEAT]


@pytest.mark.ci
def test_a_lost_attempt_is_not_marked_as_a_failure():
    lost = msgspec.structs.replace(TIMES.spans[0], state=AttemptState.LOST)
    view = msgspec.structs.replace(JOB, losses=(LossView(node="eve", lost_at=104.0),))
    timeline = build_timeline(msgspec.structs.replace(TIMES, spans=(lost,)), view)
    ada = timeline.rows[0]
    assert ([bar.look for bar in ada.bars], ada.marks) == ([Look.WARNING], ())
    assert timeline.signs[Look.FAILED] == "lost node"


@pytest.mark.ci
def test_tasks_are_not_said_to_have_run_again_before_they_have():
    loss = LossView(node="bob", tasks=3, reruns=1)
    assert describe_loss(loss, JOB) == (
        "Outputs on node bob were lost. 3 finished tasks must run again (1 started so far)."
    )
    ended = msgspec.structs.replace(JOB, state=JobState.DEAD)
    assert describe_loss(loss, ended).endswith("whose work was lost, 1 ran again.")


@pytest.mark.ci
def test_the_totals_of_several_losses_are_not_ascribed_to_the_last_loss():
    loss = LossView(node="bob", lost_at=104.0, interrupted=4, repeats=1)
    assert describe_loss(loss, JOB).startswith("Node bob was lost 2 times, most recently at 1970")


@pytest.mark.ci
def test_only_the_picture_of_a_pipeline_has_arrows():
    assert all(box.output for box in build_picture(JOB).boxes)
    stages = tuple(msgspec.structs.replace(stage, description="read") for stage in JOB.stages)
    picture = build_picture(msgspec.structs.replace(JOB, stages=stages))
    assert [picture.input, *(box.output for box in picture.boxes)] == [None] * 3


@pytest.mark.quick
def test_a_slow_task_is_described_in_words():
    running = "has been running for 1 min 0 s on ada, 30 times the median"
    assert running == skew(SLOW)
    large = msgspec.structs.replace(
        SLOW, running=False, bytes_in=900, median_bytes=100, backup="bob"
    )
    assert (
        "took 1 min 0 s on ada, 30 times the median; it read 900 B, the median task 100 B; "
        "a second copy runs on bob"
    ) == skew(large)


async def test_the_page_of_a_job_has_its_timeline_and_names_slow_tasks(job, web):
    html = await read(web, "/jobs/j")
    assert skew(SLOW) in html
    found = re.search(r'<script type="application/json">(.*?)</script>', html, re.DOTALL)
    assert found is not None
    assert "ada" == json.loads(found[1])["rows"][0]["name"]
    assert HOSTILE in json.loads(found[1])["rows"][0]["bars"][0][3]
    assert '<a class="bad" href="/jobs/j/stages/0?only=failed">1</a>' in html


async def test_the_page_of_a_job_shows_the_newest_events_and_older_ones_on_demand(job, web):
    newest, older = await read(web, "/jobs/j/events"), await read(web, "/jobs/j/events?before=51")
    assert [False, True, True] == [f"&lt;{n}&gt;" in newest for n in (50, 51, 150)]
    assert "&lt;1&gt;" in older
    assert "?before=51" in newest
    assert "?before=" not in older


@pytest.mark.parametrize(("until", "is_shown"), [(0.0, False), (5.0, False), (1e10, True)])
async def test_the_page_says_what_was_reused_and_how_to_resume(job, web, until, is_shown):
    stages = (StageView(name="map", done=9, reused=7),)
    job.view = msgspec.structs.replace(
        JOB, state=JobState.DEAD, stages=stages, resumable_until=until, resumes="earlier@1"
    )
    html = await read(web, "/jobs/j")
    assert "7 reused" in html
    assert "earlier@1" in html
    assert is_shown == ("--resume" in html)
    job.kept = ()
    assert "--resume" not in await read(web, "/jobs/j")


@pytest.mark.ci
async def test_the_job_page_works_when_the_timeline_is_unavailable(job, web):
    job.times = None
    html = await read(web, "/jobs/j")
    assert "time-line" not in html
    assert "Stages" in html
    assert "The timeline cannot be read at the moment: too few nodes respond." in html
    job.times = TIMES
    assert "cannot be read" not in await read(web, "/jobs/j")


@pytest.mark.parametrize(
    ("state", "can"),
    [(JobState.ACTIVE, ["Kill"]), (JobState.READY, ["Run again", "Purge"])],
)
async def test_job_action_buttons_depend_on_the_tokens_access(job, whole_node, state, can):
    job.view = JobView(name="j", owner="", state=state)
    policy = by_token({"reads": Access.READ, "writes": Access.WRITE}.__getitem__)
    async with whole_node.client(whole_node.app(authorize=policy)) as web:
        for token, expected in (("reads", []), ("writes", can)):
            headers = {"Authorization": f"Bearer {token}"}
            async with web.get("/jobs/j", headers=headers) as response:
                html = await response.text()
            assert expected == re.findall(r'class="action"[^>]*>([^<]*)<', html)


async def test_the_tasks_of_a_large_stage_come_in_pages(job, web):
    html = await read(web, "/jobs/j/stages/0?first=200&only=slowest")
    assert {"name": "j", "stage": 0, "only": "slowest", "first": 200, "limit": 50} == job.asked
    assert "201 to 300 of 50,000" in html
    assert 'rel="prev" href="/jobs/j/stages/0?only=slowest&amp;first=150"' in html
    assert 'rel="next" href="/jobs/j/stages/0?only=slowest&amp;first=100"' in html


@pytest.mark.ci
async def test_a_task_lists_its_failed_attempts(job, web):
    history = (
        AttemptRecord(
            attempt=7, node="ada", started_at=1.0, finished_at=4.0,
            state=AttemptState.FAILED, reason=HOSTILE,
        ),
        AttemptRecord(attempt=8, node="bob", started_at=5, finished_at=6, state=AttemptState.DONE),
    )  # fmt: skip
    result = task(0, bytes_out=2000, outputs=1, results=("blob:b3-1",), history=history)
    job.page = TaskList(tasks=(result,), total=1)
    html = await read(web, "/jobs/j/stages/0")
    assert "failed</span> on ada after 3.0 s: &lt;/script&gt;" in html
    assert '<a href="/api/v1/blobs/b3-1" title="Download the stored file">2.0 kB</a>' in html


@pytest.mark.parametrize(
    ("path", "words"),
    [
        ("/jobs/j/stages/1", "this stage has not started"),
        ("/jobs/j/stages/0?only=running", "No task of this stage is running."),
        ("/jobs/j/stages/0?only=failed", "No attempt of this stage has failed."),
        ("/jobs/j/stages/0?first=70000", "There is no task 70,000."),
    ],
)
async def test_a_page_without_tasks_says_why(job, web, path, words):
    job.page = TaskList(tasks=(), total=0)
    assert words in await read(web, path)


@pytest.mark.parametrize("stage", ["2", "x", "99999999999999999999", "0000000009"])
async def test_a_stage_that_a_job_does_not_have_is_not_found(job, web, stage):
    assert "has no stage" in await read(web, f"/jobs/j/stages/{stage}", 404)


@pytest.mark.parametrize("number", ["7", "x", "9" * 30])
async def test_a_task_that_a_stage_does_not_have_is_not_found(job, web, number):
    job.page = TaskList(tasks=(), total=0)
    assert "has no task" in await read(web, f"/jobs/j/stages/0/tasks/{number}", 404)


@pytest.mark.ci
async def test_names_in_the_pages_of_stages_are_only_text(job, web):
    job.view = msgspec.structs.replace(JOB, stages=(StageView(name=HOSTILE, done=1),))
    attempt = AttemptRecord(
        attempt=1,
        node=HOSTILE,
        started_at=1,
        finished_at=2,
        state=AttemptState.LOST,
        reason=HOSTILE,
    )
    job.page = TaskList(tasks=(task(0, made_by=HOSTILE, history=(attempt,)),), total=1)
    for path in ("/jobs/j", "/jobs/j/stages/0", "/jobs/j/stages/0/tasks/0"):
        assert "<img src=x" not in await read(web, path)


@pytest.mark.parametrize(
    ("failures", "chip"),
    [({"items_failed": 3}, "done, 3 failed"), ({"commands_failed": 9}, "done, all failed")],
)
async def test_a_map_with_failed_items_is_no_plain_success(web, job, failures, chip):
    facts = {"state": JobState.READY, "error": None, "items": 9, "items_done": 9, **failures}
    job.view = msgspec.structs.replace(JOB, stages=JOB.stages[:1], function="<lambda>", **facts)
    page = await read(web, "/jobs/j")
    assert chip in page
    assert "chip done" not in page
    assert "&lt;lambda&gt;" in page


async def test_a_job_over_items_is_shown_in_items(web, job):
    job.view = msgspec.structs.replace(
        JOB, stages=JOB.stages[:1], items=100_000, items_done=25_000, items_failed=1
    )
    for path in ("/jobs/j", "/jobs/j/stages/0"):
        page = await read(web, path)
        assert "25,000 of 100,000 items done, 1 of them failed" in page
        pieces = re.findall(r'<rect class="(\w+)" x="\d+" y="0" width="(\d+)"', page)
        assert [("done", "249"), ("failed", "8")] == pieces[:2]
