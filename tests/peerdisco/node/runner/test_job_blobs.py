"""The blobs of a job's items travel to a node once, and take a bounded part of its disk."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from peerdisco.node.runner import ExecutionConfig
from peerdisco.node.runner.job_blobs import JobBlobs
from peerdisco_common.urls import blob_id, blob_url
from peerdisco_dht.blobs.identity import chunk_list_of
from tests.peerdisco.node.runner.conftest import (
    bytes_of,
    files_of,
)

pytestmark = pytest.mark.ci

A, B, C, D = (letter * 1000 for letter in (b"a", b"b", b"c", b"d"))


def url_of(data):
    return blob_url(chunk_list_of(data).id)


class Node:
    """A node with room for two of these blobs, whose fetches can stall or break after a piece."""

    def __init__(self, disk, blobs):
        self.disk, self.blobs = disk, blobs
        self.copies = JobBlobs(disk, self, ExecutionConfig(shared_bytes_max=2500))
        self.local_path = self.blobs.local_path
        self.stalled = asyncio.Event()
        self.stalls = self.breaks = False

    @asynccontextmanager
    async def open(self, blob):
        async def faulty(pieces):
            async for piece in pieces:
                yield piece
                if self.breaks:
                    raise ConnectionResetError("cut")
                if self.stalls:
                    self.stalls = False
                    self.stalled.set()
                    await asyncio.Event().wait()

        async with self.blobs.open(blob) as reader:
            pieces = reader.pieces
            reader.pieces = lambda *where: faulty(pieces(*where))
            yield reader

    def held(self, *contents, job="job"):
        return self.copies.hold(job, [*map(url_of, contents)])

    async def read(self, *contents, job="job"):
        async with self.held(*contents, job=job) as paths:
            found = {url: bytes_of(self, path) for url, path in paths.items()}
        assert {url_of(data): data for data in contents} == found

    def files(self):
        return sorted(bytes_of(self, path) for path in files_of(self))


@pytest.fixture
async def node(world):
    for data in (A, B, C, D):
        await world.add(data)
    one = await world.start("one")
    return Node(one.disk, one.blobs)


async def test_concurrent_and_later_attempts_share_one_fetch(world, node):
    await asyncio.gather(*(node.read(A, B) for _ in range(5)))
    await node.read(B, A)
    assert (2, [A, B]) == (world.asked["dht/blob/get"], node.files())


async def test_a_replica_is_read_where_it_is(world, node):
    await node.blobs.put_bytes(A)
    await node.read(A)
    assert (0, []) == (world.asked["dht/blob/get"], node.files())


async def test_the_least_recently_used_copy_makes_room(world, node):
    for data in (A, B, A, C):
        await node.read(data)
    assert [A, C] == node.files()
    await node.read(B)
    assert (4, [B, C]) == (world.asked["dht/blob/get"], node.files())


@pytest.mark.quick
async def test_copies_in_use_stay_beyond_the_limit(node):
    async with node.held(A, B, C):
        await node.read(D)
        assert [A, B, C, D] == node.files()
    await node.read(D)
    assert [C, D] == node.files()


async def test_a_failed_fetch_leaves_nothing_and_is_repeated(node):
    node.breaks = True
    with pytest.raises(ConnectionResetError):
        await node.read(A)
    assert [] == node.files()
    node.breaks = False
    await node.read(A)


@pytest.mark.quick
async def test_a_missing_blob_is_an_error_until_the_node_has_a_replica(node):
    url = url_of(b"late")
    with pytest.raises(LookupError):
        await node.copies.hold("job", [url]).__aenter__()
    await node.blobs.put_bytes(b"late")
    async with node.copies.hold("job", [url]) as paths:
        assert {url: await node.blobs.local_path(blob_id(url))} == paths


async def test_another_attempt_fetches_what_a_cancelled_one_had_begun(node):
    node.stalls = True
    first, second = (asyncio.ensure_future(node.read(A)) for _ in range(2))
    await node.stalled.wait()
    first.cancel()
    await second
    assert [A] == node.files()


async def test_the_copies_of_a_job_that_is_over_take_no_room(node):
    await node.read(A, B, job="old")
    node.copies.forget("old")
    await node.disk.remove_tree("spool/old")
    await node.read(C)
    await node.read(D)
    assert [C, D] == node.files()


async def test_a_copy_whose_file_is_gone_is_fetched_again(node):
    await node.read(A, B)
    await node.disk.remove_tree("spool")
    await node.read(A)
    await node.read(B)
    assert [A, B] == node.files()
