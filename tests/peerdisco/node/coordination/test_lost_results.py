"""Remembered results whose run is destroyed while a job uses it."""

import asyncio

import pytest

from peerdisco.host.storage.folder_memo_store import FolderMemoStore
from peerdisco.node.coordination.limits.results import RememberedResults
from peerdisco.spec.calls.call_limits import CallLimits, CallRequest, Claim, Result
from peerdisco.spec.calls.remembered import KEY_BYTES

pytestmark = pytest.mark.quick

KEY = b"k" * KEY_BYTES


class ForgetfulStore(FolderMemoStore):
    async def read(self, run, offset, size):
        raise LookupError(run)


def test_a_memoized_result_that_is_lost_during_a_job_is_computed_again(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    warnings, request = [], CallRequest(0, 1, keys=(KEY,))

    async def claims():
        limits = CallLimits(remember="name", code="code")
        results = RememberedResults(ForgetfulStore("name"), limits, warnings.append)
        await results.store([Result(KEY, b"value", b"")])
        before, places = results.claim("task", request, may_call=True)
        with pytest.raises(LookupError):
            await results.values(places)
        await results.refresh()
        return before + results.claim("task", request, may_call=True)[0]

    assert bytes([Claim.KNOWN, Claim.CALL]) == asyncio.run(claims())
    assert ["some results in 'name' are lost, so their calls are repeated"] == warnings
