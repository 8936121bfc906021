"""Bad input to the routes of jobs, tags and blobs: each request is refused and changes nothing.

`test_security.py` covers hosts and access, `test_disco.py` Disco's REST interface.
"""

import asyncio
import io
import json
from typing import Any

import pytest

from peerdisco.node.api.storage import blobs
from peerdisco_webui import app
from peerdisco_webui.http import wire

TAG, BLOBS, CHUNKS = "/api/v1/tags/t", "/api/v1/blobs", "/api/v1/tags/t/chunks"
TOKEN = "X-Peerdisco-Tag-Token"
USER, OPERATION = "X-Peerdisco-User", "X-Peerdisco-Operation"
UPLOAD = "X-Peerdisco-Upload"
JOBS = "/api/v1/jobs"
MANY = "[" * 200_000
EMPTY: dict[str, Any] = {"urls": []}

Headers = dict[str, str]
Row = tuple[str, str, Headers, Any, int, str]

TABLE: list[Row] = [
    # Names that no tag can have, and ways out of the tree.
    ("GET", "/api/v1/tags/a%20b", {}, None, 400, "name"),
    ("GET", "/api/v1/tags/" + "x" * 512, {}, None, 400, "name"),
    ("GET", "/api/v1/tags/%00", {}, None, 400, "name"),
    ("GET", "/api/v1/tags/%ff", {}, None, 400, "name"),
    ("POST", "/api/v1/tags/t%0a", {}, EMPTY, 400, "name"),
    ("PUT", "/api/v1/tags/%C3%A4", {}, EMPTY, 400, "name"),
    ("DELETE", "/api/v1/tags/%2Bdeleted%20", {}, None, 400, "name"),
    ("GET", "/api/v1/tags/..%2F..%2Fetc%2Fpasswd/history", {}, None, 400, "A-Z a-z 0-9 _ - @ :"),
    ("POST", "/api/v1/tags/%F0%9F%98%80", {}, EMPTY, 400, "name"),
    ("POST", "/api/v1/tags/<b>", {}, EMPTY, 400, "name"),
    ("POST", "/api/v1/tags/%2F", {}, EMPTY, 400, "name"),
    ("GET", "/api/v1/tags?prefix=%00", {}, None, 400, "invalid tag name"),
    ("GET", "/api/v1/jobs/..%2f..%2fetc", {}, None, 404, "unknown job"),
    ("GET", "/api/v1/blobs/..%2F..%2Fetc%2Fpasswd", {}, None, 404, "invalid blob id"),
    ("GET", "/api/v1/blobs/b3-" + "1" * 64, {}, None, 404, "does not exist on any reachable node"),
    ("GET", "/static/..%2Fsecurity.py", {}, None, 404, "file not found"),
    ("GET", "/api/v1/../../etc/passwd", {}, None, 404, "page not found"),
    # JSON that is none, is another, or is built to hurt.
    ("POST", TAG, {}, b"", 400, "body"),
    ("POST", TAG, {}, b"{", 400, "body"),
    ("POST", TAG, {}, b"\xff\xfe", 400, "body"),
    ("POST", TAG, {}, b'{"urls": [["\xff"]]}', 400, "body"),
    ("POST", TAG, {}, MANY.encode(), 400, "body"),
    ("POST", TAG, {}, b'{"urls": ' + MANY.encode() + b"}", 400, "body"),
    ("POST", TAG, {}, {"urls": "raw://x"}, 400, "urls"),
    ("POST", TAG, {}, {"urls": [[7]]}, 400, "urls"),
    ("POST", TAG, {}, {"urls": [["raw://x"]], "unique": "yes"}, 400, "unique"),
    ("POST", TAG, {}, {"urls": [], "session": "x" * 65, "sequence": 1}, 400, "session"),
    ("POST", TAG, {}, {"urls": [], "session": "x", "sequence": -1}, 400, "session"),
    ("POST", TAG, {}, b'{"urls": [], "sequence": 1' + b"0" * 400 + b"}", 400, "15 digits"),
    ("PUT", TAG, {}, {"urls": [], "if_version": "1"}, 400, "if_version"),
    ("PUT", TAG + "/attributes/a", {}, {"value": 1}, 400, "value"),
    ("PUT", TAG + "/tokens/read", {}, {"token": None}, 400, "token"),
    # Packs that are damaged, or of another version.
    ("POST", JOBS, {}, b"garbage", 400, "not a job pack"),
    ("POST", JOBS, {}, b"\x89PDJOB\n\x01", 400, "truncated"),
    ("POST", JOBS, {}, b"\x89PDJOB\n\xc8" + bytes(20), 400, "version 200"),
    ("POST", JOBS, {}, b"\x89PDJOB\n\x01\0\0\0\4junkjunk", 400, "header is damaged"),
    # Jobs of commands, tasks, and actions on jobs and nodes.
    ("POST", JOBS, {}, b"{", 400, "invalid job"),
    ("POST", JOBS, {}, b'{"input": ' + MANY.encode() + b"}", 400, "invalid job"),
    ("POST", JOBS, {}, {"map": "cat", "input": [[]]}, 400, "input"),
    ("POST", JOBS, {}, {"map": "cat", "input": [], "files": {"a": "?"}}, 400, "files"),
    ("GET", "/api/v1/jobs/j/stages/" + "9" * 5000, {}, None, 400, "stage"),
    ("GET", "/api/v1/jobs/j/stages/0/tasks?only=bad", {}, None, 400, "only"),
    ("GET", "/api/v1/jobs/j/stages/" + "9" * 5000 + "/tasks", {}, None, 400, "stage"),
    ("GET", "/api/v1/jobs/..%2f..%2fetc/timeline", {}, None, 404, "unknown job"),
    ("GET", "/api/v1/jobs/%00/timeline", {}, None, 404, "unknown job"),
    ("GET", "/api/v1/segments?url=segment://x/segments/..%2f..%2fidentity/0", {}, None, 400, "URL"),
    ("POST", "/api/v1/jobs/..%2f..%2fetc/rerun", {}, None, 404, "unknown job"),
    ("POST", "/api/v1/jobs/j/rerun?name=a%20b", {}, None, 400, "invalid job name"),
    ("POST", "/api/v1/nodes/none/pause", {}, None, 404, "does not exist"),
    ("POST", "/api/v1/nodes/" + "x" * 5000 + "/pause", {}, None, 404, "does not exist"),
    ("POST", "/api/v1/nodes/none/pause", {}, {"reason": 5}, 400, "reason"),
    ("POST", "/api/v1/nodes/none/pause", {}, {"reason": "a\nb"}, 400, "invalid reason"),
    # URLs that are none, and entries that are too much.
    ("POST", TAG, {}, {"urls": [[]]}, 400, "at least one"),
    ("POST", TAG, {}, {"urls": [[""]]}, 400, "invalid URL"),
    ("POST", TAG, {}, {"urls": [["no-scheme"]]}, 400, "invalid URL"),
    ("POST", TAG, {}, {"urls": [["raw://a\nb"]]}, 400, "invalid URL"),
    ("POST", TAG, {}, {"urls": [["raw://\x1b[2J"]]}, 400, "invalid URL"),
    ("POST", TAG, {}, b'{"urls": [["raw://\\ud800"]]}', 400, ""),
    ("POST", TAG, {}, {"urls": [["raw://" + "x" * 16384]]}, 413, "blob"),
    ("PUT", TAG, {}, {"urls": [["raw://" + "x" * 100] * 200]}, 413, "blob"),
    # Attributes and tokens over their limits.
    ("PUT", TAG + "/attributes/a", {}, {"value": "x" * 4097}, 400, "4096"),
    ("PUT", TAG + "/attributes/" + "a" * 1025, {}, {"value": "x"}, 400, "1024"),
    ("PUT", TAG + "/tokens/other", {}, {"token": "x"}, 404, "`read`"),
    # Headers that lie.
    ("GET", TAG, {TOKEN: "%ff"}, None, 400, TOKEN),
    ("POST", TAG, {USER: "x" * 256}, EMPTY, 400, USER),
    ("POST", TAG, {USER: "a%0ab"}, EMPTY, 400, USER),
    ("POST", TAG, {OPERATION: "me"}, EMPTY, 400, OPERATION),
    ("POST", TAG, {OPERATION: "me/" + "9" * 16}, EMPTY, 400, OPERATION),
    ("PUT", TAG, {"If-Match": "7"}, EMPTY, 400, "ETags"),
    ("GET", BLOBS + "/{blob}", {"If-None-Match": '"' * 3}, None, 400, "ETag"),
    ("GET", BLOBS + "/{blob}", {"If-Match": ",".join(['"x"'] * 200)}, None, 400, "ETags"),
    # Parameters that make no sense.
    ("GET", "/api/v1/tags?limit=many", {}, None, 400, "limit"),
    ("GET", "/api/v1/tags?limit=-1", {}, None, 400, "limit"),
    ("GET", "/api/v1/tags?limit=" + "9" * 30, {}, None, 400, "limit"),
    ("GET", "/api/v1/tags?limit=0", {}, None, 400, "at least 1"),
    ("GET", "/api/v1/jobs?limit=0", {}, None, 400, "at least 1"),
    ("GET", "/api/v1/jobs?limit=many", {}, None, 400, "limit"),
    ("GET", "/api/v1/jobs/x?wait_s=-1", {}, None, 400, "wait_s"),
    ("GET", "/api/v1/jobs/x?wait_s=nan", {}, None, 400, "wait_s"),
    ("GET", "/api/v1/jobs/j/events?limit=0", {}, None, 400, "at least 1"),
    ("POST", BLOBS + "?replicas=two", {}, b"x", 400, "replicas"),
    ("POST", BLOBS + "?owner=a/b", {}, b"x", 400, "owner"),
    ("POST", BLOBS + "?owner=" + "x" * 256, {}, b"x", 400, "owner"),
    ("POST", BLOBS + "?durability=most", {}, b"x", 400, "local, quorum, all"),
    ("POST", BLOBS + "?durability=", {}, b"x", 400, "durability"),
    ("POST", BLOBS, {UPLOAD: "short"}, b"x", 400, UPLOAD),
    ("POST", "/api/v1/uploads/" + "x" * 32, {}, None, 404, "start it again"),
    ("PUT", "/api/v1/uploads/" + "x" * 32, {}, b"x", 404, "start it again"),
    ("POST", CHUNKS + "?durability=most", {}, b"x\n", 400, "durability"),
    ("GET", BLOBS + "/{blob}", {"Range": "bytes=9-"}, None, 416, "bytes"),
    ("GET", BLOBS + "/{blob}", {"Range": "bytes=5-2"}, None, 400, "Range"),
    ("GET", BLOBS + "/{blob}", {"Range": "bytes=x-2"}, None, 400, "Range"),
    ("GET", BLOBS + "/b3-none", {}, None, 404, "invalid blob id"),
    # Ways in that there are not.
    ("PATCH", TAG, {}, EMPTY, 405, "Method"),
    ("POST", "/api/v1/nothing", {}, EMPTY, 404, "page not found"),
    ("GET", CHUNKS, {}, None, 405, "Method"),
    ("POST", TAG + "/tokens/read", {}, None, 405, "Method"),
]


async def stored(web):
    """The names of all tags, and how many blobs there are."""
    async with web.get("/api/v1/tags") as response:
        names = (await response.json())["names"]
    async with web.get("/api/v1/storage") as response:
        return names, (await response.json())["nodes"][0]["blobs"]


async def put(web, data):
    async with web.post(BLOBS, data=io.BytesIO(data)) as response:
        blob: str = (await response.json())["id"]
    return blob


@pytest.mark.ci(
    "POST /api/v1/tags/t 26",
    "POST /api/v1/tags/t 27",
    "POST /api/v1/tags/t 28",
    "POST /api/v1/jobs 38",
    "GET /api/v1/jobs/j/stages/999999999999999999 40",
    "GET /api/v1/jobs/j/stages/999999999999999999 42",
    "POST /api/v1/nodes/none/pause 48",
    "POST /api/v1/nodes/none/pause 51",
    "POST /api/v1/tags/t 58",
    "PUT /api/v1/tags/t/attributes/aaaaaaaaaaaaaa 61",
    "PUT /api/v1/tags/t/tokens/other 62",
    "GET /api/v1/tags/t 63",
    "POST /api/v1/tags/t 64",
    "POST /api/v1/blobs 85",
)
@pytest.mark.parametrize(
    ("method", "path", "headers", "body", "status", "word"),
    TABLE,
    ids=[f"{row[0]} {row[1][:40]} {number}" for number, row in enumerate(TABLE)],
)
async def test_bad_input_is_explained_and_leaves_nothing_behind(
    web, caplog, method, path, headers, body, status, word
):
    blob = await put(web, b"eight by")
    before = await stored(web)
    data = body if isinstance(body, bytes) or body is None else json.dumps(body).encode()
    async with web.request(method, path.format(blob=blob), headers=headers, data=data) as response:
        problem = await response.json()
    assert (response.status, problem["status"]) == (status, status), problem
    assert response.content_type == "application/problem+json"
    assert word in problem["detail"]
    assert len(problem["detail"]) < 500
    assert await stored(web) == before
    assert "request_failed" not in caplog.text


async def connection(web):
    async with web.get("/healthz") as response:
        return await asyncio.open_connection(response.url.host, response.url.port)


async def raw(web, request):
    """The node's response to raw bytes that no client library would send."""
    reader, writer = await connection(web)
    writer.write(request)
    answer = await reader.readline()
    writer.close()
    return answer


def head(method, path, *lines):
    lines = (f"{method} {path} HTTP/1.1", "Host: localhost", "X-Peerdisco: 1", *lines, "", "")
    return "\r\n".join(lines).encode("latin-1")


@pytest.mark.ci
async def test_a_body_over_the_limit_is_refused_before_it_is_sent(web):
    before = await stored(web)
    size = f"Content-Length: {wire.JSON_BYTES_MAX + 1}"
    for method, path in [
        ("POST", TAG),
        ("PUT", TAG),
        ("PUT", f"{TAG}/attributes/a"),
        ("PUT", f"{TAG}/tokens/read"),
        ("POST", "/ddfs/tag/t"),
        ("PUT", "/ddfs/tag/t/a"),
    ]:
        assert b" 413 " in await raw(web, head(method, path, size)), path
    assert await stored(web) == before


@pytest.mark.ci
@pytest.mark.parametrize(
    ("method", "path", "status"),
    [("POST", BLOBS, b" 400 "), ("POST", CHUNKS, b" 400 "), ("PUT", "/ddfs/a$1-2-3", b" 403 ")],
)
async def test_an_invalid_durability_is_refused_before_the_body(web, method, path, status):
    size = "Content-Length: 1000000"
    assert status in await raw(web, head(method, f"{path}?durability=most", size))
    assert status not in await raw(web, head(method, f"{path}?durability=all", size) + bytes(10**6))


async def test_a_body_of_unknown_length_is_cut_off_at_the_limit(web, monkeypatch):
    before = await stored(web)
    monkeypatch.setattr(wire, "JSON_BYTES_MAX", 1000)
    chunk = b"400\r\n" + b"[" * 1024 + b"\r\n"
    answer = await raw(web, head("POST", TAG, "Transfer-Encoding: chunked") + chunk)
    assert b" 413 " in answer
    assert await stored(web) == before


@pytest.mark.parametrize(
    "request_bytes",
    [
        head("POST", TAG, "Content-Length: 10", "Content-Length: 11"),
        head("POST", TAG, "Content-Length: -1"),
        head("POST", TAG, "Content-Length: 5", "Transfer-Encoding: chunked"),
        head("POST", "/api/v1/tags/%2e%2e", "Content-Length: 12") + b'{"urls": []}',
        head("GET", "/" + "x" * 20_000),
        head("GET", TAG, "X-Long: " + "x" * 20_000),
        b"GET\x00/ HTTP/9.9\r\n\r\n",
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03",
    ],
)
async def test_malformed_http_is_refused(web, request_bytes):
    before = await stored(web)
    assert b" 400 " in await raw(web, request_bytes + b"\r\n\r\n")
    assert await stored(web) == before


@pytest.mark.ci
@pytest.mark.parametrize("path", [TAG, BLOBS, CHUNKS, "/ddfs/tag/t"])
async def test_a_client_that_stops_sending_times_out(web, monkeypatch, path):
    before = await stored(web)
    monkeypatch.setattr(wire, "BODY_TIMEOUT_S", 0.05)
    answer = await raw(web, head("POST", path, "Content-Length: 100") + b'{"urls": [')
    assert b" 408 " in answer
    assert await stored(web) == before


@pytest.mark.ci
@pytest.mark.parametrize("path", [TAG, BLOBS])
async def test_a_client_that_sends_very_slowly_times_out(web, monkeypatch, path):
    before = await stored(web)
    monkeypatch.setattr(wire, "BODY_TIMEOUT_S", 0.2)
    reader, writer = await connection(web)
    writer.write(head("POST", path, "Content-Length: 1000"))
    answer = asyncio.ensure_future(reader.read(4096))
    for _ in range(200):
        if answer.done():
            break
        writer.write(b"x")
        await asyncio.sleep(0.02)
    else:
        pytest.fail("it goes on for as long as the client likes")
    assert b" 408 " in await answer
    writer.close()
    assert await stored(web) == before


async def test_a_client_that_stops_reading_times_out(web, monkeypatch):
    monkeypatch.setattr(blobs, "READER_TIMEOUT_S", 0.05)
    blob = await put(web, bytes(32 << 20))
    _, writer = await connection(web)
    writer.write(head("GET", f"{BLOBS}/{blob}"))
    async with asyncio.timeout(10.0):
        while not writer.is_closing():
            writer.write(b"\r\n")  # which may stand before a next request
            await asyncio.sleep(0.02)


@pytest.mark.ci
@pytest.mark.parametrize("sent", [b"", b"GET /healthz HTTP/1.1\r\nHost: loc"])
async def test_a_connection_without_a_request_times_out(whole_node, monkeypatch, sent):
    monkeypatch.setattr(app, "IDLE_S", 0.05)
    with whole_node.serving(whole_node.app()) as address:
        reader, writer = await asyncio.open_connection(*address.split(":"))
        writer.write(sent)
        assert await reader.read() == b""
        writer.close()


async def test_a_client_that_disconnects_leaves_nothing_behind(web):
    before = await stored(web)
    for path in (TAG, BLOBS, CHUNKS):
        _, writer = await connection(web)
        writer.write(head("POST", path, "Content-Length: 100") + b'{"urls": [')
        await writer.drain()
        writer.transport.abort()
    assert await stored(web) == before
