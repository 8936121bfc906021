"""What a job waits for between a wide stage and the next one."""

import asyncio

import pytest

from peerdisco.node.coordination.catalog.job_records import JobRecords
from peerdisco.node.coordination.leader.coordinator import Coordinator
from peerdisco.node.coordination.state.bundles import TASKS_LISTED_MAX
from peerdisco.node.coordination.state.log_events import Assigned, OutputsSummed
from peerdisco.spec.messages.stage_messages import Grouping, StageSpec
from tests.peerdisco.node.coordination.attempts import Attempts

pytestmark = pytest.mark.ci

STAGES = (StageSpec("map", Grouping.SPLIT), StageSpec("reduce", Grouping.GROUP_LABEL))
MAPS = TASKS_LISTED_MAX + 1


async def test_a_wide_boundary_takes_one_commit_and_no_read_of_the_job_record(
    world, pack, monkeypatch
):
    commits, readers = [], []
    commit, read, add_up = Coordinator._commit, JobRecords.read, Attempts.sum

    def note_commit(self, decisions):
        commits.append({type(event) for event in decisions.events})
        return commit(self, decisions)

    def note_read(self, job):
        if any(OutputsSummed in kinds for kinds in commits) and not world.replica().state.ended:
            readers.append(self)
        return read(self, job)

    async def add_up_remotely(self, node, members):
        await asyncio.sleep(0.02)
        return await add_up(self, node, members)

    monkeypatch.setattr(Attempts, "sum", add_up_remotely)
    monkeypatch.setattr(Coordinator, "_commit", note_commit)
    monkeypatch.setattr(JobRecords, "read", note_read)
    await world.start("a", "b", "c", slots=8)
    await world.nodes["a"].jobs.submit(pack(inputs=["raw://one two"] * MAPS, stages=STAGES))
    status = await world.ended("a", "job@1")
    assert await world.counts(status) == {"one": MAPS, "two": MAPS}
    assert [Assigned in kinds for kinds in commits if OutputsSummed in kinds] == [True]
    assert not readers
