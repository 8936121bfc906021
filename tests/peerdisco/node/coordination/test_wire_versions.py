"""Nodes of different releases side by side: each job runs where its wire version is spoken."""

import asyncio
from dataclasses import replace

import pytest

from peerdisco.messages import WIRE
from peerdisco.node.coordination import JobUnreachable
from peerdisco.node.coordination.catalog.job_records import decode_record, owner_of
from peerdisco.node.coordination.state.log_events import JobSubmitted
from peerdisco.node.coordination.state.messages import Form, Response, ResponseCode
from peerdisco.node.coordination.state.record_messages import JobRecord, RecordState
from peerdisco.spec.wire_versions import OLDEST_WIRE, supporting_nodes, wire_of_new_job
from peerdisco_common.codec import decode, encode

ANSWER = {f"w{n}": 1 for n in range(9)}
INPUTS = [f"raw://{word}" for word in ANSWER]


def wires_of(world):
    """For each node the wire versions of what it ran."""
    return {name: {one.wire for one in node.execution.ran} for name, node in world.nodes.items()}


def wires_in_logs(world):
    return {event.wire for event in world.events() if isinstance(event, JobSubmitted)}


@pytest.mark.ci
def test_a_job_gets_the_wire_version_that_all_known_nodes_support():
    wires = {"a": 11, "b": 10}
    assert 10 == wire_of_new_job(wires, 10)
    assert 11 == wire_of_new_job(wires, 11)
    assert ["a", "b"] == supporting_nodes(["a", "b", "c"], wires, 1)
    assert ["a"] == supporting_nodes(["a", "b", "c"], wires, 11)


async def test_a_fully_upgraded_cluster_gives_jobs_the_newest_wire_version(world, pack):
    await world.start("n0", "n1", "n2", slots=1)
    await world.nodes["n0"].jobs.submit(pack(inputs=INPUTS))
    assert ANSWER == await world.counts(await world.ended("n1", "job@1"))
    assert {WIRE} == wires_in_logs(world) == set().union(*wires_of(world).values())


async def test_a_briefly_absent_node_still_limits_the_wire_version(world, pack):
    """It is named as a voter, and what it speaks is what the job gets."""
    await world.start_storage()
    await world.start("n0", "n1", "n2")
    await world.crash("n2")
    for name, wire in (("newer@1", WIRE), ("older@1", OLDEST_WIRE)):
        handle = await world.nodes["n0"].jobs.submit(pack(name))
        assert {"n0", "n1", "n2"} == {*handle.voters}
        assert wire == (await world.records.read(name)).wire
        world.wires = {"n2": OLDEST_WIRE}


@pytest.mark.parametrize("taker", ["n0", "n1"])
async def test_in_the_midst_of_an_upgrade_a_job_runs_on_the_older_release(world, pack, taker):
    """An old node takes the submission and leads, or a new one does; then another one leads."""
    world.wires = {"n0": OLDEST_WIRE, "n2": OLDEST_WIRE}
    world.effort = lambda: 0.05
    await world.start_storage()
    await world.start("n0", "n1", "n2", "n3", slots=1)
    world.gates["reduce"] = asyncio.Event()
    handle = await world.nodes[taker].jobs.submit(pack(inputs=INPUTS))
    await world.until(lambda: len(world.nodes["n2"].execution.ran) > 1)
    await world.crash(handle.coordinator)
    world.gates["reduce"].set()
    assert ANSWER == await world.counts(await world.ended("n3", "job@1"))
    assert {OLDEST_WIRE} == wires_in_logs(world)
    assert {"n0": {OLDEST_WIRE}, "n1": set(), "n2": {OLDEST_WIRE}, "n3": set()} == wires_of(world)


@pytest.mark.ci
async def test_a_job_that_needs_the_newest_wire_leaves_old_nodes_out(world, pack):
    world.wires, world.effort = {"n1": OLDEST_WIRE}, lambda: 0.05
    await world.start("n0", "n1", "n2", "n3", slots=1)
    handle = await world.nodes["n0"].jobs.submit(pack(inputs=INPUTS, wire=WIRE))
    assert {"n0", "n2", "n3"} == {*handle.voters}
    assert ANSWER == await world.counts(await world.ended("n2", "job@1"))
    assert {"n0": {WIRE}, "n1": set(), "n2": {WIRE}, "n3": {WIRE}} == wires_of(world)


async def test_an_old_node_that_joins_later_has_nothing_to_do_with_a_newer_job(world, pack):
    await world.start("n0", "n1", slots=1)
    world.gates["map"] = asyncio.Event()
    await world.nodes["n0"].jobs.submit(pack(inputs=INPUTS))
    world.wires = {"n2": OLDEST_WIRE}
    await world.start("n2")
    await asyncio.sleep(5 * world.config.offer_interval_s)
    world.gates["map"].set()
    assert ANSWER == await world.counts(await world.ended("n1", "job@1"))
    assert set() == wires_of(world)["n2"]


@pytest.mark.ci
async def test_a_node_that_goes_back_to_an_old_release_is_replaced_as_a_voter(world, pack):
    """It must not lead: it would hand out tasks by its own rules. Yet it keeps the log."""
    await world.start("n0", "n1", "n2", slots=1)
    world.gates["map"] = asyncio.Event()
    handle = await world.nodes["n0"].jobs.submit(pack(inputs=INPUTS))
    back = handle.voters[1]
    await world.until(lambda: "job/job@1" in world.stored[back])
    await world.crash(back)
    world.wires, world.config = {back: OLDEST_WIRE}, replace(world.config, status_timeout_s=0.05)
    await world.start(back)
    await world.start("n3")
    await world.until(lambda: {*world.voters()} == {*handle.voters, "n3"} - {back})
    assert back not in world.members()
    with pytest.raises(JobUnreachable):
        await world.nodes[back].jobs.status("job@1")
    world.gates["map"].set()
    assert ANSWER == await world.counts(await world.ended("n3", "job@1"))
    assert set() == wires_of(world)[back]
    assert "ready" == (await world.nodes[back].jobs.status("job@1")).status
    await world.until(lambda: not world.stored[back])


@pytest.mark.ci
def test_the_record_of_an_active_job_is_read_with_its_wire_version():
    record = JobRecord(RecordState.ACTIVE, ("n0",), b"digest", wire=2)
    register = encode([2, record])
    assert record == decode_record(register)
    assert "x" == owner_of("job/x", register), "and garbage collection leaves its blobs alone"
    assert "x" == owner_of("job/x", encode([99, "whatever comes"]))


@pytest.mark.ci
async def test_a_node_does_not_join_a_group_with_an_unsupported_wire_version(world):
    world.wires = {"n0": OLDEST_WIRE}
    await world.start("n0")
    form = encode(Form("job@1", ("n0",), campaign=True, wire=WIRE))
    answer = await world.nodes["n0"].call("n0", "job/join", form)
    assert ResponseCode.DAMAGED is decode(answer, Response).code
    assert not world.stored["n0"]


@pytest.mark.ci
async def test_the_first_node_after_a_power_cut_waits_for_the_others_wire_versions(world, pack):
    """It was upgraded, they were not: a group that they cannot join would never form."""
    await world.start_storage()
    await world.start("n0", "n1", "n2")
    await world.crash("n1")
    await world.crash("n2")
    world.are_strangers = True
    submission = world.spawn(world.nodes["n0"].jobs.submit(pack(inputs=INPUTS)))
    await asyncio.sleep(0.05)
    assert await world.records.read("job@1") is None
    world.wires = {"n1": OLDEST_WIRE, "n2": OLDEST_WIRE}
    await world.start("n1")
    assert "n0" == (await submission).voters[0]
    assert ANSWER == await world.counts(await world.ended("n1", "job@1"))
    assert {OLDEST_WIRE} == wires_in_logs(world)
