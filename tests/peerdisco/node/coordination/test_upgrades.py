"""A job that runs across an upgrade has the result of one release."""

import asyncio
from collections import Counter
from dataclasses import replace
from functools import partial

import pytest

from peerdisco.messages import WIRE
from peerdisco.node.coordination.replica import JobReplica
from peerdisco.node.coordination.state.log_events import JobPhase
from peerdisco.node.coordination.state.transitions.job import ALL_PAUSED, RESTARTED
from peerdisco.spec.wire_versions import OLDEST_WIRE

TASKS = 6
INPUTS = ["raw://word"] * TASKS
NODES = ("n0", "n1", "n2")


@pytest.fixture
def world(world):
    """Each release reads the same word as another one."""
    fetch = world.fetch

    def reads_by_release(node, _assignment):
        word = Counter([f"word of {world.wire(node)}"])
        world.fetch = lambda url, job: word if url in INPUTS else fetch(url, job)

    world.misbehave = reads_by_release
    return world


async def start(world, wire, names=NODES):
    world.wires = dict.fromkeys(names, wire)
    await world.start(*names, slots=1)


async def upgrade(world, *names):
    """Each node returns with this release, and with its segments."""
    for name in names:
        segments = world.nodes[name].execution.segments
        await world.crash(name)
        await asyncio.sleep(world.config.unseen_grace_s / 2)
        del world.wires[name]
        await world.start(name, slots=1)
        world.nodes[name].execution.segments = segments
        await asyncio.sleep(2 * world.config.unseen_grace_s)


def messages(status):
    return [event.message for event in status.events]


async def run_until(world, pack, task, **options):
    """Submit a job, and hold it at this task."""
    world.gates[task] = asyncio.Event()
    await world.nodes["n0"].jobs.submit(pack(inputs=INPUTS, **options))
    await asyncio.sleep(1.0)
    assert world.replica().state.stages[-1].done
    return world.gates[task]


@pytest.mark.parametrize("wire", range(OLDEST_WIRE, WIRE))
@pytest.mark.parametrize("names", [NODES, NODES[:1]])
@pytest.mark.parametrize("task", ["map:5", "reduce:1"])
async def test_a_job_starts_again_when_its_release_is_gone(world, pack, wire, names, task):
    await start(world, wire, names)
    gate = await run_until(world, pack, task)
    await upgrade(world, *names)
    gate.set()
    status = await world.ended("n0", "job@1")
    assert {f"word of {WIRE}": TASKS} == await world.counts(status)
    assert 1 == messages(status).count(RESTARTED)


@pytest.mark.parametrize("wire", range(OLDEST_WIRE, WIRE))
async def test_a_job_finishes_on_its_original_release_while_one_such_node_remains(
    world, pack, wire
):
    await start(world, wire)
    gate = await run_until(world, pack, "map:5")
    await upgrade(world, "n0", "n1")
    gate.set()
    status = await world.ended("n0", "job@1")
    assert {f"word of {wire}": TASKS} == await world.counts(status)


@pytest.mark.parametrize("reason", ["down", "paused", "another Python"])
async def test_a_new_job_does_not_wait_for_the_last_old_node(world, pack, reason):
    await world.start_storage()
    await start(world, OLDEST_WIRE, ["n2"])
    await world.start("n0", "n1")
    if reason == "down":
        await world.crash("n2")
    elif reason == "paused":
        world.nodes["n2"].pauses.change("to be upgraded")
    else:
        world.pythons["n2"] = "3.0"
    await world.nodes["n0"].jobs.submit(pack(inputs=INPUTS))
    status = await world.ended("n0", "job@1")
    assert {f"word of {WIRE}": TASKS} == await world.counts(status)
    assert ALL_PAUSED not in messages(status)


@pytest.mark.ci
async def test_a_voter_of_an_older_release_finds_a_restarted_job_dead(world, pack):
    """It can decode all that it gets, and as a coordinator would not go on with its own workers."""
    await start(world, OLDEST_WIRE)
    gate = await run_until(world, pack, "map:5")
    await upgrade(world, *NODES)
    await world.until(world.leader)
    leader = world.replica()
    by_log, by_snapshot, upgraded = (
        JobReplica(wire=OLDEST_WIRE),
        JobReplica(wire=OLDEST_WIRE),
        JobReplica(),
    )
    for index, entry in enumerate(world.log(), 1):
        by_log.apply(index, entry)
    by_snapshot.restore(b"".join(leader.snapshot()))
    upgraded.restore(b"".join(leader.snapshot()))
    assert b"".join(leader.snapshot()) == b"".join(upgraded.snapshot())
    assert (JobPhase.ACTIVE, WIRE) == (upgraded.state.phase, upgraded.state.wire)
    for old in (by_log, by_snapshot):
        assert JobPhase.DEAD is old.state.phase
        assert "restarted on a newer release" in old.state.error.message
    gate.set()
    await world.ended("n0", "job@1")


async def upgrade_with_temporary_results(world, pack):
    await start(world, OLDEST_WIRE)
    await world.nodes["n0"].jobs.submit(pack(inputs=INPUTS, temporary=True))
    await world.ended("n0", "job@1")
    await upgrade(world, *NODES)


async def temporary_results(world):
    """What a client reads as soon as the job says that it is ready."""
    assert JobPhase.READY is (await world.ended("n0", "job@1")).status
    kept = await world.nodes["n0"].outputs.outputs("job@1", 1)
    assert kept.complete
    return sum((Counter(world.fetch(one.output.url, "job@1")) for one in kept.outputs), Counter())


async def test_temporary_results_outlast_an_upgrade(world, pack):
    await upgrade_with_temporary_results(world, pack)
    assert {f"word of {OLDEST_WIRE}": TASKS} == await temporary_results(world)


@pytest.mark.quick
async def test_temporary_results_that_lose_a_part_after_an_upgrade_are_all_made_anew(world, pack):
    await upgrade_with_temporary_results(world, pack)
    outputs = world.nodes["n0"].outputs
    lost = (await outputs.outputs("job@1", 1)).outputs[0]
    (earlier,), *_ = (await world.ended("n0", "job@1")).results
    await outputs.outputs("job@1", 1, [lost.task], [lost.output.url])
    assert {f"word of {WIRE}": TASKS} == await temporary_results(world)
    with pytest.raises(LookupError, match="have changed"):
        await outputs.locate(earlier)


async def stop_the_last_old_node(world, pack):
    """It has temporary results; their URL and its files."""
    world.config = replace(world.config, holder_missing_s=20 * world.config.unseen_grace_s)
    await world.start_storage()
    await start(world, OLDEST_WIRE, ["n2"])
    await world.start("n0", "n1")
    await world.nodes["n2"].jobs.submit(pack(inputs=INPUTS, temporary=True))
    (url,), *_ = (await world.ended("n0", "job@1")).results
    segments = world.nodes["n2"].execution.segments
    world.are_strangers = True  # as for nodes that have started since it stopped
    await world.crash("n2")
    await asyncio.sleep(world.config.holder_missing_s * 0.8)
    return url, segments


async def return_upgraded(world, segments):
    del world.wires["n2"]
    await world.start("n2", slots=1)
    world.nodes["n2"].execution.segments = segments
    await asyncio.sleep(world.config.holder_missing_s)


async def test_temporary_results_keep_their_urls_if_their_node_is_back_in_time(world, pack):
    url, segments = await stop_the_last_old_node(world, pack)
    await return_upgraded(world, segments)
    assert await world.nodes["n0"].outputs.locate(url)
    assert {f"word of {OLDEST_WIRE}": TASKS} == await temporary_results(world)


@pytest.mark.quick
async def test_temporary_results_are_made_anew_if_their_node_returns_without_them(world, pack):
    url, _ = await stop_the_last_old_node(world, pack)
    await return_upgraded(world, {})
    outputs = world.nodes["n0"].outputs
    await outputs.report(url, await outputs.locate(url), is_gone=True)
    assert {f"word of {WIRE}": TASKS} == await temporary_results(world)


async def test_temporary_results_are_made_anew_when_their_node_stays_away(world, pack):
    await stop_the_last_old_node(world, pack)
    await asyncio.sleep(world.config.holder_missing_s / 2)
    assert RESTARTED in messages(await world.nodes["n0"].jobs.status("job@1"))
    assert {f"word of {WIRE}": TASKS} == await temporary_results(world)


async def stop_the_last_node_of_the_old_python(world, pack):
    """It has temporary results; their URL and its files."""
    world.config = replace(world.config, holder_missing_s=20 * world.config.unseen_grace_s)
    world.pythons = {"n0": "3.99", "n1": "3.99"}
    await world.start_storage()
    await start(world, WIRE)
    await world.nodes["n2"].jobs.submit(pack(inputs=INPUTS, temporary=True))
    (url,), *_ = (await world.ended("n0", "job@1")).results
    segments = world.nodes["n2"].execution.segments
    await world.crash("n2")
    world.pythons["n2"] = "3.99"
    await asyncio.sleep(world.config.holder_missing_s * 0.8)
    return url, segments


@pytest.mark.ci
async def test_temporary_results_wait_for_their_node_while_its_python_changes(world, pack):
    url, segments = await stop_the_last_node_of_the_old_python(world, pack)
    outputs = world.nodes["n0"].outputs
    place = await outputs.locate(url)
    await outputs.report(url, place, is_gone=False)
    await return_upgraded(world, segments)
    assert await outputs.locate(url) == place
    assert {f"word of {WIRE}": TASKS} == await temporary_results(world)


@pytest.mark.parametrize("returns", [True, False])
async def test_lost_temporary_results_of_another_python_fail_without_a_retry(world, pack, returns):
    url, _ = await stop_the_last_node_of_the_old_python(world, pack)
    outputs = world.nodes["n0"].outputs
    if returns:
        await return_upgraded(world, {})
        read = partial(outputs.report, url, await outputs.locate(url), is_gone=True)
    else:
        await asyncio.sleep(world.config.holder_missing_s / 2)
        read = partial(outputs.locate, url)
    with pytest.raises(LookupError, match=r"must be computed again, which needs Python 3\.11"):
        await read()
