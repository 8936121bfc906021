"""A stream of any size takes a bounded part of the disk, and is fetched as fast as it is read."""

import random

import pytest

from peerdisco.node.runner.config import ExecutionConfig
from peerdisco.node.runner.downloads import Downloads, SourceFailed
from peerdisco.node.runner.spool import Spool
from peerdisco.worker.messages import ExtentWanted
from peerdisco_common.background import background

pytestmark = pytest.mark.ci

DATA = random.Random(1).randbytes(50_000)
WINDOW = 1000


class Reader:
    def __init__(self, disk, spawn):
        self.disk, self.fetched = disk, 0
        self.downloads = Downloads(Spool(disk, "spool", 1 << 30), spawn, ExecutionConfig())

    async def source(self, offset, size):
        self.fetched += size
        yield DATA[offset : offset + size]

    async def read(self, offset):
        extent = await self.downloads.extent(ExtentWanted(1, offset))
        return await self.disk.read(extent.path, extent.offset, extent.size)


async def test_only_the_windows_near_the_reader_are_on_the_disk(machine):
    async with background() as spawn:
        reader, got = Reader(machine.disk, spawn), b""
        await reader.downloads.add(len(DATA), reader.source, window_bytes=WINDOW)
        while len(got) < len(DATA):
            got += await reader.read(len(got))
            assert reader.fetched <= len(got) + WINDOW
            assert len(machine.disk.files.paths("spool")) <= 4
    assert (DATA, len(DATA)) == (got, reader.fetched)


async def test_a_reader_that_jumps_around_fetches_nothing_more_than_three_times(machine):
    async with background() as spawn:
        reader, draws = Reader(machine.disk, spawn), random.Random(2)
        await reader.downloads.add(len(DATA), reader.source, window_bytes=WINDOW)
        for offset in draws.choices(range(len(DATA)), k=400):
            assert DATA.startswith(await reader.read(offset), offset)
    assert reader.fetched <= 3 * len(DATA)


async def test_a_source_that_ends_early_is_an_error(machine):
    async with background() as spawn:
        reader = Reader(machine.disk, spawn)
        await reader.downloads.add(len(DATA) + 1, reader.source, window_bytes=WINDOW)
        with pytest.raises(SourceFailed):
            await reader.read(len(DATA))


async def test_outputs_that_are_read_twice_are_fetched_once_and_then_removed(machine):
    async with background() as spawn:
        reader = Reader(machine.disk, spawn)
        await reader.downloads.add(len(DATA), reader.source, window_bytes=WINDOW)
        for start in range(0, 45_000, 4500):
            for offset in [*range(start, start + 4500, 500)] * 2:
                await reader.downloads.extent(ExtentWanted(1, offset, within=(start, start + 4500)))
                assert len(machine.disk.files.paths("spool")) <= 9
    assert reader.fetched <= 47_000
