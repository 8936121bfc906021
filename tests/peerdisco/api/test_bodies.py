"""Large JSON bodies: refused early, or processed without blocking the node."""

import asyncio
import io
import threading

import pytest

from peerdisco.api.storage import tags
from peerdisco_webui.http.wire import ITEMS_MAX, OFFLOAD_BYTES

JSON = {"Content-Type": "application/json"}


@pytest.mark.parametrize("path", ["/api/v1/tags/a", "/ddfs/tag/a"])
async def test_a_body_that_would_decode_to_gigabytes_is_refused(web, path):
    lists = b"[" + b"[]," * (ITEMS_MAX // 2) + b"[]]"
    body = lists if path.startswith("/ddfs") else b'{"urls":' + lists + b"}"
    async with web.post(path, data=io.BytesIO(body), headers=JSON) as response:
        assert response.status == 413
        assert "several requests" in await response.text()
    async with web.get("/api/v1/tags/a") as response:
        assert response.status == 404


async def test_a_long_list_of_blobs_does_not_block_other_requests(web, monkeypatch):
    """The check continues only after another request was answered."""
    served, check = threading.Event(), tags.stored_entries

    def patient(urls):
        assert served.wait(30)
        return check(urls)

    monkeypatch.setattr(tags, "stored_entries", patient)
    urls = [[f"raw://{number}"] for number in range(OFFLOAD_BYTES // 64)]

    async def append():
        async with web.post("/api/v1/tags/long", json={"urls": urls}) as response:
            assert response.status == 200
            assert (await response.json())["entries"] == len(urls)

    async def look():
        async with web.get("/healthz") as response:
            assert response.status == 200
        served.set()

    await asyncio.gather(append(), look())
