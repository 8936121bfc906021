"""Child tasks of a block."""

import asyncio

import pytest

from peerdisco_common.background import each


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
