"""A document from the web is copied whole, or the fetch fails."""

import asyncio
import gzip
import zlib

import pytest

from peerdisco.node.runner.config import ExecutionConfig
from peerdisco.node.runner.http import NoDocument, fetch_http
from peerdisco.node.runner.spool import SpoolFile

pytestmark = pytest.mark.ci

TEXT = b"".join(b"visit %d\n" % number**3 for number in range(5000))
BODIES = {
    "identity": TEXT,
    "UTF-8": TEXT,
    "gzip": gzip.compress(TEXT[:99]) + gzip.compress(TEXT[99:]),
    "aws-chunked,gzip": gzip.compress(TEXT),
    "\r\nContent-Encoding: gzip": gzip.compress(TEXT),
    "deflate": zlib.compress(TEXT),
    "Deflate": zlib.compress(TEXT, wbits=-15),
}


class Copy(SpoolFile):
    def __init__(self):
        self.data = b""

    async def write(self, data):
        self.data += data


async def fetched(*responses):
    """The document of a server that sends these bytes, one after the other, and disconnects."""
    waiting = iter(responses)

    async def serve(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(next(waiting))
        writer.close()
        await writer.wait_closed()

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        copy, port = Copy(), server.sockets[0].getsockname()[1]
        await fetch_http(f"http://127.0.0.1:{port}/log", copy, ExecutionConfig())
    return copy.data


def response(body, coding="identity", end="length"):
    head = f"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Encoding: {coding}\r\n".encode()
    if end == "length":
        return head + b"Content-Length: %d\r\n\r\n%s" % (len(body), body)
    if end == "chunks":
        return head + b"Transfer-Encoding: chunked\r\n\r\n%x\r\n%s\r\n0\r\n\r\n" % (len(body), body)
    return head + b"\r\n" + body


def busy(*headers):
    return "\r\n".join(["HTTP/1.1 429 Busy", "Content-Length: 0", *headers, "", ""]).encode()


@pytest.mark.parametrize("end", ["length", "chunks", "close"])
@pytest.mark.parametrize("coding", BODIES)
async def test_a_whole_body_is_decompressed(coding, end):
    assert await fetched(response(BODIES[coding], coding, end)) == TEXT


@pytest.mark.parametrize("end", ["length", "chunks", "close"])
@pytest.mark.parametrize("coding", ["gzip", "deflate"])
async def test_a_truncated_stream_is_an_error_that_is_retried(coding, end):
    with pytest.raises(OSError, match="body is truncated") as failure:
        await fetched(response(BODIES[coding][:-3], coding, end))
    assert not isinstance(failure.value, NoDocument)


@pytest.mark.parametrize("end", ["length", "chunks"])
@pytest.mark.parametrize("lost", [5, 1000])
async def test_a_transfer_that_ends_early_is_an_error(end, lost):
    with pytest.raises(OSError, match="not completed"):
        await fetched(response(TEXT, end=end)[:-lost])


@pytest.mark.parametrize("coding", ["br", "UTF-8, br", "aes128gcm"])
async def test_a_registered_coding_that_cannot_be_undone_is_an_error(coding):
    with pytest.raises(NoDocument, match="not supported"):
        await fetched(response(TEXT, coding))


async def test_a_compressed_body_that_never_begins_is_an_error():
    with pytest.raises(OSError, match="body is truncated"):
        await fetched(response(b"", "gzip", "close"))
    assert await fetched(response(b"", "gzip")) == b""


async def test_a_busy_server_gets_the_time_that_it_asks_for():
    clock = asyncio.get_running_loop().time
    began = clock()
    day = "Tue, 01 Dec 2026 10:00"
    dated = busy(f"Date: {day}:00 GMT", f"Retry-After: {day}:30 GMT")
    assert await fetched(busy("Retry-After: 7"), dated, response(TEXT)) == TEXT
    assert clock() - began == pytest.approx(7 + 30, abs=0.1)
    with pytest.raises(OSError, match="429 Busy and asks to wait 3600 s"):
        await fetched(busy("Retry-After: 3600"))
    with pytest.raises(OSError, match="429 Busy and asks to wait 1 s"):
        await fetched(*[busy("Retry-After: 1")] * 4)
    with pytest.raises(OSError, match=r"429 Busy$"):
        await fetched(busy("Retry-After: soon"))
