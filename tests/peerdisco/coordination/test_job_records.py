"""Who created a record may change it once without reading it, and never over somebody's change."""

from types import SimpleNamespace

from peerdisco.coordination.catalog.job_records import JobRecords
from peerdisco.coordination.state.messages import JobRecord, RecordState
from peerdisco_common.codec import decode

OURS = JobRecord(RecordState.ACTIVE, ("n0", "n1", "n2"), b"digest")


class OneRegister:
    def __init__(self):
        self.version, self.value = 0, b""
        self.reads = 0

    async def create(self, _key, value):
        if not self.version:
            self.version, self.value = 1, value
        return self.value

    async def read(self, _key):
        self.reads += 1
        return SimpleNamespace(version=self.version, value=self.value)

    async def compare_and_set(self, _key, expected_version, value):
        if self.version != expected_version:
            return False
        self.version, self.value = self.version + 1, value
        return True


async def test_the_first_change_of_a_pointer_that_was_created_here_needs_no_read():
    register = OneRegister()
    job_records = JobRecords(register)
    await job_records.create("j", OURS)
    assert await job_records.finish("j", RecordState.DONE)
    assert register.reads == 0
    assert decode(register.value, JobRecord).state is RecordState.DONE


async def test_what_somebody_else_changed_meanwhile_stays():
    register = OneRegister()
    job_records, others = JobRecords(register), JobRecords(register)
    await job_records.create("j", OURS)
    assert await others.release("j", ["n2"])
    assert await job_records.finish("j", RecordState.DONE)
    assert decode(register.value, JobRecord) == JobRecord(
        RecordState.DONE, ("n0", "n1"), b"digest", ("n2",)
    )


async def test_a_deposed_coordinator_releases_nobody_whom_its_successor_admitted():
    register = OneRegister()
    job_records, successor = JobRecords(register), JobRecords(register)
    await job_records.create("j", OURS)
    assert await job_records.admit("j", ("n0", "n1", "n3")) == ("n0", "n1", "n3", "n2")
    assert await successor.admit("j", ("n4",))
    assert await job_records.release("j", ["n2"])
    assert {*decode(register.value, JobRecord).voters} == {"n0", "n1", "n3", "n4"}
