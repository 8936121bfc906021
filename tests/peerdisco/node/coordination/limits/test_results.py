"""Remembered results in a folder, which has the same interface as a tag."""

import random

import pytest

from peerdisco.host.storage.folder_memo_store import FolderMemoStore
from peerdisco.node.coordination.limits import results as module
from peerdisco.node.coordination.limits.results import RememberedResults, Unusable
from peerdisco.spec.calls.call_limits import CallLimits, CallRequest, Claim, Result

pytestmark = pytest.mark.ci


@pytest.fixture
def opened(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.setattr(module, "GATHER_S", 0)
    monkeypatch.setattr(module, "PAGE_BYTES", 1000)

    async def open_results(code="a"):
        results = RememberedResults(
            FolderMemoStore("n"), CallLimits(remember="n", code=code), print
        )
        await results.refresh()
        return results

    return open_results


async def known(results, keys):
    claims, places = results.claim("reader", CallRequest(0, 0, keys=tuple(keys)), may_call=False)
    found = [key for key, claim in zip(keys, claims, strict=True) if claim == Claim.KNOWN]
    return dict(zip(found, await results.values(places), strict=True))


async def test_two_jobs_write_and_merge_under_one_name_and_lose_nothing(opened):
    draws, jobs, stored = random.Random(1), [await opened(), await opened()], {}
    for _ in range(120):
        new = {draws.randbytes(16): draws.randbytes(draws.randrange(300)) for _ in range(5)}
        job = draws.choice(jobs)
        await job.store([Result(key, value, b"shown") for key, value in new.items()])
        assert new == await known(job, list(new))
        stored |= new
        await draws.choice(jobs).refresh()
    assert len(FolderMemoStore("n").listing().runs) < 32
    for job in (*jobs, await opened()):
        await job.refresh()
        assert stored == await known(job, [*stored, bytes(16)])


async def test_of_two_functions_that_begin_with_one_name_the_second_stores_nothing(opened):
    first, second = await opened("a"), await opened("b")
    await first.store([Result(bytes(16), b"a", b"")])
    with pytest.raises(Unusable, match="a new name"):
        await second.store([Result(b"b" * 16, b"b", b"")])
    assert {bytes(16): b"a"} == await known(await opened("a"), [bytes(16), b"b" * 16])


async def test_one_task_at_a_time_may_call_for_a_key(opened):
    results, wish = await opened(), CallRequest(0, 0, keys=(bytes(16),))
    claims = [results.claim(task, wish, may_call=True)[0][0] for task in "aba"]
    assert [Claim.CALL, Claim.WAIT, Claim.CALL] == claims
    results.release("a")
    assert Claim.CALL == results.claim("b", wish, may_call=True)[0][0]


async def test_the_first_stored_value_of_a_key_wins(opened):
    deposed, successor = await opened(), await opened()
    key, other = bytes(16), b"o" * 16
    assert () == await deposed.store([Result(key, b"first", b"")])
    late = [Result(key, b"second", b""), Result(other, b"own", b"")]
    for _ in range(2):  # the response may be lost
        assert ((key, b"first"),) == await successor.store(late)
    assert {key: b"first", other: b"own"} == await known(await opened(), [key, other])
