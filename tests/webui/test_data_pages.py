"""Pages of tags on a whole node."""

import asyncio
import re
from unittest.mock import AsyncMock, patch

import pytest

from peerdisco.node.api.exports import ExportsApi
from peerdisco_dht.capacity import tree
from peerdisco_dht.capacity.usage import Usage
from peerdisco_webui import tag_levels
from peerdisco_webui.pages.frame import REFRESH_HEADER
from tests.webui.stored_data import page, tag


def rows(html):
    return re.findall('<tr id="tag-([^"]+)"', html)


async def test_tags_are_a_tree_with_the_data_of_jobs_in_it(web):
    for name in ("a", "disco:job:j@1", "disco:results:j@1", "log", "log:1"):
        await tag(web, name)
    assert ["a", "disco:", "log", "log:"] == rows(await page(web, "/data", "5 tags"))
    assert ["disco:job:", "disco:results:"] == rows(await page(web, "/data?prefix=disco:"))


@pytest.mark.ci
async def test_the_data_page_shows_sizes_sorts_and_pages(web):
    async with web.post("/api/v1/blobs", data=b"x" * 1500) as response:
        url = f"blob:{(await response.json())['id']}"
    names = [f"logs:{number:02}" for number in range(60)]
    for name in names:
        await tag(web, name, *[url] * (name == "logs:55"))
    html = await page(web, "/data?prefix=logs:", "60 tags, 1.5 kB")
    assert names[:50] == rows(html)
    assert "after=logs%3A49" in html
    assert names[50:] == rows(await page(web, "/data?prefix=logs:&after=logs:49"))
    assert "logs:55" == rows(await page(web, "/data?prefix=logs:&sort=size"))[0]


@pytest.mark.quick
@pytest.mark.parametrize("sort", ["name", "size"])
async def test_an_open_tab_shows_changes_without_counting_again(web, monkeypatch, sort):
    """Also behind more large folders than one listing skips."""
    monkeypatch.setattr(tag_levels, "NAMES_PER_CALL", 1)
    monkeypatch.setattr(tree, "FRESH_S", 1e6)
    for name in (*(f"{folder}:{n}" for folder in "abcde" for n in "12"), "old"):
        await tag(web, f"{sort}:{name}")
    path = f"/data?prefix={sort}:&sort={sort}"
    await page(web, path, "11 tags")
    await tag(web, f"{sort}:new")
    async with web.delete(f"/api/v1/tags/{sort}:old", json={}) as response:
        assert response.status == 204
    html = await page(web, path, "11 tags", **{REFRESH_HEADER: "1"})
    assert ["a:", "b:", "c:", "d:", "e:", "new"] == sorted(row[5:] for row in rows(html))
    assert "not counted yet" in html


@pytest.mark.ci
async def test_names_are_there_before_the_first_count_ends(web, monkeypatch):
    async def never(*_, **options):
        await asyncio.Event().wait()

    monkeypatch.setattr(Usage, "page", never)
    for name in ("slow-a:1", "slow-a:2", "slow-b"):
        await tag(web, name)
    html = await page(web, "/data?prefix=slow&sort=size", 'id="tag-slow-b"')
    assert ["slow-a:", "slow-b"] == rows(html)
    assert "Counting sizes" in html


async def test_a_tag_with_a_write_token_says_so_and_has_no_button(web):
    await tag(web, "kept")
    async with web.put("/api/v1/tags/kept/tokens/write", json={"token": "s"}) as response:
        assert response.status == 204
    html = await page(web, "/data/kept")
    assert "requires its write token" in html
    assert ">Delete<" not in html


@pytest.mark.quick
async def test_the_page_of_a_protected_tag_causes_no_password_dialogue(web):
    headers = {"X-Peerdisco-Tag-Token": "s3cret"}
    body = {"urls": [["raw://concealed"]]}
    async with web.post("/api/v1/tags/secret", json=body, headers=headers) as response:
        assert response.status == 200
    async with web.get("/data/secret", headers={"Accept": "text/html"}) as response:
        page = await response.text()
        assert (response.status, response.content_type) == (401, "text/html")
        assert "WWW-Authenticate" not in response.headers
    assert "read token" in page
    assert "concealed" not in page
    async with web.get("/data", headers={"Accept": "text/html"}) as response:
        assert response.status == 200


async def test_an_unchanged_page_is_not_sent_again(web):
    async with web.get("/data") as response:
        etag = response.headers["ETag"]
    async with web.get("/data", headers={"If-None-Match": etag}) as response:
        assert response.status == 304
        assert await response.read() == b""


@pytest.mark.ci
async def test_a_folder_with_one_tag_leads_straight_to_it(web):
    for name in ("deep:a:b:c", "deep:d:1", "deep:d:2"):
        await tag(web, name)
    html = await page(web, "/data?prefix=deep:")
    assert '<a href="/data/deep%3Aa%3Ab%3Ac">a:b:c</a>' in html
    assert 'href="/data?prefix=deep%3Ad%3A">d:</a>' in html


@pytest.mark.ci
async def test_links_are_shown_without_their_credentials(web):
    await tag(web, "links", "https://ada:s3cret@example.org/a?key=s3cret", "tag://a:s3cret@/other")
    html = await page(web, "/data/links")
    assert "s3cret" not in html
    assert "example.org/a" in html
    assert 'href="/data/other"' in html


@pytest.mark.quick
async def test_the_files_of_one_upload_are_one_change(web):
    for name in "abc":
        async with web.post(f"/api/v1/tags/three/files?name={name}", data=name) as response:
            assert response.status == 201
    assert ["3 entries"] == re.findall("added ([^<]+)", await page(web, "/data/three"))


@pytest.mark.quick
async def test_an_open_tab_does_not_count_copies_at_each_refresh(web, monkeypatch):
    await tag(web, "counted")
    monkeypatch.setattr("peerdisco_webui.pages.data.RECOUNT_SOON_S", 1e6)
    await page(web, "/data/counted")
    monkeypatch.setattr(ExportsApi, "copies", count := AsyncMock(side_effect=OSError))
    await page(web, "/data/counted", **{REFRESH_HEADER: "1"})
    count.assert_not_called()
    await page(web, "/data/counted", "not known now")


async def test_a_tag_shows_the_copies_that_exist(nodes):
    async with nodes[0].client(nodes[0].app(), headers={"X-Peerdisco": "1"}) as web:
        urls = []
        for number in range(3):
            async with web.post("/api/v1/blobs?durability=all", data=f"copy {number}") as response:
                urls.append(f"blob:{(await response.json())['id']}")
        await tag(web, "copied", *urls)
        assert "too few nodes" in await page(web, "/data/copied", ">2 of 3<")

        store = nodes[1].node.storage._blob_store
        with patch.object(store, "has_healthy_replica", lambda blob: blob not in urls[1]):
            assert "see repair" in await page(web, "/data/copied", 'class="bad">1 of 3<')
            async with web.put(
                "/api/v1/tags/copied/attributes/ddfs:replicas", json={"value": "2"}
            ) as response:
                assert response.status == 200
            async with web.get("/api/v1/tags/copied/copies") as response:
                found = await response.json()
        assert [2, 3, 1, 1] == [found[key] for key in ("wanted", "blobs", "fewest", "lacking")]


async def test_the_tag_of_a_job_leads_to_the_job_instead_of_a_button(web):
    for name in ("disco:input:j@1:2", "disco:results:j@1:2"):
        await tag(web, name)
    html = await page(web, "/data/disco:input:j@1:2")
    assert 'href="/jobs/j%401%3A2"' in html
    assert ">Delete<" not in html
    assert ">Delete<" in await page(web, "/data/disco:results:j@1:2"), "no purge deletes it"
