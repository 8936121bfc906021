"""Segments between nodes: only segments are served, and broken streams go on where they broke."""

import errno
from contextlib import nullcontext

import pytest

from peerdisco.node.runner import segments
from peerdisco.node.runner.config import ExecutionConfig
from peerdisco.node.runner.paths import (
    attempt_directory,
    is_segment_path,
    job_directory,
    job_of,
    segment_url,
    split_segment_url,
)
from peerdisco.node.runner.segments import (
    METHOD,
    MISSING,
    SIZE_BYTES,
    SegmentFetcher,
    SegmentMissing,
    SegmentRead,
)
from peerdisco.node.runner.spool import PIECE_BYTES, Spool
from peerdisco.spec.shuffle.output_index import (
    ENTRY,
    checksum_of,
    count_of,
    digest_of,
    encode_index,
)
from peerdisco_common.codec import encode

pytestmark = pytest.mark.ci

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


async def test_paths_that_are_not_segments_are_not_served(server):
    paths = [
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
    ]
    for body in (b"nonsense", *map(encode, (SegmentRead(PATH, -1), *map(SegmentRead, paths)))):
        assert await ask(server, body) == MISSING.to_bytes(SIZE_BYTES, "big"), body


@pytest.fixture
async def fetch(world, server):
    reader = await world.start("reader")

    async def run(path=PATH):
        fetcher = SegmentFetcher(reader.rpc, ExecutionConfig())
        spool = Spool(reader.disk, "spool/x/1.0", 1 << 20)
        return await reader.disk.read(await fetcher.fetch("server", path, spool, "in-0"))

    return run


async def test_a_broken_stream_is_continued_where_it_broke(world, fetch):
    world.cuts = [4, 2000]
    assert await fetch() == DATA
    assert world.asked[METHOD] == 3


async def test_a_broken_stream_is_retried_a_limited_number_of_times(world, server, fetch):
    world.cuts = [10, 10, 10]
    with pytest.raises(ConnectionError):
        await fetch()
    await world.stop(server)
    with pytest.raises(ConnectionRefusedError):
        await fetch()


async def test_a_missing_segment_is_not_asked_for_twice(world, fetch):
    with pytest.raises(SegmentMissing):
        await fetch("segments/job@1/4.0/0")
    assert world.asked[METHOD] == 1


async def indexed(node, data):
    """Store a segment as the last of eight outputs, and return the digest of their index."""
    parts = [b"other"] * 7 + [data]
    index = encode_index(
        (n, 5 * n, len(part), 1, checksum_of(part), False) for n, part in enumerate(parts)
    )
    await node.disk.remove(PATH)
    await node.disk.write(FILE, b"".join(parts))
    await node.disk.write(INDEX, index)
    return digest_of(index)


async def test_a_segment_in_an_index_is_served_as_it_was_checked(world, server, fetch):
    request = SegmentRead(PATH, 0, await indexed(server, DATA))
    with pytest.raises(SegmentMissing):
        await fetch()
    await SegmentFetcher(server.rpc, ExecutionConfig()).check("server", request)
    await server.disk.write(INDEX, bytes(400))
    world.cuts = [12, 2000]
    assert await fetch() == DATA


async def test_a_large_index_that_has_left_the_cache_is_read_in_checked_pages(server, monkeypatch):
    monkeypatch.setattr(segments, "INDEXES_BYTES_MAX", 0)
    labels = [number // 3 * 2 - 500 for number in range(2000)]
    index = encode_index((label, n, 1, 1, bytes(8), False) for n, label in enumerate(labels))
    await server.disk.write(INDEX, index)
    local, place = segments.LocalSegments(server.disk), (INDEX.rpartition("/")[0], digest_of(index))
    for first in range(-510, 900, 17):
        for last in (first, first + 400):
            part = await local.part(*place, first, last)
            found = [part.start + n for n in range(count_of(part.entries))]
            assert [n for n, label in enumerate(labels) if first <= label <= last] == found
            assert index[part.start * ENTRY.size :].startswith(part.entries)
    await server.disk.write(INDEX, index[:-1])
    assert 3 == count_of((await local.part(*place, 0, 0)).entries)
    with pytest.raises(SegmentMissing):
        await local.part(*place, 832, 832)


async def test_an_unreadable_segment_must_be_recomputed(server):
    digest = await indexed(server, DATA)
    server.disk.faults.read_error = errno.EIO
    with pytest.raises(SegmentMissing):
        await SegmentFetcher(server.rpc, ExecutionConfig()).check(
            "server", SegmentRead(PATH, 0, digest)
        )


FILE, INDEX = "segments/job@1/3.0/data", "segments/job@1/3.0/index"
DAMAGE = {
    "emptied": (FILE, lambda data: b""),
    "shortened": (FILE, lambda data: data[:-1]),
    "changed": (FILE, lambda data: data[:-1] + b"?"),
    "removed": (FILE, None),
    "index emptied": (INDEX, lambda data: b""),
    "index changed": (INDEX, lambda data: b"?" + data[1:]),
    "index removed": (INDEX, None),
}


@pytest.mark.parametrize("damage", [None, *DAMAGE])
@pytest.mark.parametrize("size", [10, PIECE_BYTES, 2 * PIECE_BYTES + 1])
async def test_a_modified_segment_fails_its_check(server, damage, size):
    request = SegmentRead(PATH, 0, await indexed(server, b"x" * size))
    if damage:
        path, change = DAMAGE[damage]
        if change is None:
            await server.disk.remove(path)
        else:
            await server.disk.write(path, change(await server.disk.read(path)))
    with pytest.raises(SegmentMissing) if damage else nullcontext():
        await SegmentFetcher(server.rpc, ExecutionConfig()).check("server", request)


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
