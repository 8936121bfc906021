"""Interrupted uploads: received bytes are kept for a while and not sent again."""

import asyncio
import io
import random
from collections.abc import Awaitable, Callable
from contextlib import suppress

import pytest

from peerdisco.node.api.storage import uploads

pytestmark = pytest.mark.ci

DATA = random.Random(1).randbytes(3_000_000)
NAME = "a-name-of-an-upload"


Begin = Callable[..., Awaitable["Sender"]]


class Sender:
    """Starts an upload over a connection that a test can break."""

    def __init__(self, web):
        self._web = web

    async def send(self, part, name, query):
        async with self._web.get("/healthz") as response:
            host, port = response.url.host, response.url.port
        self.reader, self.writer = await asyncio.open_connection(host, port)
        head = (
            f"POST /api/v1/blobs{query} HTTP/1.1\r\nHost: localhost\r\nX-Peerdisco: 1\r\n"
            f"X-Peerdisco-Upload: {name}\r\nContent-Length: {len(DATA)}\r\n\r\n"
        )
        self.writer.write(head.encode() + part)
        await self.writer.drain()

    def cut(self):
        self.writer.transport.abort()


@pytest.fixture(autouse=True)
def without_movers(whole_node, monkeypatch):
    """They report no part of a MiB before their timeout; `test_bodies.py` interrupts them."""
    monkeypatch.setattr(whole_node.node.peers.movers, "takes", lambda _: False)


@pytest.fixture(autouse=True)
def forgotten(whole_node):
    """Lets the next test use the same names of uploads."""
    yield
    uploads = whole_node.node.api.blobs.uploads
    uploads._stored.clear()
    for name in list(uploads._running):
        whole_node.do(uploads._abandon, name)


@pytest.fixture
async def begin(web):
    """Sends the head and the first bytes of an upload."""
    senders: list[Sender] = []

    async def begun(part, name=NAME, query=""):
        senders.append(Sender(web))
        await senders[-1].send(part, name, query)
        return senders[-1]

    yield begun
    for sender in senders:
        sender.cut()


async def reached(web, name=NAME):
    """The offset that the node reports; None for an unknown upload."""
    async with web.post(f"/api/v1/uploads/{name}") as response:
        assert response.status in (200, 404)
        return (await response.json()).get("size") if response.status == 200 else None


async def eventually(holds):
    for _ in range(1000):
        if holds():
            return
        await asyncio.sleep(0.005)
    raise AssertionError("not within 5 s")


async def arrived(puts, size):
    """Wait until the node has received this many bytes."""
    await eventually(lambda: puts.received >= size)


async def content(web, blob):
    async with web.get(f"/api/v1/blobs/{blob['id']}") as response:
        return await response.read()


async def rest(web, offset, data):
    path = f"/api/v1/uploads/{NAME}?offset={offset}"
    async with web.put(path, data=io.BytesIO(data)) as response:
        return response.status, await response.json()


async def test_an_upload_resumes_after_a_broken_connection(web, begin, puts):
    sender = await begin(DATA[:1_000_000])
    await arrived(puts, 1_000_000)
    sender.cut()
    assert await reached(web) == 1_000_000
    assert puts.blobs == []
    status, blob = await rest(web, 1_000_000, DATA[1_000_000:])
    assert status == 201
    assert await content(web, blob) == DATA
    # Who did not hear the answer hears it now.
    assert await reached(web) == len(DATA)
    assert await rest(web, len(DATA), b"") == (201, blob)


async def test_bytes_of_an_older_connection_are_ignored(web, begin, puts):
    """A client may return before the node notices that the old connection is dead."""
    sender = await begin(DATA[:1_000_000])
    await arrived(puts, 1_000_000)
    sender.writer.write(DATA[1_000_000:2_000_000])
    size = await reached(web)
    assert size is not None
    assert size >= 1_000_000
    with suppress(ConnectionError):  # a socket that closes with unread bytes resets
        assert await sender.reader.read() == b""
    _, blob = await rest(web, size, DATA[size:])
    assert await content(web, blob) == DATA


async def test_only_missing_bytes_are_accepted(web, begin, puts):
    """The quota was checked for the announced length."""
    sender = await begin(DATA[:1_000_000])
    await arrived(puts, 1_000_000)
    sender.cut()
    for offset, data in [(0, DATA), (1_000_000, DATA), (1_000_000, b""), (10**6 + 1, DATA[:9])]:
        status, problem = await rest(web, offset, data)
        assert (status, problem["detail"]) == (
            409,
            f"the upload must resume at byte 1000000 of {len(DATA)}",
        )
    await begin(b"")  # a name is used once
    status, blob = await rest(web, 1_000_000, DATA[1_000_000:])
    assert (status, await content(web, blob)) == (201, DATA)


async def test_an_abandoned_upload_is_deleted(web, begin, puts, monkeypatch):
    monkeypatch.setattr(uploads, "SUSPENDED_TIMEOUT_S", 0.05)
    sender = await begin(DATA[:1_000_000])
    await arrived(puts, 1_000_000)
    sender.cut()
    await eventually(lambda: puts.failures)
    assert "did not reconnect" in str(puts.failures)
    assert await reached(web) is None
    assert puts.blobs == []


async def test_only_the_latest_interrupted_uploads_are_kept(web, begin, puts):
    names = [f"{NAME}-{number}" for number in range(uploads.SUSPENDED_MAX + 2)]
    for number, name in enumerate(names, 1):
        await begin(DATA[:100_000], name)
        await arrived(puts, number * 100_000)
        assert await reached(web, name) == 100_000
    assert [await reached(web, name) for name in names] == [None] * 2 + [
        100_000
    ] * uploads.SUSPENDED_MAX
    assert len(puts.failures) == 2


async def test_a_quota_refuses_an_upload_before_its_first_byte(web, begin):
    quota = {"kind": "prefix", "name": "small:", "bytes": 10}
    async with web.put("/api/v1/quotas", json=quota) as response:
        assert response.status == 204
    sender = await begin(b"", query="?tag=small:t")
    assert b" 403 " in await sender.reader.readline()
    assert await reached(web) is None
