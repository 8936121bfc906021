"""Jobs that ask for resources, on clusters whose nodes differ."""

import asyncio
import random
from collections import Counter
from dataclasses import replace

import msgspec
import pytest

from peerdisco.messages import GPU
from peerdisco.node.coordination import NoNodeFits
from peerdisco.node.coordination.scheduling.config import JobDefaults
from peerdisco.spec.messages.stage_messages import Grouping, StageSpec
from peerdisco.spec.messages.task_messages import ErrorKind, Failed, TaskError
from tests.peerdisco.node.coordination.scheduling.sites import GB, Site


@pytest.fixture
def site(world, pack):
    return Site(world, pack)


@pytest.mark.parametrize(
    ("options", "most"),
    [
        ({}, 8),
        ({"cpus": 3}, 2),
        ({"memory_bytes": 3 * GB}, 3),
        ({"gpus": GPU}, 2),
        ({"gpus": 2 * GPU}, 1),
        ({"gpus": 400}, 4),  # their sum would allow five
    ],
)
async def test_a_node_runs_as_many_tasks_as_fit(site, options, most):
    await site.start("n0", 8, memory_bytes=10 * GB, gpus=2)
    await site.submit("a", 16, **options)
    await site.ready("a")
    assert most == site.most("a")


@pytest.mark.parametrize("seed", range(2))
async def test_random_jobs_all_finish_without_exceeding_node_resources(site, seed):
    rng = random.Random(seed)
    has = {
        "n0": (4, 8, 2, ("ssd",)),
        "n1": (rng.randint(1, 6), rng.randint(1, 8), rng.randint(0, 3), ()),
    }
    for name, (slots, memory, gpus, labels) in has.items():
        await site.start(name, slots, memory_bytes=memory * GB, gpus=gpus, labels=labels)

    def stage(name, grouping):
        return StageSpec(
            name,
            grouping,
            concurrent=rng.random() < 0.6,
            cpus=rng.choice((0, 0, 2, 3, 4)),
            memory_bytes=rng.choice((0, 0, 1, 5)) * GB,
            gpus=rng.choice((0, 0, 300, 600, GPU, 2 * GPU)),
            labels=rng.choice(((), (), ("ssd",))),
        )

    for job in "abcd":
        site.seconds[job] = lambda _: rng.choice((0.001, 0.001, 0.001, 0.05, 1.5))
        stages = [stage("a", Grouping.SPLIT), stage("b", Grouping.SPLIT)]
        stages.append(stage("c", Grouping.GROUP_LABEL))
        await site.submit(job, 8, stages, priority=rng.randint(0, 1), backups=rng.random() < 0.5)
    for job in "abcd":
        assert 8 == (await site.world.counts(await site.ready(job)))["all"]
    for run in site.runs:
        slots, memory, gpus, labels = has[run.node]
        needs, load = [one.task.resources for one in (run, *run.beside)], Counter()
        for one in (run, *run.beside):
            load.update(dict.fromkeys(one.devices, min(GPU, one.task.resources.gpus)))
        assert sum(need.cpus or 1 for need in needs) <= slots
        assert sum(need.memory_bytes for need in needs) <= memory * GB
        assert all(device < gpus and share <= GPU for device, share in load.items())
        assert -(-needs[0].gpus // GPU) == len(set(run.devices))
        assert set(needs[0].labels) <= set(labels)


async def test_jobs_that_share_a_node_keep_their_devices_and_so_their_loaded_models(site):
    await site.start("n0", 4, gpus=2)
    for job in "ab":
        site.seconds[job] = lambda task: 0.1 * (1 + task.task % 3)
        await site.submit(job, 20, gpus=GPU, max_cores=1)
    await site.ready("a", "b")
    assert [{(0,)}, {(1,)}] == [{one.devices for one in site.of(job)} for job in "ab"]


@pytest.mark.ci
async def test_each_stage_runs_on_the_nodes_that_fit_it(site):
    await site.start("n0", labels=("disk=ssd",))
    await site.start("n1", gpus=1)
    await site.start("n2")
    stages = [
        StageSpec("map", Grouping.SPLIT, labels=("disk",)),
        StageSpec("reduce", Grouping.GROUP_LABEL, gpus=GPU),
    ]
    await site.submit("a", 6, stages)
    assert 6 == (await site.world.counts(await site.ready("a")))["all"]
    assert [{"n0"}, {"n1"}] == [site.nodes("a", 0), site.nodes("a", 1)]


async def test_a_task_whose_memory_fits_no_node_runs_alone_on_one_of_the_largest(site):
    for name, memory in (("n0", 4 * GB), ("n1", 16 * GB), ("n2", 16 * GB - 4096)):
        await site.start(name, memory_bytes=memory)
    await site.submit("plain", 40)
    await site.submit("huge", 6, memory_bytes=64 * GB)
    await site.ready("huge", "plain")
    assert {"n1", "n2"} == site.nodes("huge")
    for run in site.runs:
        assert not run.beside or all(one.task.job == "plain" for one in (run, *run.beside))


@pytest.mark.parametrize(
    ("narrow", "wide"),
    [
        ({}, {"cpus": 4}),
        ({"memory_bytes": GB}, {"memory_bytes": 4 * GB}),
        ({"gpus": 250}, {"gpus": GPU}),
    ],
)
@pytest.mark.parametrize("order", [1, -1])
async def test_wide_and_narrow_tasks_take_turns(site, narrow, wide, order):
    site.world.config = replace(site.world.config, job_turn_s=1.0)
    await site.start("n0", 4, memory_bytes=4 * GB, gpus=1)
    site.seconds["narrow"] = lambda task: 0.3 + task.task % 7 / 20
    for name, options in [("narrow", narrow), ("wide", wide)][::order]:
        await site.submit(name, 100, **options)
    await asyncio.sleep(8)
    assert min(len(site.of("wide")), len(site.of("narrow"))) >= 5


async def test_no_slots_are_held_against_a_higher_priority(site):
    await site.start("n0", 4)
    site.seconds["urgent"] = lambda task: 0.3 + task.task % 7 / 20
    await site.submit("urgent", 30, priority=1)
    await site.submit("wide", 1, cpus=4)
    await site.ready("urgent", "wide")
    assert "wide" == site.runs[-1].task.job


async def test_slots_are_not_held_for_a_task_that_another_node_has_got(site):
    await site.start("n0")
    await site.start("n1")
    site.seconds = {"narrow": lambda task: 60 if task.task == 0 else 0.3, "wide": 20}
    await site.submit("narrow", 100, backups=False)
    await site.submit("wide", 1, cpus=2)
    await site.world.until(lambda: site.of("wide"))
    before = len(site.of("narrow"))
    await asyncio.sleep(4)
    assert len(site.of("narrow")) > before + 5


async def test_a_task_that_waits_for_a_gpu_leaves_the_slots_to_others(site):
    await site.start("n0", 4, gpus=1)
    site.seconds["gpu"] = 100
    await site.submit("gpu", 5, gpus=GPU, priority=5)
    await site.submit("cpu", 9)
    await site.ready("cpu")
    assert (1, 3) == (len(site.of("gpu")), site.most("cpu"))


async def test_a_stage_that_waits_for_a_gpu_leaves_the_slots_to_the_stage_before(site):
    await site.start("n0", 4, gpus=1)
    site.seconds["a"] = lambda task: 100 if task.stage else 0.3
    stages = [StageSpec("read", Grouping.SPLIT), StageSpec("embed", Grouping.SPLIT, True, gpus=GPU)]
    await site.submit("a", 20, stages)
    await asyncio.sleep(5)
    assert (20, 1) == (len(site.of("a", 0)), len(site.of("a", 1)))
    site.world.calls.clear()
    await asyncio.sleep(20 * site.world.config.keepalive_s)
    assert len(site.world.calls) < 30, "it waits without asking all the time"


@pytest.mark.quick
async def test_a_job_that_no_node_fits_is_refused_with_what_it_lacks(site):
    await site.start("n0", 2)
    await site.start("n1", 4, gpus=1, labels=("ssd",))
    stages = [
        StageSpec("read", Grouping.SPLIT),
        StageSpec("embed", Grouping.SPLIT, cpus=4, gpus=2 * GPU),
    ]
    with pytest.raises(NoNodeFits) as raised:
        await site.submit("a", 2, stages)
    assert str(raised.value).startswith(
        "each task of stage 'embed' needs cpus=4 and gpus=2, and no node has these resources; "
        "the closest is n1, with 4 slots, 1 GPU and the labels ssd."
    )
    assert await site.world.records.read("a") is None


@pytest.mark.quick
async def test_a_repeated_submission_is_accepted_although_its_nodes_have_changed(site):
    await site.start("n0", 4)
    await site.submit("a", 2, cpus=4)
    site.world.nodes["n0"].execution.slots = 2
    await site.submit("a", 2, cpus=4)


@pytest.mark.parametrize("is_paused", [True, False])
async def test_a_job_warns_once_and_waits_while_its_only_node_is_away(site, world, is_paused):
    for name in ("n0", "n1"):
        await site.start(name)
    await site.start("n2", gpus=1)
    await site.submit("a", 5, gpus=GPU)
    await world.until(lambda: site.runs)
    if is_paused:
        world.nodes["n2"].pauses.change("operator")
    else:
        await world.crash("n2")
    await asyncio.sleep(3)
    events = (await site.status("a")).events
    (warning,) = [one.message for one in events if "the job waits" in one.message]
    assert "stage 'map' needs gpus=1" in warning
    assert "the closest is n0, with 2 slots, no GPUs and no labels" in warning
    await site.start("n3", gpus=1)
    await site.ready("a")


@pytest.mark.quick
@pytest.mark.parametrize(
    ("error", "text"),
    [
        (TaskError(ErrorKind.WORKER_LOST, "killed", out_of_memory=True), "out of memory 3 times"),
        (TaskError(ErrorKind.NODE, "disk full"), "on its only node"),
    ],
)
async def test_a_failing_task_does_not_wait_for_nodes_that_do_not_fit(site, world, error, text):
    world.config = type(world.config)(all_failing_s=2.0, rest_max_s=0.5)
    await site.start("n0", gpus=1)
    for name in ("n1", "n2"):
        await site.start(name)
    error = msgspec.structs.replace(error, node="n0")
    world.misbehave = lambda _node, _task: Failed(error)
    stages = [StageSpec("map", Grouping.SPLIT, gpus=GPU), StageSpec("reduce", Grouping.GROUP_LABEL)]
    await site.submit("a", 4, stages)
    assert text in (await world.ended("n0", "a")).error.message


async def test_without_backups_attempts_behind_a_long_one_go_to_idle_nodes(site):
    for name in ("n0", "n1"):
        await site.start(name, 1)
    site.seconds["a"] = lambda task: 6 if task.task == 150 else 0.002
    await site.submit("a", 300, backups=False, retries=0)
    await asyncio.sleep(5)
    assert list(range(300)) == sorted(one.task.task for one in site.runs)
    assert max(one.task.attempt for one in site.runs) > 300, "some went back"
    status = await site.ready("a")
    assert 0 == status.stages[0].failed
    assert not [one for one in status.events if "WARNING" in one.message]


@pytest.mark.parametrize("cause", ["short tasks", "fewer slots"])
async def test_a_node_full_of_long_tasks_stops_taking_attempts_that_it_cannot_begin(site, cause):
    await site.start("n0", 1 if cause == "short tasks" else 4)
    tasks = 200 if cause == "short tasks" else 4
    site.seconds["long"] = lambda task: 40 if task.task >= 199 or tasks == 4 else 0.001
    await site.submit("long", tasks, backups=False)
    await asyncio.sleep(5)
    site.world.nodes["n0"].execution.slots = 1
    site.world.nodes["n0"].coordination.agent.demand.adapt()
    await site.submit("next", 1, backups=False)
    await site.ready("next")
    assert site.of("next")[0].task.attempt <= 2


@pytest.mark.ci
async def test_the_default_memory_of_a_cluster_is_a_limit_and_reserves_nothing(site, world):
    world.config = type(world.config)(job=JobDefaults(memory_bytes=8 * GB))
    await site.start("n0", 4, memory_bytes=16 * GB)
    await site.start("n1", 4, memory_bytes=4 * GB)
    await site.submit("a", 40)
    await site.ready("a")
    assert (4, {"n0", "n1"}) == (site.most("a"), site.nodes("a"))
    assert {8 * GB} == {one.task.memory_bytes for one in site.of("a")}


@pytest.mark.parametrize("memory_bytes", [None, 3 * GB])
async def test_a_job_that_a_task_waits_for_does_not_wait_for_that_task(site, memory_bytes):
    await site.start("n0", 4, memory_bytes=4 * GB)
    site.seconds["outer"] = 1000
    await site.submit("outer", 1, memory_bytes=memory_bytes)
    await site.world.until(lambda: site.runs)
    await site.submit("wide", 1, cpus=4)
    await asyncio.sleep(1)
    await site.submit("inner", 6, memory_bytes=memory_bytes, is_nested=True)
    await site.ready("inner")
    assert {memory_bytes or 0} == {one.task.memory_bytes for one in site.of("inner")}


@pytest.mark.ci
async def test_the_status_says_for_what_a_job_waits_only_while_it_does(site, world):
    await site.start("n0")
    await site.start("n1", gpus=1)
    site.seconds["a"] = 10
    await site.submit("a", 2, gpus=GPU)
    for _ in range(2):
        world.nodes["n1"].pauses.change("operator")
        await asyncio.sleep(2)
        (lack,) = (await site.status("a")).lacks
        assert "stage 'map' needs gpus=1" in lack
        world.nodes["n1"].pauses.change("")
        await asyncio.sleep(2)
        assert not (await site.status("a")).lacks
    await world.until(lambda: len(site.runs) == 2)
    world.nodes["n1"].pauses.change("operator")
    await asyncio.sleep(2)
    assert not (await site.status("a")).lacks, "its last task runs"


async def test_a_heartbeat_with_an_outdated_memory_need_gets_no_task_of_that_stage(site):
    evicted = [Failed(TaskError(ErrorKind.WORKER_LOST, "ended", reserve_bytes=3 * GB))]
    site.world.misbehave = lambda _node, _task: evicted.pop() if evicted else None
    await site.start("n0", slots=4, memory_bytes=4 * GB)
    await site.submit("job", 12, backups=False)
    await site.ready("job")
    reserving = [one for one in site.runs if one.task.resources.memory_bytes == 3 * GB]
    assert len(reserving) > 4
    assert not any(other in reserving for one in reserving for other in one.beside)
