"""Submissions that break off half-way: what they leave behind ends by itself, or can be removed."""

import asyncio
import hashlib
from dataclasses import replace

import pytest

from peerdisco.node.coordination import JobUnreachable
from peerdisco.node.coordination.leader.coordinator import Coordinator
from peerdisco.node.coordination.state.messages import Form, ResponseCode
from peerdisco.node.coordination.state.record_messages import JobRecord, RecordState
from peerdisco_common.codec import encode

pytestmark = pytest.mark.ci

VOTERS = ("n0", "n1", "n2")


async def state_of(world):
    return (await world.records.read("job@1")).state


async def point_to(world, pack, job="job@1"):
    """All that a submission did before its node lost power."""
    record = JobRecord(RecordState.ACTIVE, VOTERS, hashlib.sha256(pack).digest())
    await world.registers.create(f"job/{job}", encode(record))


async def test_a_submission_whose_pack_cannot_be_stored_is_cleaned_up(world, pack):
    world.config = replace(world.config, abandoned_s=0.1)
    world.fill_disk()
    await world.start_storage()
    await world.start(*VOTERS)
    with pytest.raises(JobUnreachable, match="low disk space"):
        await world.nodes["n0"].jobs.submit(pack(is_large=True))
    world.free_disk()
    await world.archived()
    await world.until(lambda: not any(world.stored.values()))
    assert await state_of(world) is RecordState.DONE


@pytest.mark.quick
async def test_a_submission_that_takes_too_long_says_so(world, pack):
    world.config = replace(world.config, submit_timeout_s=0.1)
    await world.start("n0")
    with world.slow_disks("n0", sync_s=1.0), pytest.raises(JobUnreachable, match="timed out after"):
        await world.nodes["n0"].jobs.submit(pack(is_large=True))


@pytest.mark.quick
async def test_a_job_without_a_majority_is_reported_as_paused(world, pack):
    """And that in time for a client that waits for the answer."""
    world.config = replace(world.config, status_timeout_s=0.2)
    await world.start_storage()
    await world.start(*VOTERS)
    world.gates["map"] = asyncio.Event()
    await world.nodes["n0"].jobs.submit(pack())
    for name in VOTERS[1:]:
        await world.crash(name)
    with pytest.raises(JobUnreachable, match="2 of the 3 nodes in its Raft group are down"):
        await world.nodes["n0"].jobs.status("job@1")


async def test_a_job_whose_record_is_unreadable_is_reported_as_unreachable(
    world,
):
    world.config = replace(world.config, status_timeout_s=0.2)
    await world.start_storage()
    await world.start("n0")
    world.lose("dht/register/", silently=True)
    with pytest.raises(JobUnreachable, match="too few nodes with its record are reachable"):
        await world.nodes["n0"].jobs.status("job@1")


@pytest.mark.quick
async def test_a_job_that_never_got_a_group_can_be_purged(world, pack):
    world.config = replace(world.config, ask_timeout_s=0.2)
    await world.start(*VOTERS)
    await point_to(world, pack())
    await world.nodes["n1"].jobs.purge("job@1")
    assert await state_of(world) is RecordState.PURGED


async def test_a_group_is_not_formed_again_once_its_voters_have_begun_to_change(world, pack):
    """Its founders and a majority of them with the newcomers could elect one leader each."""
    world.config = replace(world.config, submit_timeout_s=0.3, ask_timeout_s=0.2)
    await world.start(*VOTERS, "n3", "n4")
    await point_to(world, pack())
    await world.records.admit("job@1", ("n3", "n4"))
    with pytest.raises(JobUnreachable):
        await world.nodes["n0"].jobs.submit(pack())
    assert not any(method == "job/join" for _, _, method in world.calls)


async def test_a_submission_continues_with_the_next_coordinator_if_the_first_is_deposed(
    world, pack, monkeypatch
):
    """Regression: it waited for a commit that nobody would make."""
    world.config = replace(world.config, commit_timeout_s=60.0)
    await world.start("n0")
    invite, ended = Coordinator._offer_to_own_node, []

    async def end_meanwhile(self, core):
        if ended:
            await invite(self, core)
            return
        ended.append(self)
        self.depose()
        await asyncio.sleep(0.05)

    monkeypatch.setattr(Coordinator, "_offer_to_own_node", end_meanwhile)
    async with asyncio.timeout(10):
        await world.nodes["n0"].jobs.submit(pack())
    assert ended


async def test_a_restarted_voter_does_not_join_the_group_of_an_ended_job_again(world, pack):
    """A leader that missed the end asks it to, and would get a vote that it has cast before."""
    await world.start(*VOTERS)
    await world.nodes["n0"].jobs.submit(pack())
    await world.until(lambda: not any(world.stored.values()))
    await world.crash("n2")
    await world.start("n2")
    node = world.nodes["n2"]
    reply = await node.do(node.coordination.groups.form(Form("job@1", (), campaign=False)))
    assert reply.code is ResponseCode.UNKNOWN
    assert not world.stored["n2"]


async def test_a_repeated_submission_does_not_call_its_dead_first_voter(world, pack, caplog):
    caplog.set_level("INFO", "peerdisco.node.coordination.formation")
    await world.start(*VOTERS)
    await point_to(world, pack())
    await world.crash("n0")
    await world.nodes["n1"].jobs.submit(pack())
    await world.archived()
    assert "form_failed" not in caplog.text
