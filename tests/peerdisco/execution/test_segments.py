"""Segments between nodes: only segments are served, and broken streams go on where they broke."""

from __future__ import annotations

import errno

import pytest

from peerdisco.execution.config import ExecutionConfig
from peerdisco.execution.paths import (
    attempt_directory,
    is_segment_path,
    job_directory,
    job_of,
    segment_url,
    split_segment_url,
)
from peerdisco.execution.segments import (
    METHOD,
    MISSING,
    SIZE_BYTES,
    SMALL_METHOD,
    SegmentFetcher,
    SegmentMissing,
    SegmentRead,
    SmallRead,
    SmallSegments,
)
from peerdisco.execution.spool import PIECE_BYTES, Spool
from peerdisco.execution.staging import Stager, Unreadable
from peerdisco.messages import Input
from peerdisco.output_index import Checksum, digest_of, encode_index
from peerdisco_common.codec import decode, encode

PATH = "segments/job@1/3.0/7"
DATA = bytes(range(256)) * 20


async def ask(node, body):
    async with node.rpc.fetch(node.id, METHOD, body, timeout=1.0) as pieces:
        return b"".join([piece async for piece in pieces])


@pytest.fixture
async def server(world):
    node = await world.start("server", workers_warm=0)
    await node.disk.write(PATH, DATA)
    await node.disk.write("secret", b"key")
    return node


async def test_a_segment_is_served_with_its_size_from_any_offset(server):
    for offset in (0, 5000, len(DATA)):
        answer = await ask(server, encode(SegmentRead(PATH, offset)))
        assert len(DATA).to_bytes(SIZE_BYTES, "big") + DATA[offset:] == answer


@pytest.mark.parametrize(
    "path",
    [
        "secret",
        "segments/../secret",
        "segments/a/../7",
        "segments/./3.0/7",
        "/segments/job@1/3.0/7",
        "segments/job@1/3.0/7/",
        "segments/job@1//7",
        "segments/job@1/3.0/spill-0",
        "segments/job@1/3.0/8",
        "spool/job@1/3.0/7",
        "",
    ],
)
async def test_nothing_else_is_served(server, path):
    assert await ask(server, encode(SegmentRead(path))) == MISSING.to_bytes(SIZE_BYTES, "big")
    small = await server.rpc.call(server.id, SMALL_METHOD, encode(SmallRead((path,))), timeout=1.0)
    assert decode(small, SmallSegments).segments == (None,)


async def test_nonsense_and_negative_offsets_are_answered_as_missing(server):
    for body in (b"nonsense", encode(SegmentRead(PATH, -1))):
        assert await ask(server, body) == MISSING.to_bytes(SIZE_BYTES, "big")


@pytest.fixture
def fetch(world, server):
    async def run(path=PATH, node="server", digest=""):
        config = ExecutionConfig(fetch_pause_s=0.001)
        fetcher = SegmentFetcher(server.rpc, config)
        spool = Spool(server.disk, "spool/x/1.0", 1 << 20)
        copy = await fetcher.fetch(node, SegmentRead(path, 0, digest), spool, "in-0")
        data: bytes = await server.disk.read(copy)
        return data

    return run


async def test_a_segment_is_copied_byte_for_byte(fetch):
    assert await fetch() == DATA


async def test_a_broken_stream_is_continued_where_it_broke(world, fetch):
    world.network.cuts = [4, 2000]
    assert await fetch() == DATA
    assert world.network.fetches == 3


async def test_patience_has_an_end(world, fetch):
    world.network.cuts = [10, 10, 10]
    with pytest.raises(ConnectionError):
        await fetch()
    with pytest.raises(ConnectionRefusedError):
        await fetch(node="nobody")


async def test_a_missing_segment_is_not_asked_for_twice(world, fetch):
    with pytest.raises(SegmentMissing):
        await fetch("segments/job@1/4.0/0")
    assert world.network.fetches == 1


async def indexed(node, data):
    """Store a segment with its index, and return the digest."""
    others = [(name, int(name), Checksum(b"other").contents) for name in ("17", "-7", "70")]
    index = encode_index([*others[:2], ("7", 7, Checksum(data).contents), others[2]])
    await node.disk.write(PATH, data)
    await node.disk.write(INDEX, index)
    return digest_of(index)


async def test_a_stream_that_broke_is_checked_as_a_whole(world, server, fetch):
    digest = await indexed(server, DATA)
    world.network.cuts = [12, 2000]
    assert await fetch(digest=digest) == DATA


async def test_a_segment_that_the_disk_cannot_read_has_to_be_made_again(server, monkeypatch):
    async def read(*_):
        raise OSError(errno.EIO, "Input/output error")

    digest = await indexed(server, DATA)
    monkeypatch.setattr(server.disk, "read", read)
    with pytest.raises(SegmentMissing):
        await SegmentFetcher(server.rpc, ExecutionConfig()).check(
            "server", SegmentRead(PATH, 0, digest)
        )


INDEX = "segments/job@1/3.0/index"
DAMAGE = {
    "emptied": (PATH, lambda data: b""),
    "shortened": (PATH, lambda data: data[:-1]),
    "grown": (PATH, lambda data: data + b"\n"),
    "changed": (PATH, lambda data: data[:-1] + b"?"),
    "removed": (PATH, None),
    "index emptied": (INDEX, lambda data: b""),
    "index changed": (INDEX, lambda data: data.replace(b"70", b"71")),
    "index removed": (INDEX, None),
}


@pytest.mark.parametrize("damage", [None, *DAMAGE])
@pytest.mark.parametrize("size", [10, PIECE_BYTES, 2 * PIECE_BYTES + 1])
@pytest.mark.parametrize("is_local", [True, False])
async def test_only_what_was_written_can_be_read(world, server, damage, size, is_local):
    data = b"x" * size
    digest = await indexed(server, data)
    if damage:
        path, change = DAMAGE[damage]
        if change is None:
            await server.disk.remove(path)
        else:
            await server.disk.write(path, change(await server.disk.read(path)))
    node = server if is_local else await world.start("reader", workers_warm=0)
    stager = Stager(node.id, node.disk, node.rpc, world.blobs, ExecutionConfig())
    url = segment_url(server.id, PATH)
    given = Input((url,), size=size, producer=0, digest=digest)
    [staged] = await stager.inputs([given], Spool(node.disk, "staging/1.0", 1 << 30))
    if damage:
        assert isinstance(staged, Unreadable)
        assert staged.is_gone
        with pytest.raises(SegmentMissing):
            await stager.check_segment(url, digest)
    else:
        assert data == (staged.data or await node.disk.read(staged.path))
        await stager.check_segment(url, digest)


def test_any_job_name_makes_one_safe_directory():
    for job in ("count@1f:2", "../up", "a/b", ".", "..", "ü x", "50%"):
        directory = job_directory("segments", job)
        assert directory.count("/") == 1
        assert job_of(directory.partition("/")[2]) == job
        assert is_segment_path(f"{attempt_directory('segments', job, 3, 0)}/0")


def test_segment_urls_are_split_as_they_were_made():
    assert split_segment_url(segment_url("node", PATH)) == ("node", PATH)
    for url in ("segment://node/secret", "blob:x", f"segment:///{PATH}"):
        with pytest.raises(ValueError, match="not a segment URL"):
            split_segment_url(url)
