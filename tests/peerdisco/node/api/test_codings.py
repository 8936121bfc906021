"""Compressed request bodies and `Expect: 100-continue`.

Blobs are stored as sent; text and JSON are decompressed.
"""

import asyncio
import gzip
import io
import json
import random
import zlib

import pytest

from peerdisco.dataflow.formats import text_of
from peerdisco_webui import Access, by_token
from peerdisco_webui.http.wire import PIECE_BYTES, decompress_stream

pytestmark = pytest.mark.ci

TEXT = "".join(f"line {number} {'x' * (number % 60)}\n" for number in range(20_000)).encode()
CHUNKS = "/api/v1/tags/t/chunks"
BODY = b"more than ten bytes"
GZIP = {"Content-Encoding": "gzip"}


@pytest.mark.parametrize("more", [{}, {"X-Peerdisco-Upload": "a-name-of-an-upload"}])
async def test_a_blob_is_stored_as_it_was_sent(web, more):
    packed = gzip.compress(TEXT)
    async with web.post("/api/v1/blobs", data=packed, headers=GZIP | more) as response:
        assert response.status == 201
        blob = await response.json()
    async with web.get(f"/api/v1/blobs/{blob['id']}") as response:
        assert await response.read() == packed
    async with web.put("/ddfs/name$4", data=packed, headers=GZIP) as response:
        assert response.status == 201
        assert blob["id"] in await response.json()


@pytest.mark.parametrize(
    ("coding", "packed"),
    [
        ("gzip", gzip.compress(TEXT)),
        ("GZIP", gzip.compress(TEXT[:70_000]) + gzip.compress(TEXT[70_000:])),
        ("deflate", zlib.compress(TEXT)),
        ("identity", TEXT),
        ("UTF-8", TEXT),
    ],
)
async def test_compressed_text_is_chunked_by_its_decompressed_lines(web, coding, packed):
    async with web.post(CHUNKS, data=packed, headers={"Content-Encoding": coding}) as response:
        assert response.status == 201, await response.text()
        [blob] = (await response.json())["blobs"]
    async with web.get(f"/api/v1/blobs/{blob['id']}") as response:
        assert text_of(io.BytesIO(await response.read())).read() == TEXT


async def test_a_json_body_may_be_compressed(web):
    body = gzip.compress(json.dumps({"urls": [["raw://a"]]}).encode())
    async with web.post("/api/v1/tags/json", data=body, headers=GZIP) as response:
        assert response.status == 200, await response.text()
        assert (await response.json())["urls"] == [["raw://a"]]


@pytest.mark.parametrize(
    ("coding", "body", "status", "words"),
    [
        ("gzip", TEXT, 400, "cannot decompress the gzip body"),
        ("gzip", gzip.compress(TEXT)[:-20], 400, "gzip body is truncated"),
        ("br", TEXT, 415, "use gzip"),
        ("gzip, gzip", gzip.compress(gzip.compress(TEXT)), 415, "send the body uncompressed"),
    ],
)
async def test_a_body_that_does_not_decompress_is_refused(web, coding, body, status, words):
    refused = "/api/v1/tags/refused"
    headers = {"Content-Encoding": coding}
    async with web.post(f"{refused}/chunks", data=body, headers=headers) as response:
        assert response.status == status
        assert words in (await response.json())["detail"]
    async with web.get(refused) as response:
        assert response.status == 404


async def test_the_size_limit_applies_to_decompressed_bytes(web):
    body = gzip.compress(b" " * (33 << 20))
    async with web.post("/api/v1/tags/t", data=body, headers=GZIP) as response:
        assert response.status == 413


async def test_decompression_yields_bounded_blocks():
    async def once(data):
        yield data

    for size in (0, 1, PIECE_BYTES, 3 * PIECE_BYTES, 3 * PIECE_BYTES + 1):
        text = random.Random(size).randbytes(7) * (size // 7 + 1)
        pieces = [
            piece async for piece in decompress_stream(once(gzip.compress(text[:size])), "gzip")
        ]
        assert b"".join(pieces) == text[:size]
        assert max(map(len, pieces)) <= PIECE_BYTES


async def first_line(host, port, path, *fields):
    """The response to a client that waits for `100 Continue` before it sends its body."""
    reader, writer = await asyncio.open_connection(host, port)
    lines = [f"POST {path} HTTP/1.1", "Host: localhost", "X-Peerdisco: 1", *fields]
    head = [*lines, f"Content-Length: {len(BODY)}", "Expect: 100-continue", "", ""]
    writer.write("\r\n".join(head).encode())
    try:
        line = await asyncio.wait_for(reader.readline(), 5)
        if b" 100 " in line:
            assert await reader.readline() == b"\r\n"
            writer.write(BODY)
            line += await asyncio.wait_for(reader.readline(), 5)
        return line
    finally:
        writer.close()


async def test_a_body_is_requested_only_from_an_authorized_sender(web, whole_node):
    quota = {"kind": "prefix", "name": "small:", "bytes": 10}
    async with web.put("/api/v1/quotas", json=quota) as response:
        assert response.status == 204
    app = whole_node.app(
        authorize=by_token(lambda token: Access.WRITE if token == "t" else Access.PUBLIC)
    )
    with whole_node.serving(app) as address:
        host, _, port = address.partition(":")
        blobs, token = "/api/v1/blobs", "Authorization: Bearer t"
        assert b"HTTP/1.1 401 " in await first_line(host, int(port), blobs)
        assert b" 403 " in await first_line(host, int(port), f"{blobs}?tag=small:t", token)
        asked, answer = (await first_line(host, int(port), blobs, token)).splitlines()
        assert (asked, answer) == (b"HTTP/1.1 100 Continue", b"HTTP/1.1 201 Created")
