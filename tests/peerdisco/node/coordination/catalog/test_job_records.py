"""Who created a record may change it once without reading it, and never over somebody's change."""

import pytest

from peerdisco.node.coordination.catalog.job_records import JobRecords
from peerdisco.node.coordination.state.record_messages import JobRecord, RecordState

pytestmark = pytest.mark.ci

OURS = JobRecord(RecordState.ACTIVE, ("n0", "n1", "n2"), b"digest")


@pytest.fixture
async def ours(world):
    """The job records of the node that has created the record of job j."""
    await world.start("n0", "n1", "n2")
    node = world.nodes["n1"]
    job_records = node.remote(JobRecords(node.storage.registers))
    await job_records.create("j", OURS)
    return job_records


async def test_the_first_change_of_a_record_that_was_created_here_needs_no_read(
    world, ours, monkeypatch
):
    monkeypatch.setattr(world.nodes["n1"].storage.registers, "read", None)
    assert await ours.finish("j", RecordState.DONE)
    assert (await world.records.read("j")).state is RecordState.DONE


async def test_a_concurrent_change_of_the_record_is_preserved(world, ours):
    assert await world.records.release("j", ["n2"])
    assert await ours.finish("j", RecordState.DONE)
    expected = JobRecord(RecordState.DONE, ("n0", "n1"), b"digest", ("n2",))
    assert await world.records.read("j") == expected


async def test_a_deposed_coordinator_does_not_remove_its_successors_new_voters(world, ours):
    assert await ours.admit("j", ("n0", "n1", "n3")) == ("n0", "n1", "n3", "n2")
    assert await world.records.admit("j", ("n4",))
    assert await ours.release("j", ["n2"])
    assert {*(await world.records.read("j")).voters} == {"n0", "n1", "n3", "n4"}
