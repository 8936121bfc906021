"""Names of ended jobs, when there are many, and what is left of jobs that were given up."""

import asyncio

import pytest
from hypothesis import given
from hypothesis import strategies as st

from peerdisco.coordination import JobPhase, JobStatus
from peerdisco.coordination.catalog.archive import NAMES_PER_PAGE, Archive, newest_first
from peerdisco.coordination.state.messages import ArchivedJob
from peerdisco_common.background import AT_ONCE_MAX
from peerdisco_common.urls import JOB_TAG
from tests.peerdisco.coordination.conftest import FakeBlobs, FakeTags, World


async def test_all_of_many_ended_jobs_are_named():
    tags = FakeTags()
    names = [f"job@703:{second:x}:{second % 7:x}" for second in range(NAMES_PER_PAGE + 500)]
    for name in [*names, "by-hand"]:
        tags.urls[JOB_TAG + name] = ()
    archive = Archive(FakeBlobs(World()), tags, 1)
    found, whole = await archive.names("")
    assert [*names[::-1], "by-hand"] == sorted(found, key=newest_first)
    assert whole
    tags.missing = (17,)
    assert (["by-hand"], False) == await archive.names("by")


STAMPS = st.lists(st.integers(0, 17) | st.integers(0, 16**13), max_size=4)


@given(st.lists(st.tuples(st.text("ab @~é", max_size=3), STAMPS)))
def test_names_are_ordered_by_the_numbers_in_their_stamps(jobs):
    stamps = {f"{text}@{':'.join(f'{n:x}' for n in stamp)}": stamp for text, stamp in jobs}
    expected = sorted(stamps, key=lambda name: (not stamps[name], [-n for n in stamps[name]], name))
    assert expected == sorted(stamps, key=newest_first)


async def test_a_list_is_incomplete_while_it_is_unknown_whether_a_tag_is_a_job():
    tags = FakeTags()
    archive = Archive(FakeBlobs(World()), tags, 1)
    for name in ("oob:j", "plain"):
        await archive.write(ArchivedJob(JobStatus(name, "me@here", JobPhase.DEAD, 1), None, ""))
    tags.fail = 1
    assert (["plain"], False) == await archive.names("")
    assert (["oob:j", "plain"], True) == await archive.names("")


async def test_what_a_client_pushed_for_a_job_that_never_came_goes_with_it():
    tags = FakeTags()
    archive = Archive(FakeBlobs(World()), tags, 1)
    tags.urls["disco:input:never-heard-of"] = ()
    tags.urls["disco:input:given-up"] = ()
    await archive.write(ArchivedJob(JobStatus("given-up", "me@here", JobPhase.DEAD, 1), None, ""))
    await archive.delete("given-up")
    await archive.delete("never-heard-of")
    assert tags.urls == {}


async def test_many_results_are_given_up_a_few_at_a_time():
    """One after the other took a minute for six thousand: whoever purged the job gave up first."""

    class SlowBlobs(FakeBlobs):
        now = most = 0

        async def delete(self, blob_id, *, owner):
            self.now += 1
            self.most = max(self.most, self.now)
            await asyncio.sleep(0.001)
            self.now -= 1

    blobs = SlowBlobs(World())
    archive = Archive(blobs, FakeTags(), 1)
    results = tuple((f"blob:{number}",) for number in range(100))
    status = JobStatus("large", "me@here", JobPhase.READY, 1, results=results)
    await archive.write(ArchivedJob(status, None, ""))
    await archive.delete("large")
    assert 1 < blobs.most <= AT_ONCE_MAX


async def test_a_failure_to_give_up_a_result_is_told_as_it_is():
    class BrokenBlobs(FakeBlobs):
        async def delete(self, blob_id, *, owner):
            raise ConnectionError(blob_id, owner)

    archive = Archive(BrokenBlobs(World()), FakeTags(), 1)
    await archive.write(ArchivedJob(JobStatus("j", "me@here", JobPhase.DEAD, 1), None, ""))
    with pytest.raises(ConnectionError):
        await archive.delete("j")
