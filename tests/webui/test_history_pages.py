"""The history of a tag in the web UI."""

import html
import json
import re

import pytest

from peerdisco_webui.pages import tag_history
from tests.webui.stored_data import page, tag

pytestmark = pytest.mark.ci


async def test_a_button_reverts_unless_the_page_is_outdated(web):
    await tag(web, "a", "raw://1")
    await tag(web, "a", "raw://2")
    button = r'data-path="([^"]+/revert)"[^>]+data-question=[^>]+data-body="([^"]+)"'
    [(path, body)] = re.findall(button, await page(web, "/data/a"))
    for status in (200, 409):
        async with web.post(path, json=json.loads(html.unescape(body))) as response:
            assert response.status == status
    assert "reverted to version 1" in await page(web, "/data/a/history")
    async with web.delete("/api/v1/tags/a/versions") as response:
        assert response.status == 204
    assert not re.findall(button, await page(web, "/data/a/history"))


async def test_pages_list_every_kept_version(web, monkeypatch):
    monkeypatch.setattr(tag_history, "VERSIONS_PER_PAGE", 35)
    for number in range(40):
        await tag(web, "long", f"raw://{number}")
    newest = await page(web, "/data/long/history")
    [older] = re.findall('href="([^"]+)">Older', newest)
    listed = re.findall(r'id="version-(\d+)"', newest + await page(web, older))
    assert list(map(int, listed)) == list(range(40, 0, -1))
