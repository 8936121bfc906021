"""What people learn of a job's tasks: while it runs, and from the archive."""

import asyncio
import itertools
from collections import Counter

import pytest

from peerdisco.node.coordination import NoSuchJob
from peerdisco.node.coordination.catalog.archive import TASKS_BYTES_MAX
from peerdisco.node.coordination.details.collector import StatisticsCollector
from peerdisco.node.coordination.details.live import LiveDetails, _run_steps, encode_task_archive
from peerdisco.node.coordination.details.messages import (
    SlowTask,
    Span,
    TaskArchive,
    TaskFilter,
    TasksRequest,
    TaskState,
)
from peerdisco.node.coordination.state.log_events import (
    AttemptLost,
    CoordinatorElected,
    JobEnded,
    JobPhase,
    NodeLost,
    StageOpened,
)
from peerdisco.node.coordination.state.status_messages import AttemptState
from peerdisco.node.coordination.state.view import job_status
from peerdisco_common.codec import decode
from tests.peerdisco.node.coordination.details.logged_job import Job


@pytest.mark.quick
async def test_task_details_list_inputs_outputs_and_attempts():
    job = Job(2)
    job.fail(job.begin(0, "n1", 1.0), 2.0)
    job.finish(job.begin(0, "n2", 3.0), 9.0, since=4.0)
    job.begin(1, "n1", 3.0)
    page = await job.tasks()
    done, running = page.tasks
    assert (2, TaskState.DONE, TaskState.RUNNING) == (page.total, done.state, running.state)
    assert ("file 0", 1, 10, 5, 1, 1, 7, 2) == (
        done.input, done.inputs, done.bytes_in, done.records_in, done.records_out,
        done.outputs, done.bytes_out, done.tries,
    )  # fmt: skip
    first, second = done.attempts
    assert ("n1", AttemptState.FAILED, "boom") == (first.node, first.state, first.reason)
    assert ("n2", AttemptState.DONE, 4.0, 9.0) == tuple(
        getattr(second, name) for name in ("node", "state", "since", "until")
    )
    assert [(AttemptState.RUNNING, 0.0)] == [(one.state, one.until) for one in running.attempts]


@pytest.mark.quick
async def test_the_task_that_ended_its_job_has_failed():
    job = Job(2)
    job.fail(job.begin(0, "n1", 1.0), 2.0)
    job.tell(JobEnded(JobPhase.DEAD, (), job.state.fatal_error, 2.0))
    page = await job.tasks()
    assert [TaskState.FAILED, TaskState.PENDING] == [task.state for task in page.tasks]
    stage = job_status("j", job.state, coordinator="n0", term=1, voters=()).stages[0]
    assert (2, 1) == (stage.pending, stage.failed_tasks)


@pytest.mark.quick
async def test_tasks_can_be_filtered_by_state():
    job = Job(4)
    job.finish(job.begin(0, "n1", 0.0), 3.0)
    job.finish(job.begin(1, "n1", 0.0), 9.0)
    job.fail(job.begin(2, "n1", 0.0), 1.0)
    job.begin(3, "n1", 0.0)

    async def numbers(only, **more):
        return [task.number for task in (await job.tasks(only, **more)).tasks]

    assert [0, 1, 2, 3] == await numbers(TaskFilter.ALL)
    assert [2, 3] == await numbers(TaskFilter.ALL, first=2, limit=2)
    assert [1, 0] == await numbers(TaskFilter.SLOWEST)
    assert [2] == await numbers(TaskFilter.FAILED)
    assert [3] == await numbers(TaskFilter.RUNNING)
    assert [] == await numbers(TaskFilter.ALL, stage=1)


@pytest.mark.quick
async def test_a_reduce_task_names_its_partition():
    job = Job(2)
    for task in range(2):
        job.finish(job.begin(task, "n1", 0.0), 1.0)
    job.tell(StageOpened(1, 1.0))
    (task,) = (await job.tasks(stage=1)).tasks
    assert ("partition 0 of map", 2, TaskState.WAITING) == (task.input, task.inputs, task.state)


@pytest.mark.quick
async def test_statistics_list_attempts_by_node_and_the_coordinators():
    job = Job(2)
    job.fail(job.begin(0, "n1", 1.0), 2.0)
    job.begin(0, "n2", 3.0)
    job.begin(0, "n3", 5.0, backup=True)
    job.tell(CoordinatorElected("n2", 2, 4.0))
    job.tell(CoordinatorElected("n2", 3, 4.5))
    found = await job.survey(10.0)
    assert ((0.0, "n0"), (4.0, "n2")) == found.coordinators
    assert (
        Span("n1", 1.0, 2.0, 0, 0, AttemptState.FAILED, bad=1, reason="boom"),
        Span("n2", 3.0, 0.0, 0, 0, AttemptState.RUNNING, retry=True),
        Span("n3", 5.0, 0.0, 0, 0, AttemptState.RUNNING, backup=True),
    ) == found.spans


@pytest.mark.quick
async def test_a_stage_that_opens_during_a_collection_is_left_for_the_next():
    job = Job(1)
    steps = StatisticsCollector().collect(job.state, 5.0)
    attempt = job.begin(0, "n1", 1.0)
    next(steps)
    job.finish(attempt, 2.0)
    job.tell(StageOpened(1, 2.0))
    job.begin(0, "n2", 3.0, stage=1)
    found = await _run_steps(steps)
    assert ["map"] == [stage.name for stage in found.stages]
    assert {0} >= {span.stage for span in found.spans}


@pytest.mark.quick
async def test_a_backup_that_came_too_late_was_stopped():
    job = Job(1)
    first = job.begin(0, "n1", 0.0)
    job.begin(0, "n2", 5.0, backup=True)
    job.finish(first, 6.0)
    assert [AttemptState.DONE, AttemptState.STOPPED] == [
        span.state for span in (await job.survey(10.0)).spans
    ]


@pytest.mark.quick
async def test_an_attempt_that_was_lost_and_succeeds_after_all_is_listed_once():
    job = Job(1)
    attempt = job.begin(0, "n1", 0.0)
    job.tell(AttemptLost(attempt, "node lost", 1.0))
    assert [AttemptState.LOST] == [one.state for one in (await job.tasks()).tasks[0].attempts]
    job.finish(attempt, 2.0)
    assert [AttemptState.DONE] == [one.state for one in (await job.tasks()).tasks[0].attempts]


@pytest.mark.quick
async def test_slow_tasks_stand_out_from_their_stage():
    job = Job(6)
    for task in range(4):
        job.finish(job.begin(task, "n1", 0.0), 2.0)
    job.finish(job.begin(4, "n2", 0.0), 30.0, size=500)
    job.begin(5, "n3", 0.0)
    job.begin(5, "n1", 20.0, backup=True)
    assert (
        SlowTask(0, 5, "n3", 40.0, runs=True, backup="n1"),
        SlowTask(0, 4, "n2", 30.0, bytes_in=500),
    ) == (await job.survey(40.0)).slow


@pytest.mark.quick
async def test_a_stage_has_quantiles_and_names_the_tasks_that_read_too_much():
    job = Job(100)
    for task in range(100):
        job.finish(job.begin(task, "n1", 0.0), 100.0 + task, size=10**9 if task == 7 else 10)
    (stage,) = (await job.survey(200.0)).stages
    assert (100, 125, 150, 175, 195, 199) == stage.spread.took_s
    assert (10, 10, 10, 10, 10, 10**9) == stage.spread.bytes_in
    assert ((), (SlowTask(0, 7, "n1", 107.0, bytes_in=10**9),)) == (stage.slow, stage.large)


@pytest.mark.quick
async def test_incremental_statistics_equal_those_collected_at_the_end():
    job, details = Job(1200), LiveDetails()
    for task in range(1200):
        if task % 97 == 0:
            job.fail(job.begin(task, "n1", task), task + 0.25)
            await details.collect_statistics(job.state, task)
            abandoned = details._collector.collect(job.state, task)
        job.finish(job.begin(task, "n2", task + 0.5), task + 1 + task % 7, size=task)
        if task % 97 == 50:
            next(abandoned)
    followed, fresh = await details.collect_statistics(job.state, 1300.0), await job.survey(1300.0)
    assert fresh.stages == followed.stages
    assert (1213, set(fresh.spans)) == (len(followed.spans), set(followed.spans))


async def test_a_second_collection_examines_only_changed_tasks():
    job, collector = Job(5000), StatisticsCollector()
    for task in range(4999):
        job.finish(job.begin(task, "n1", task), task + 1.0)
    assert len(list(collector.collect(job.state, 5000.0))) >= 20
    assert [] == list(collector.collect(job.state, 5001.0))


@pytest.mark.quick
async def test_excess_spans_are_merged_without_losing_failures(monkeypatch):
    monkeypatch.setattr("peerdisco.node.coordination.details.lanes.SPANS_MAX", 100)
    job = Job(400)
    for task in range(400):
        attempt = job.begin(task, f"n{task % 2}", float(task))
        if task % 100:
            job.finish(attempt, task + 1.0)
        else:
            job.fail(attempt, task + 1.0)
    spans = (await job.survey(400.0)).spans
    assert 10 < len(spans) <= 100
    assert (400, 4) == (sum(span.attempts for span in spans), sum(span.bad for span in spans))
    for one, other in itertools.pairwise(spans):
        assert one.node != other.node or one.until <= other.since


@pytest.mark.quick
async def test_attempts_of_thousands_of_slots_are_merged_although_they_overlap():
    job = Job(6000)
    for task in range(6000):
        attempt = job.begin(task, f"n{task % 20}", task / 6000)
        if task == 7:
            job.fail(attempt, 2.0)
        elif task % 2:
            job.finish(attempt, 2.0 + task)
    spans = (await job.survey(7000.0)).spans
    assert len(spans) < 3100
    attempts = Counter()
    for span in spans:
        attempts[span.state.value] += span.attempts
    assert {"running": 3000, "done": 2999, "failed": 1} == attempts
    assert 6001.0 == max(span.until for span in spans)


@pytest.mark.quick
async def test_the_archive_has_the_same_tasks():
    job = Job(250)
    for task in range(250):
        job.finish(job.begin(task, "n1", 0.0), 1.0)
    archive = decode(await encode_task_archive(job.state), TaskArchive)
    assert [100, 100, 50] == [len(decode(block, list)) for block in archive.blocks[0]]
    assert (await job.survey(1.0)).stages == archive.survey.stages


@pytest.mark.quick
async def test_the_archive_lacks_tasks_that_would_make_it_unreadable(monkeypatch):
    monkeypatch.setattr("peerdisco.node.coordination.details.live.ARCHIVED_BYTES_MAX", 1000)
    archive = decode(await encode_task_archive(Job(250).state), TaskArchive)
    assert 250 == archive.survey.stages[0].tasks
    assert not archive.blocks


@pytest.mark.parametrize("inputs", [("raw://a b a", "raw://b c"), ("raw://a b",) * 1000])
async def test_any_node_knows_the_tasks_of_a_job_that_has_ended(world, pack, inputs):
    """Those of a large job are archived apart from it, also by a coordinator without space."""
    await world.start("n0", "n1", "n2")
    world.gates["reduce"] = asyncio.Event()
    world.nodes["n0"].pauses.change("full")
    await world.nodes["n0"].jobs.submit(pack(inputs=inputs))
    world.fill_disk("n0")
    await asyncio.sleep(1.0)
    world.gates["reduce"].set()
    await world.ended("n0", "job@1")
    await world.archived()
    await world.until(lambda: not any(world.stored.values()))
    details = world.nodes["n1"].details
    page = await details.tasks(TasksRequest("job@1", 0, TaskFilter.ALL, 1, 2000))
    assert [*range(1, len(inputs))] == [task.number for task in page.tasks]
    assert all(task.state is TaskState.DONE and task.tries for task in page.tasks)
    assert len(inputs) == (await details.read_statistics("job@1")).stages[0].tasks
    record = await world.nodes["n1"].jobs.archived("job@1")
    assert len(record.tasks) <= TASKS_BYTES_MAX
    assert bool(record.tasks_blob) == (len(inputs) > 100)
    with pytest.raises(NoSuchJob):
        await details.read_statistics("job@2")


@pytest.mark.quick
async def test_attempts_on_a_dead_node_are_lost():
    job = Job(1)
    job.begin(0, "n1", 0.0)
    job.tell(NodeLost("n1", 2.0))
    (span,) = (await job.survey(3.0)).spans
    assert (AttemptState.LOST, "node lost", 2.0) == (span.state, span.reason, span.until)
