"""Which jobs start tasks on a full node, how many, and for how long."""

import asyncio
from dataclasses import replace
from itertools import pairwise

import pytest

from peerdisco.messages import GPU
from peerdisco.node.coordination import CoordinationConfig
from peerdisco.node.coordination.agent.extra_slots import OVERDUE_S
from peerdisco.node.coordination.scheduling.config import Policy
from peerdisco.node.runner.memory import Intake
from peerdisco.spec.messages.stage_messages import Grouping, StageSpec, StatementSpec
from peerdisco.spec.messages.task_messages import EVICTED
from tests.peerdisco.node.coordination.scheduling.sites import GB, Site

LONG_S = 100


@pytest.fixture
def site(world, pack):
    world.config = CoordinationConfig()

    def mark_queries(name, *arguments, **fields):
        return pack(name, *arguments, is_small_sql=name.startswith("query"), **fields)

    return Site(world, mark_queries)


async def fill(site, slots=2, *, nodes=1, tasks=50, priority=0, **settings):
    site.world.config = replace(site.world.config, **settings)
    for number in range(nodes):
        await site.start(f"n{number}", slots, gpus=1, memory_bytes=4 * GB, labels=("ssd",))
    site.seconds.setdefault("batch", LONG_S)
    await site.submit("batch", tasks, priority=priority, backups=False)
    await asyncio.sleep(2)


async def starts(site, job, tasks=1, **options):
    """Submit a job, and return True if it starts long before a task of the batch job ends."""
    await site.submit(job, tasks, **options)
    await asyncio.sleep(5)
    return bool(site.of(job))


def most_at_once(site):
    return max(1 + len(one.beside) for one in site.runs)


@pytest.mark.ci
@pytest.mark.parametrize("nodes", [1, 3])
async def test_a_small_query_runs_all_its_stages_beside_a_batch_job(site, nodes):
    await fill(site, nodes=nodes)
    later = [StageSpec(f"s{number}", Grouping.GROUP_LABEL) for number in range(4)]
    await site.submit("query", 4, [StageSpec("map", Grouping.SPLIT), *later])
    await site.ready("query")
    assert not (await site.status("batch")).stages[0].done
    assert (site.most("query"), len(site.of("batch"))) == (1, 2 * nodes)


@pytest.mark.parametrize(
    ("level", "expected"), [(0, (False, False)), (1, (True, False)), (2, (True, True))]
)
async def test_the_setting_chooses_the_jobs(site, level, expected):
    await fill(site, extra_slots_level=level)
    assert (await starts(site, "query"), await starts(site, "map")) == expected


@pytest.mark.parametrize(
    "options",
    [{"cpus": 1}, {"memory_bytes": GB}, {"gpus": GPU}, {"priority": -1}, {"is_nested": True}],
    ids=str,
)
async def test_some_options_rule_out_an_extra_slot(site, options):
    await fill(site)
    assert not await starts(site, "query", **options)
    assert await starts(site, "query2", labels=("ssd",))


@pytest.mark.parametrize(("policy", "expected"), [("first-come", False), ("fair", True)])
async def test_the_policy_holds(site, policy, expected):
    await fill(site, priority=5, policy=Policy(policy))
    assert await starts(site, "query") == expected


async def test_a_query_never_passes_a_higher_priority_between_its_tasks(site):
    site.seconds["batch"] = 0.4
    await fill(site, tasks=100, priority=5)
    await starts(site, "query")
    assert not any(one.task.is_extra for one in site.runs)


async def test_max_cores_holds(site):
    await fill(site, nodes=3)
    await site.submit("query", 6, max_cores=1)
    await site.ready("query")
    began = [one.began for one in site.of("query")]
    assert all(later - earlier >= 0.3 for earlier, later in pairwise(began))


async def test_no_extra_task_starts_while_memory_is_short(site):
    await fill(site)
    node = site.world.nodes["n0"]
    node.execution.memory.intake = Intake.ONE_OF_EACH_JOB
    assert not await starts(site, "query")
    node.execution.memory.intake = Intake.FULL
    node.machine.loop.call_soon(node.execution.memory.changed.set)
    await site.world.until(lambda: site.of("query"))


async def test_a_query_starts_while_the_free_slots_are_held_for_a_large_task(site):
    await fill(site, slots=4, tasks=1)
    assert not await starts(site, "wide", cpus=4)
    for number in range(LONG_S // 5):
        assert await starts(site, f"query{number}")
    assert site.of("wide")


async def test_a_free_slot_on_another_node_goes_first(site):
    await fill(site, tasks=2)
    await site.start("n1", 2)
    for number in range(8):
        await site.submit(f"query{number}", 1)
        await site.ready(f"query{number}")
    assert not any(one.task.is_extra for one in site.runs)


@pytest.mark.ci
async def test_queries_share_two_extra_slots(site):
    await fill(site)
    names = [f"query{number}" for number in range(8)]
    await asyncio.gather(*(site.submit(name, 2) for name in names))
    await site.ready(*names)
    assert (most_at_once(site), len(site.of("batch"))) == (4, 2)


async def test_other_jobs_leave_one_extra_slot_to_queries(site):
    await fill(site, extra_slots_level=2)
    site.seconds |= {"long": LONG_S, "long2": LONG_S}
    assert [await starts(site, job) for job in ("long", "long2", "query")] == [True, False, True]


async def test_a_job_that_is_not_short_loses_its_extra_slot(site):
    await fill(site)
    site.seconds["query"] = 2
    await site.submit("query", 20)
    await asyncio.sleep(LONG_S / 2)
    assert len(site.of("query")) == 3


async def test_the_next_task_that_ends_repays_the_slot(site):
    site.seconds = {"batch": 10, "query": 30}
    await fill(site)
    await site.submit("query", 1)
    await asyncio.sleep(25)
    assert {len(one.beside) for one in site.of("batch")[2:]} == {1}
    await asyncio.sleep(20)
    assert [other.task.job for other in site.of("batch")[-1].beside] == ["batch"]


async def test_a_task_in_a_borrowed_slot_repays_nothing(site):
    await fill(site, slots=1, tasks=1)
    node = site.world.nodes["n0"]
    node.machine.loop.call_soon(node.coordination.agent.lend, site.runs[0].task, ("nested",))
    assert await starts(site, "nested", is_nested=True, tasks=200)
    names = [f"query{number}" for number in range(6)]
    site.seconds |= dict.fromkeys(names, LONG_S)
    for name in names:
        await starts(site, name)
    assert most_at_once(site) == 4  # The lender, the borrower and two extra tasks.


async def test_a_killed_query_leaves_no_slot_behind(site):
    site.seconds = {"batch": 10, "query": LONG_S}
    await fill(site)
    assert await starts(site, "query")
    await site.world.nodes["n0"].jobs.kill("query")
    await asyncio.sleep(30)
    assert max(len(one.beside) for one in site.of("batch")) == 1
    assert len(site.of("batch")) == 8


async def test_a_statement_gets_one_thread_beside_a_statement_with_all_slots(site):
    await site.start("n0", 4)
    site.seconds["large"] = LONG_S
    stage = StageSpec("map", Grouping.GROUP_ALL, statement=StatementSpec(threads_max=4))
    for job in ("large", "query"):
        assert await starts(site, job, stages=[stage])
    assert [(one.task.threads, one.task.is_extra) for one in site.runs] == [(4, False), (1, True)]


async def test_an_evicted_task_waits_for_an_ordinary_slot_and_has_not_failed(site):
    await fill(site)
    site.world.misbehave = lambda _node, task: EVICTED if task.is_extra else None
    await site.submit("query", 1, retries=0)
    await site.ready("query")
    tasks = [(one.task.is_extra, one.task.is_retry) for one in site.of("query")]
    assert tasks == [(True, False), (False, False)]


async def start_long_queries(site, count):
    names = [f"query-long{number}" for number in range(count)]
    site.seconds |= dict.fromkeys(names, 3 * LONG_S)
    for name in names:
        await starts(site, name, retries=0, backups=False)
    return names


@pytest.mark.ci
async def test_long_queries_make_way_for_a_short_one_and_finish_later(site):
    await fill(site, tasks=2)
    names = await start_long_queries(site, 3)
    await site.submit("query", 1)
    await site.ready("query")
    assert not (await site.status("batch")).stages[0].done
    await asyncio.sleep(2 * LONG_S)
    await site.ready(*names)
    were_extra = [[one.task.is_extra for one in site.of(name)] for name in names]
    assert were_extra == [[True], [True, False], [True, False]]
    assert most_at_once(site) == 4
    assert not any(one.task.is_retry for one in site.runs)


async def test_no_task_is_displaced_before_it_is_overdue(site):
    await fill(site)
    await start_long_queries(site, 2)
    await site.submit("query", 1)
    await site.ready("query")
    assert site.of("query")[0].began >= site.of("query-long1")[0].began + OVERDUE_S


async def test_a_long_query_keeps_its_slot_while_the_other_one_serves_short_queries(site):
    await fill(site)
    await start_long_queries(site, 1)
    await asyncio.sleep(OVERDUE_S)
    names = [f"query{number}" for number in range(6)]
    await asyncio.gather(*(site.submit(name, 2) for name in names))
    await site.ready(*names)
    assert site.of("query-long0")[0] in site.runs[-1].beside


@pytest.mark.parametrize("other_node_is_full", [False, True])
async def test_no_task_is_displaced_for_a_query_that_another_node_runs(site, other_node_is_full):
    await fill(site, tasks=2 + other_node_is_full)
    await start_long_queries(site, 2)
    await site.start("n1", 1)
    await asyncio.sleep(OVERDUE_S)
    for number in range(4):
        await site.submit(f"query{number}", 1)
        await site.ready(f"query{number}")
    assert site.world.nodes["n0"].coordination.agent.running() == 4


async def test_only_a_query_is_displaced_and_only_by_a_query(site):
    await fill(site, extra_slots_level=2)
    site.seconds["map"] = LONG_S
    assert await starts(site, "map")
    await start_long_queries(site, 1)
    await asyncio.sleep(OVERDUE_S)
    assert (await starts(site, "map2"), await starts(site, "query")) == (False, True)
    assert [one.task.job for one in site.of("query")[0].beside] == ["batch", "batch", "map"]
