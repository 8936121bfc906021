"""The REST API for any client: health, blobs, tags, texts and errors."""

import asyncio
import io
from contextlib import asynccontextmanager

import aiohttp
import pytest

from peerdisco import __version__
from peerdisco.dataflow.formats import text_of
from peerdisco_dht import Unavailable

pytestmark = pytest.mark.ci


async def test_health_names_the_program(web):
    async with web.get("/healthz") as response:
        assert await response.json() == {"peerdisco": __version__}
    async with web.get("/readyz") as response:
        assert response.status == 200


async def test_status_counts_members_and_gives_a_verdict(web, whole_node):
    async with web.get("/api/v1/status") as response:
        status = await response.json()
        cluster = whole_node.node.identity.secret.cluster_id
        assert response.headers["X-Peerdisco-Cluster"] == cluster
    assert (status["alive"], status["slots"]) == (1, 2)
    assert status["verdict"]["can_lose"] == 0
    async with web.get("/api/v1/members") as response:
        assert [m["name"] for m in (await response.json())["members"]] == ["node-a"]


async def test_a_blob_is_stored_and_read_whole_and_in_ranges(web):
    data = bytes(range(256)) * 1000
    async with web.post("/api/v1/blobs", data=data, params={"replicas": "2"}) as response:
        blob = await response.json()
        assert (response.status, blob["size"], blob["copies"]) == (201, len(data), 1)
    path = f"/api/v1/blobs/{blob['id']}"
    async with web.get(path) as response:
        assert await response.read() == data
        assert response.headers["Accept-Ranges"] == "bytes"
    async with web.get(path, headers={"Range": "bytes=1000-1999"}) as response:
        assert response.status == 206
        assert await response.read() == data[1000:2000]
        assert response.headers["Content-Range"] == f"bytes 1000-1999/{len(data)}"
    async with web.get(path, headers={"Range": "bytes=-10"}) as response:
        assert await response.read() == data[-10:]
    async with web.get(path, headers={"Range": f"bytes={len(data)}-"}) as response:
        assert response.status == 416
    for ignored in ("bytes=0-1,3-4", "chunks=1-2"):
        async with web.get(path, headers={"Range": ignored}) as response:
            assert (response.status, await response.read()) == (200, data)
    async with web.head(path) as response:
        assert response.headers["Content-Length"] == str(len(data))
    async with web.get("/api/v1/blobs/b3-none") as response:
        assert response.status == 404


@pytest.mark.parametrize("error", [ConnectionError("a disk caught fire"), Unavailable("no copy")])
async def test_an_interrupted_stream_never_looks_complete(web, whole_node, monkeypatch, error):
    """Nor does an error message appear among the bytes of the blob."""
    async with web.post("/api/v1/blobs", data=b"x" * 1_000_000) as response:
        blob = (await response.json())["id"]

    @asynccontextmanager
    async def broken(*_, **__):
        async def pieces():
            yield b"x" * 200_000
            raise error

        yield pieces()

    monkeypatch.setattr(whole_node.node.storage.blobs, "get", broken)
    received = bytearray()

    async def read():
        async with web.get(f"/api/v1/blobs/{blob}") as response:
            async for piece in response.content.iter_any():
                received.extend(piece)

    with pytest.raises(aiohttp.ClientError):
        await asyncio.wait_for(read(), 5)
    assert received == b"x" * len(received)


async def test_tags_are_appended_newest_first_and_repeats_are_harmless(web):
    change = {"urls": [["raw://1"]], "session": "s", "sequence": 1}
    for _ in range(2):
        async with web.post("/api/v1/tags/logs:a", json=change) as response:
            assert response.status == 200
    async with web.post("/api/v1/tags/logs:a", json={"urls": [["raw://2"]]}) as response:
        tag = await response.json()
    assert tag["urls"] == [["raw://2"], ["raw://1"]]
    body = {"urls": [["raw://x"]], "if_version": 1}
    async with web.put("/api/v1/tags/logs:a", json=body) as response:
        assert response.status == 409
    async with web.put("/api/v1/tags/logs:a", json=body | {"if_version": 2}) as response:
        assert (await response.json())["urls"] == [["raw://x"]]
    async with web.delete("/api/v1/tags/logs:a") as response:
        assert response.status == 204
    async with web.get("/api/v1/tags/logs:a") as response:
        assert response.status == 404


async def test_tags_are_listed_by_prefix_in_pages(web):
    for name in ("a:1", "a:2", "a:3", "b:1"):
        async with web.post(f"/api/v1/tags/{name}", json={"urls": []}):
            pass
    async with web.get("/api/v1/tags", params={"prefix": "a:", "limit": "2"}) as response:
        page = await response.json()
    assert (page["names"], page["next"]) == (["a:1", "a:2"], "a:2")
    async with web.get("/api/v1/tags", params={"prefix": "a:", "after": "a:2"}) as response:
        assert (await response.json())["names"] == ["a:3"]


async def test_tag_attributes_can_be_set_read_and_deleted(web):
    async with web.post("/api/v1/tags/t", json={"urls": []}):
        pass
    path = "/api/v1/tags/t/attributes"
    async with web.put(f"{path}/color", json={"value": "blue"}) as response:
        assert response.status == 200
    async with web.get(path) as response:
        assert await response.json() == {"attributes": {"color": "blue"}}
    async with web.get(f"{path}/color") as response:
        assert await response.json() == {"value": "blue"}
    async with web.delete(f"{path}/color") as response:
        assert response.status == 200
    async with web.get(f"{path}/color") as response:
        assert response.status == 404


async def test_a_text_is_chunked_into_a_tag(web):
    text = b"".join(b"line %d\n" % number for number in range(1000))
    async with web.post("/api/v1/tags/text/chunks", data=text) as response:
        answer = await response.json()
    assert response.status == 201
    stored = b""
    for blob in answer["blobs"]:
        async with web.get(f"/api/v1/blobs/{blob['id']}") as response:
            stored += text_of(io.BytesIO(await response.read())).read()
    assert stored == text
    async with web.get("/api/v1/tags/text") as response:
        urls = (await response.json())["urls"]
    assert urls == [[f"blob:{blob['id']}"] for blob in answer["blobs"]]


async def test_a_bug_becomes_a_500_without_details(web, whole_node, monkeypatch, caplog):
    monkeypatch.setattr(whole_node.node.storage.tags, "list", None)  # the bug
    async with web.get("/api/v1/tags") as response:
        problem = await response.json()
    assert (response.status, problem["title"]) == (500, "Internal error")
    assert "NoneType" not in problem["detail"]
    assert "request_failed" in caplog.text


async def test_unavailable_storage_is_a_503(web, whole_node, monkeypatch):
    async def too_few(*_, **__):
        raise TimeoutError("too few replicas respond")

    monkeypatch.setattr(whole_node.node.storage.tags, "append", too_few)
    async with web.post("/api/v1/tags/t", json={"urls": []}) as response:
        assert response.status == 503
        assert (await response.json())["detail"] == "too few replicas respond"
