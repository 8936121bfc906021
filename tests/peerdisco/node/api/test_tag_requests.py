"""The REST API of tags beyond reading and writing: tokens, history, conditions, idempotency."""

import json
from typing import Any

import aiohttp
import pytest

from peerdisco_common.rest.errors import BadRequest, PreconditionFailed
from peerdisco_webui.http.conditions import check_match, expected_version, not_modified, range_holds
from tests.whole_node import two_nodes

TAGS = "/api/v1/tags"
TOKEN = "X-Peerdisco-Tag-Token"
OPERATION = "X-Peerdisco-Operation"


@pytest.fixture
def tag(request):
    """The path of a tag that only this test uses."""
    return f"{TAGS}/{request.node.name}"


async def status(web, method, path, **more):
    async with web.request(method, path, **more) as response:
        return response.status


async def test_a_protected_tag_needs_its_token_in_a_header(web, tag, caplog):
    caplog.set_level("DEBUG")
    mine = {TOKEN: "s%20%C3%A4"}
    assert await status(web, "POST", tag, json={"urls": [["raw://x"]]}, headers=mine) == 200
    async with web.get(tag, headers={TOKEN: "wrong"}) as response:
        problem = await response.json()
        assert (response.status, problem["type"]) == (401, "peerdisco:protected-tag")
        assert response.headers["WWW-Authenticate"] == TOKEN
    attempts: list[tuple[str, str, dict[str, Any] | None]] = [
        ("GET", tag, None),
        ("GET", f"{tag}/history", None),
        ("GET", f"{tag}/attributes", None),
        ("GET", f"{tag}/attributes/a", None),
        ("POST", tag, {"urls": []}),
        ("PUT", tag, {"urls": []}),
        ("PUT", f"{tag}/attributes/a", {"value": "v"}),
        ("DELETE", f"{tag}/attributes/a", None),
        ("GET", f"{tag}/tokens/read", None),
        ("PUT", f"{tag}/tokens/read", {"token": ""}),
        ("DELETE", f"{tag}/tokens/write", None),
        ("DELETE", tag, None),
    ]
    for method, path, body in attempts:
        for headers in ({}, {TOKEN: ""}, {TOKEN: "wrong"}):
            assert await status(web, method, path, json=body, headers=headers) == 401, path
    assert await status(web, "DELETE", f"{tag}/tokens/read", headers=mine) == 204
    async with web.get(tag) as response:
        text = await response.text()
    assert json.loads(text)["urls"] == [["raw://x"]]
    assert "ä" not in text
    assert "s ä" not in caplog.text
    assert await status(web, "PUT", f"{tag}/tokens/other", json={"token": "x"}) == 404


@pytest.mark.ci
async def test_history_is_newest_first(web, tag):
    ann = {"X-Peerdisco-User": "ann@here"}
    await status(web, "POST", tag, json={"urls": []}, headers=ann)
    await status(web, "PUT", f"{tag}/attributes/a", json={"value": "v"}, headers=ann)
    async with web.get(f"{tag}/history") as response:
        history = await response.json()
    assert (f"{TAGS}/{history['name']}", history["owner"]) == (tag, "ann@here")
    assert [event["what"] for event in history["events"]] == ["attribute", "append"]


@pytest.mark.ci
async def test_a_client_without_a_user_header_is_recorded_by_address(web, tag):
    await status(web, "POST", tag, json={"urls": []})
    await status(web, "POST", "/ddfs/tag/disco", json=[], headers={"X-Peerdisco-User": ""})
    for path in (tag, f"{TAGS}/disco"):
        async with web.get(path) as response:
            assert (await response.json())["owner"] == "anonymous@127.0.0.1"


async def test_a_deleted_tag_can_be_restored_unless_deleted_for_good(web, tag):
    async def deleted():
        prefix = tag.rpartition("/")[2]
        async with web.get(TAGS, params={"deleted": "1", "prefix": prefix}) as response:
            return [f"{TAGS}/{name}" for name in (await response.json())["names"]]

    await status(web, "POST", tag, json={"urls": [["raw://x"]]})
    assert await status(web, "POST", f"{tag}/undelete") == 409
    assert await status(web, "DELETE", tag) == 204
    assert await deleted() == [tag]
    async with web.post(f"{tag}/undelete") as response:
        assert (response.status, (await response.json())["urls"]) == (200, [["raw://x"]])
    for value in ("True", "maybe", ""):
        assert await status(web, "DELETE", f"{tag}?now={value}") == 204
        assert await status(web, "POST", f"{tag}/undelete") == 200
    assert await status(web, "DELETE", f"{tag}?now=1") == 204
    assert await deleted() == []
    assert await status(web, "POST", f"{tag}/undelete") == 404


@pytest.mark.ci
async def test_a_repeated_change_is_applied_once(web, tag):
    for number, (method, path, body) in enumerate(
        [("POST", tag, {"urls": [["raw://x"]]}), ("PUT", tag, {"urls": [["raw://y"]]})]
    ):
        headers = {OPERATION: f"me/{number}"}
        versions = []
        for _ in range(2):
            async with web.request(method, path, json=body, headers=headers) as response:
                versions.append((await response.json())["version"])
        assert versions == [number + 1, number + 1]
    assert await status(web, "PUT", f"{tag}/attributes/a", json={"value": "v"}) == 200
    for wrong in ("me", "me/x", "me/-1", "/1", "a b/1", "x" * 65 + "/1"):
        headers = {OPERATION: wrong}
        assert await status(web, "POST", tag, json={"urls": []}, headers=headers) == 400


@pytest.mark.quick
async def test_tags_are_read_and_written_under_conditions(web, tag):
    body = {"urls": [["raw://x"]]}
    assert await status(web, "PUT", tag, json=body, headers={"If-Match": '"1"'}) == 412
    new = {"If-None-Match": "*"}
    assert await status(web, "PUT", tag, json=body, headers=new) == 200
    assert await status(web, "PUT", tag, json=body, headers=new) == 412
    async with web.get(tag) as response:
        etag = response.headers["ETag"]
    assert etag == '"1"'
    async with web.get(tag, headers={"If-None-Match": f'"7", W/{etag}'}) as response:
        assert (response.status, response.headers["ETag"]) == (304, etag)
    assert await status(web, "GET", tag, headers={"If-None-Match": '"7"'}) == 200
    assert await status(web, "GET", tag, headers={"If-Match": '"7"'}) == 412
    assert await status(web, "PUT", tag, json=body, headers={"If-Match": etag}) == 200
    assert await status(web, "PUT", tag, json=body, headers={"If-Match": etag}) == 412
    assert await status(web, "DELETE", tag, headers={"If-Match": etag}) == 412
    assert await status(web, "POST", tag, json=body, headers={"If-Match": etag}) == 412
    assert await status(web, "POST", tag, json=body, headers={"If-Match": '"2"'}) == 200
    assert await status(web, "POST", tag, json=body | {"if_version": 2}) == 409
    for path, sent in (
        (f"{tag}/attributes/a", {"value": "v"}),
        (f"{tag}/tokens/read", {"token": ""}),
    ):
        assert await status(web, "PUT", path, json=sent, headers={"If-Match": '"3"'}) == 400
    assert await status(web, "DELETE", tag, headers={"If-Match": '"3"'}) == 204
    for wrong in ("*", "1", '"1", "2"', 'W/"1"', '"x"', '"' + "9" * 19 + '"'):
        assert await status(web, "PUT", tag, json=body, headers={"If-Match": wrong}) == 400


async def test_a_stale_answer_has_no_etag():
    headers = {"X-Peerdisco": "1"}
    with two_nodes() as (first, second):
        async with aiohttp.ClientSession(f"http://{first.address}", headers=headers) as web:
            assert await status(web, "POST", f"{TAGS}/t", json={"urls": []}) == 200
            second.close()
            async with web.get(
                f"{TAGS}/t?stale_ok=1", headers={"If-None-Match": '"1"'}
            ) as response:
                assert (response.status, (await response.json())["stale"]) == (200, True)
                assert "ETag" not in response.headers


@pytest.mark.ci
async def test_blobs_are_read_under_conditions(web):
    async with web.post("/api/v1/blobs", data=b"0123456789") as response:
        blob = (await response.json())["id"]
    path, etag = f"/api/v1/blobs/{blob}", f'"{blob}"'
    async with web.get(path, headers={"If-None-Match": etag}) as response:
        assert (response.status, response.headers["ETag"]) == (304, etag)
        assert await response.read() == b""
    assert await status(web, "GET", path, headers={"If-Match": '"other"'}) == 412
    for holds, expected in ((etag, (206, b"23")), ('"other"', (200, b"0123456789"))):
        headers = {"Range": "bytes=2-3", "If-Range": holds}
        async with web.get(path, headers=headers) as response:
            assert (response.status, await response.read()) == expected
    async with web.head(path, headers={"Range": "bytes=2-3"}) as response:
        assert (response.status, response.headers["Content-Length"]) == (200, "10")


@pytest.mark.quick
def test_conditions_follow_the_rfc():
    assert not not_modified({}, "1")
    assert not_modified({"If-None-Match": "*"}, "1")
    assert not_modified({"If-None-Match": ' "0" , W/"1"'}, "1")
    assert not not_modified({"If-None-Match": '"10"'}, "1")
    check_match({"If-Match": '"0","1"'}, "1")
    check_match({"If-Match": "*"}, "1")
    with pytest.raises(PreconditionFailed):
        check_match({"If-Match": 'W/"1"'}, "1")
    assert range_holds({}, "1")
    assert not range_holds({"If-Range": 'W/"1"'}, "1")
    assert not range_holds({"If-Range": "Wed, 25 Nov 2026 10:00:00 GMT"}, "1")
    assert expected_version({}) is None
    assert expected_version({"If-None-Match": "*"}) == 0
    assert expected_version({"If-Match": '"12"'}) == 12
    for header in ("1", '"1', '"1" "2"', ",".join(['"x"'] * 101)):
        with pytest.raises(BadRequest):
            not_modified({"If-None-Match": header}, "1")


@pytest.mark.ci
async def test_a_url_of_disco_for_a_blob_is_stored_with_the_blobs_own_url(web, tag):
    async with web.post("/api/v1/blobs", data=b"notes") as response:
        blob = (await response.json())["id"]
    disco = f"disco://host/ddfs/vol0/blob/{blob}/notes.txt$1-2-3"
    for send in (web.post, web.put):
        async with send(tag, json={"urls": [[disco]]}) as response:
            assert response.status == 200, await response.text()
        async with web.get(tag) as response:
            assert (await response.json())["urls"][0] == [f"blob:{blob}", disco]
