"""Child tasks of a block."""

import asyncio
import gc
from functools import partial

import pytest

from peerdisco_common.background import background, both, each, outliving

pytestmark = pytest.mark.ci


async def test_the_first_error_ends_the_other_items():
    async def work(item):
        await asyncio.sleep(item)
        raise ValueError(item)

    began = asyncio.get_running_loop().time()
    with pytest.raises(ValueError, match="1"):
        await each([9, 1], work)
    assert asyncio.get_running_loop().time() - began < 9


async def test_an_error_does_not_hide_that_the_caller_was_cancelled():
    async def work(_item):
        caller.cancel()
        raise ValueError

    caller = asyncio.create_task(each([1], work))
    await asyncio.wait([caller])
    assert caller.cancelled()


async def test_both_returns_the_results_in_the_order_of_its_arguments():
    slow, quick = partial(asyncio.sleep, 0.01, "slow"), partial(asyncio.sleep, 0, "quick")
    assert ("slow", "quick") == await both(slow, quick)


async def test_an_error_in_both_cancels_the_other_function():
    async def fail():
        raise ValueError

    with pytest.raises(ValueError):
        await both(asyncio.Event().wait, fail)


async def test_an_error_in_both_does_not_hide_that_the_caller_was_cancelled():
    async def fail():
        caller.cancel()
        raise ValueError

    caller = asyncio.create_task(both(fail, asyncio.Event().wait))
    await asyncio.wait([caller])
    assert caller.cancelled()


async def test_work_that_is_cancelled_before_it_starts_leaves_no_coroutine_unawaited(recwarn):
    work = partial(asyncio.sleep, 0)
    async with background() as spawn:
        caller = asyncio.create_task(both(work, partial(outliving, spawn, work)))
        caller.cancel()
        await asyncio.wait([caller])
    del caller
    gc.collect()
    assert [] == [str(warning.message) for warning in recwarn]
