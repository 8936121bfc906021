"""Disco's REST interface, as its programs use it."""

import asyncio
import base64
import errno
import json
import re
from unittest.mock import AsyncMock
from urllib.parse import quote

import aiohttp
import pytest

from peerdisco_common.rest.errors import OverQuota, StorageFull, TooLarge, Unavailable
from peerdisco_common.rest.messages import MemberState, MemberView
from peerdisco_dht import TagPage
from peerdisco_webui import Access, by_token
from tests.whole_node import two_nodes

pytestmark = pytest.mark.ci

OURS = {"X-Peerdisco": "1"}


def member(name, state=MemberState.ALIVE, **more):
    return MemberView(id=name, name=name, address="", state=state, storage=True, **more)


@pytest.fixture
async def disco(whole_node):
    """A client that sends what Disco's Python client sends, without headers of peerdisco."""
    async with aiohttp.ClientSession(
        f"http://{whole_node.address}", skip_auto_headers=["Content-Type"]
    ) as client:
        yield client


def subject(whole_node, path):
    """The object that handles a path."""
    return next(one.handler.__self__ for one in whole_node.node.api.routes() if one.path == path)


async def entries(disco, tag):
    """The entries of the tag as peerdisco's own API returns them."""
    return (await ask(disco, "GET", f"/api/v1/tags/{tag}"))[1]["urls"]


async def ask(client, method, path, body=None, token=None):
    """Status and decoded body: JSON if it is JSON, else text."""
    headers = {}
    if token is not None:
        headers["Authorization"] = "Basic " + base64.b64encode(f"token:{token}".encode()).decode()
    data = body if isinstance(body, bytes) or body is None else json.dumps(body)
    async with client.request(method, path, data=data, headers=headers) as response:
        is_json = response.content_type == "application/json"
        return response.status, await (response.json() if is_json else response.text())


async def test_a_blob_is_pushed_tagged_and_read(disco):
    status, [place] = await ask(disco, "GET", "/ddfs/new_blob/log-1?replicas=1&exclude=gone")
    assert status == 200
    assert re.fullmatch(
        r"http://127\.0\.0\.1:\d+/ddfs/log-1\$[0-9a-f]+-[0-9a-f]+-[0-9a-f]+\?.*", place
    )
    status, url = await ask(disco, "PUT", place[place.index("/ddfs") :], b"one\ntwo\n")
    assert status == 201
    blob = url.split("/")[6]
    assert blob.startswith("b3-")
    name = place[place.index("log-1") : place.index("?")]
    assert url == f"disco://127.0.0.1/ddfs/vol0/blob/{blob}/{name}"
    path = url.removeprefix("disco://127.0.0.1")
    async with disco.get(path, headers={"Range": "bytes=4-10485759"}) as response:
        assert (response.status, await response.read()) == (206, b"two\n")
        assert response.headers["Content-Range"] == "bytes 4-7/8"
        assert name in response.headers["Content-Disposition"]
    assert (await ask(disco, "POST", "/ddfs/tag/logs", [[url, url]]))[0] == 200
    assert await entries(disco, "logs") == [[f"blob:{blob}", url]]
    _, tag = await ask(disco, "GET", "/ddfs/tag/logs")
    assert tag["urls"] == [[url]]
    # Other programs tag the blob by its own URL; Disco's read it all the same.
    await ask(disco, "PUT", "/ddfs/tag/logs", [[f"blob:{blob}"], ["raw://x"], ["tag://logs"]])
    _, tag = await ask(disco, "GET", "/ddfs/tag/logs")
    unnamed = f"disco://127.0.0.1/ddfs/vol0/blob/{blob}/{blob}$0-0-0"
    assert tag["urls"] == [[unnamed], ["raw://x"], ["tag://logs"]]
    await ask(disco, "PUT", "/ddfs/tag/logs", [[unnamed]])
    assert await entries(disco, "logs") == [[f"blob:{blob}"]]


@pytest.mark.quick
async def test_an_excluded_node_is_not_offered_again(disco, whole_node, monkeypatch):
    listed = [
        member("node-a", me=True, free_bytes=1),
        member("node-b", http="10.0.0.2:8989", free_bytes=2),
        member("node-c", http="10.0.0.3:8989", free_bytes=3, space="read-only"),
        member("node-d", http="10.0.0.4:8989", free_bytes=4, state=MemberState.DEAD),
    ]
    monkeypatch.setattr(subject(whole_node, "/ddfs/new_blob/{name}"), "_members", lambda: listed)

    async def place(query):
        status, answer = await ask(disco, "GET", f"/ddfs/new_blob/x?{query}")
        return answer[0].split("/")[2] if status == 200 else (status, answer)

    assert (await place("exclude=")).startswith("127.0.0.1:")
    assert await place("exclude=127.0.0.1&replicas=3") == "10.0.0.2:8989"
    assert await place("exclude=127.0.0.1,10.0.0.2") == "10.0.0.3:8989"
    assert await place("include=node-b") == "10.0.0.2:8989"
    none = (403, "Not enough nodes for replicas.")
    assert await place("exclude=127.0.0.1,10.0.0.2,node-c") == none
    assert await place("include=10.0.0.4") == none
    assert await place("replicas=4") == none


async def test_unsatisfiable_ranges_are_ignored(disco):
    for data, wanted, status, expected in (
        (b"", "bytes=0-10485759", 200, b""),
        (b"one\n", "bytes=0-10485759", 206, b"one\n"),
        (b"one\n", "bytes=4-", 200, b"one\n"),
        (b"one\n", "bytes=4-3", 200, b"one\n"),
        (b"one\n", "bytes=0-0,2-2", 200, b"one\n"),
    ):
        _, url = await ask(disco, "PUT", "/ddfs/x$1", data)
        path = url.removeprefix("disco://127.0.0.1")
        for address in (path, f"/proxy/node-b/GET{path}"):
            async with disco.get(address, headers={"Range": wanted}) as response:
                assert (response.status, await response.read()) == (status, expected), wanted
        async with disco.head(path, headers={"Range": wanted}) as response:
            assert (response.status, response.content_length) == (200, len(data))


@pytest.mark.quick
async def test_urls_that_a_write_returns_are_readable_until_the_next_write(disco):
    _, [first] = await ask(disco, "PUT", "/ddfs/tag/written", [["raw://a"]], token="s")
    path = first.removeprefix("disco://127.0.0.1")
    status, tag = await ask(disco, "GET", path, token="s")
    assert (status, tag["urls"], first.endswith(tag["id"])) == (200, [["raw://a"]], True)
    assert await ask(disco, "GET", path) == (401, "Incorrect or missing token.")
    await ask(disco, "POST", "/ddfs/tag/written", [["raw://b"]], token="s")
    assert await ask(disco, "GET", path, token="s") == (404, "Tag not found.")


async def test_a_tag_has_the_format_of_disco(disco):
    status, [incarnation] = await ask(disco, "POST", "/ddfs/tag/look", [["raw://a"], ["raw://b"]])
    stamp = r"look\$[0-9a-f]+-[0-9a-f]+-[0-9a-f]+"
    assert status == 200
    assert re.fullmatch(rf"disco://127\.0\.0\.1/ddfs/vol0/tag/00/{stamp}", incarnation)
    await ask(disco, "POST", "/ddfs/tag/look?update=1", [["raw://b"], ["raw://c"]])
    await ask(disco, "POST", "/ddfs/tag/look?update=&delayed=1", [["raw://c"]])
    _, tag = await ask(disco, "GET", "/ddfs/tag/look")
    assert re.fullmatch(stamp, tag.pop("id"))
    assert re.fullmatch(r"\d{4}/\d\d/\d\d \d\d:\d\d:\d\d", tag.pop("last-modified"))
    assert tag == {
        "version": 1,
        "urls": [["raw://c"], ["raw://c"], ["raw://a"], ["raw://b"]],
        "user-data": {},
    }
    for name in ("data:log:1", "data:log:2", "data:x"):
        await ask(disco, "POST", f"/ddfs/tag/{name}", [])
    _, names = await ask(disco, "GET", "/ddfs/tags")
    assert [name for name in names if name.startswith(("data", "look"))] == [
        "data:log:1",
        "data:log:2",
        "data:x",
        "look",
    ]
    for prefix in ("data:log", "data/log", "data%2Flog", "data/log/1"):
        _, names = await ask(disco, "GET", f"/ddfs/tags/{prefix}")
        assert names == ["data:log:1", "data:log:2"][: 1 if prefix.endswith("1") else 2]
    assert await ask(disco, "DELETE", "/ddfs/tag/look") == (200, "deleted")
    assert await ask(disco, "DELETE", "/ddfs/tag/look") == (200, "deleted")
    assert await ask(disco, "GET", "/ddfs/tag/look") == (404, "Tag not found.")


@pytest.mark.quick
async def test_an_incomplete_list_of_tags_is_an_error(disco, whole_node, monkeypatch):
    async def partly(*_, **__):
        return TagPage(("a",), None, (7, 11))

    monkeypatch.setattr(whole_node.node.storage.tags, "list", partly)
    status, text = await ask(disco, "GET", "/ddfs/tags/")
    assert (status, text) == (500, "Internal server error: too_many_failed_nodes")


@pytest.mark.quick
async def test_attributes_and_urls_are_read_and_written(disco):
    await ask(disco, "POST", "/ddfs/tag/attributes", [["raw://a"]])
    assert (await ask(disco, "PUT", "/ddfs/tag/attributes/colour", "red"))[0] == 200
    assert await ask(disco, "GET", "/ddfs/tag/attributes/colour") == (200, "red")
    assert (await ask(disco, "GET", "/ddfs/tag/attributes"))[1]["user-data"] == {"colour": "red"}
    assert await ask(disco, "DELETE", "/ddfs/tag/attributes/colour") == (200, "deleted")
    assert await ask(disco, "DELETE", "/ddfs/tag/attributes/colour") == (200, "deleted")
    assert await ask(disco, "GET", "/ddfs/tag/attributes/colour") == (
        404,
        "Tag attribute not found.",
    )
    assert (await ask(disco, "PUT", "/ddfs/tag/attributes/ddfs:urls", [["raw://b"]]))[0] == 200
    assert await ask(disco, "GET", "/ddfs/tag/attributes/ddfs:urls") == (200, [["raw://b"]])
    assert await ask(disco, "DELETE", "/ddfs/tag/gone/x") == (404, "Tag not found.")


@pytest.mark.quick
async def test_tokens_are_read_from_basic_authorization(disco):
    wrong = (401, "Incorrect or missing token.")
    await ask(disco, "POST", "/ddfs/tag/tokens", [["raw://a"]], token="s:3")
    for method, path, body in (
        ("GET", "/ddfs/tag/tokens", None),
        ("GET", "/ddfs/tag/tokens/ddfs:urls", None),
        ("POST", "/ddfs/tag/tokens", []),
        ("PUT", "/ddfs/tag/tokens", []),
        ("DELETE", "/ddfs/tag/tokens", None),
        ("PUT", "/ddfs/tag/tokens/ddfs:read-token", "x"),
    ):
        for token in (None, "", "wrong"):
            assert await ask(disco, method, path, body, token) == wrong
    assert (await ask(disco, "GET", "/ddfs/tag/tokens", token="s:3"))[0] == 200
    assert (await ask(disco, "PUT", "/ddfs/tag/tokens/ddfs:write-token", "w", "s:3"))[0] == 200
    for kind, token in (("write", "w"), ("read", "s:3")):
        told = await ask(disco, "GET", f"/ddfs/tag/tokens/ddfs:{kind}-token", token="w")
        assert told == (200, token)
    assert await ask(disco, "GET", "/ddfs/tag/tokens/ddfs:write-token", token="s:3") == wrong
    assert await ask(disco, "DELETE", "/ddfs/tag/tokens/ddfs:write-token", token="w") == (
        200,
        "deleted",
    )
    assert await ask(disco, "GET", "/ddfs/tag/tokens/ddfs:write-token", token="s:3") == (200, None)


@pytest.mark.quick
async def test_a_cluster_token_in_basic_authorization_is_not_used_as_a_tag_token(
    whole_node, monkeypatch
):
    def verify(token):
        return Access.ADMIN if token == "cluster" else Access.PUBLIC

    monkeypatch.setattr(subject(whole_node, "/ddfs/tag/{name}"), "_verify", verify)
    async with whole_node.client(whole_node.app(authorize=by_token(verify))) as client:
        assert (await ask(client, "POST", "/ddfs/tag/people", b"[]", "cluster"))[0] == 200
        status, tag = await ask(client, "GET", "/api/v1/tags/people", token="cluster")
        assert (status, tag["read_protected"], tag["write_protected"]) == (200, False, False)
        assert (await ask(client, "GET", "/ddfs/tag/people", token="other"))[0] == 401


async def test_garbage_collection_is_reported_in_the_format_of_disco():
    with two_nodes() as (node, _):
        async with aiohttp.ClientSession(f"http://{node.address}", headers=OURS) as disco:
            assert await ask(disco, "GET", "/ddfs/ctrl/gc_status") == (200, "")
            assert await ask(disco, "GET", "/ddfs/ctrl/gc_stats") == (200, "")
            assert await ask(disco, "POST", "/ddfs/tag/t", [["raw://x"]])
            assert await ask(disco, "POST", "/ddfs/ctrl/gc_start") == (200, "GC has started")
            assert (await ask(disco, "GET", "/ddfs/ctrl/gc_start"))[0] == 405
            curl = {"User-Agent": "curl/7.88"}
            async with disco.get("/ddfs/ctrl/gc_start", headers=curl) as response:
                assert response.status == 200
            stats = await collected(disco)
            assert re.fullmatch(r"\d{4}/\d\d/\d\d \d\d:\d\d:\d\d", stats["timestamp"])
            assert stats["stats"]["Tags kept"][0] >= 1
            kinds = {"Tags kept", "Tags deleted", "Blobs kept", "Blobs deleted"}
            assert set(stats["stats"]) == kinds
            assert await ask(disco, "GET", "/ddfs/ctrl/safe_gc_blacklist") == (200, [])
            drain = {"action": "drain", "node": "node-b"}
            async with disco.post("/api/v1/layout", json=drain) as response:
                assert response.status == 200
            assert await ask(disco, "GET", "/ddfs/ctrl/safe_gc_blacklist") == (200, ["node-b"])
            async with disco.post("/api/v1/gc", json={"action": "dry_run"}) as response:
                assert response.status == 200, await response.text()
            assert set(await collected(disco)) == {"stats"}, "the date of a dry run is not known"


async def collected(disco):
    """The report of the running collection, once it has ended."""
    while True:
        stats = (await ask(disco, "GET", "/ddfs/ctrl/gc_stats"))[1]
        if stats:
            return stats
        await asyncio.sleep(0.02)


@pytest.mark.parametrize(
    ("method", "path", "body", "status", "text"),
    [
        ("GET", "/ddfs/new_blob/a.b", None, 403, "Invalid tag"),
        ("GET", "/ddfs/new_blob/x?replicas=4", None, 403, "Not enough nodes for replicas."),
        ("PUT", "/ddfs/log-1", b"x", 403, "Invalid blob name"),
        ("PUT", "/ddfs/" + quote("../../etc$1", safe=""), b"x", 403, "Invalid blob name"),
        ("GET", "/ddfs/tag/no%20such", None, 403, "Invalid tag"),
        ("GET", "/ddfs/tag/%2B" + "deleted", None, 403, "Invalid tag"),
        ("GET", "/ddfs/tag/" + "x" * 512, None, 403, "Invalid tag"),
        ("POST", "/ddfs/tag/t", b"{", 403, "Invalid request body."),
        ("POST", "/ddfs/tag/t", b"\xff", 403, "Invalid request body."),
        ("POST", "/ddfs/tag/t", {"urls": []}, 403, "Invalid url object"),
        ("POST", "/ddfs/tag/t", ["raw://x"], 403, "Invalid url object"),
        ("POST", "/ddfs/tag/t", [[]], 403, "Invalid url object"),
        ("POST", "/ddfs/tag/t", [["two\nlines"]], 403, "Invalid url object"),
        ("PUT", "/ddfs/tag/t/a", {"a": 1}, 403, "Invalid attribute key or value"),
        ("PUT", "/ddfs/tag/t/" + "a" * 1025, "v", 403, "Attribute name too big."),
        ("PUT", "/ddfs/tag/t/a", "v" * 4097, 403, "Attribute value too big."),
        ("PUT", "/ddfs/tag/t/ddfs:other", "v", 404, "Tag attribute not found."),
        ("DELETE", "/ddfs/tag/t/ddfs:urls", None, 403, "Invalid attribute key or value"),
        (
            "GET",
            "/ddfs/vol0/blob/b3-none/x$1",
            None,
            404,
            "invalid blob id 'b3-none': expected b3- and 64 hexadecimal digits",
        ),
        (
            "GET",
            "/ddfs/vol0/blob/b3-none/" + quote("../x", safe=""),
            None,
            403,
            "Invalid blob name",
        ),
    ],
)
async def test_errors_have_the_texts_of_disco(disco, method, path, body, status, text):
    await ask(disco, "POST", "/ddfs/tag/t", [])
    assert await ask(disco, method, path, body) == (status, text)


@pytest.mark.parametrize(
    ("error", "status", "text"),
    [
        (OverQuota("the quota is 10 bytes"), 403, "the quota is 10 bytes"),
        (StorageFull("no space here"), 507, "no space here"),
        (OSError(errno.ENOSPC, "full"), 507, "the disk of this node is full; nothing was stored"),
        (TooLarge("at most 7 bytes"), 413, "at most 7 bytes"),
        (Unavailable("too few"), 503, "Temporary server error. Try again."),
        (KeyError("x"), 500, "internal error in peerdisco; see the node's log for details"),
    ],
)
async def test_every_error_is_one_line(disco, whole_node, monkeypatch, error, status, text):
    async def fail(*_, **__):
        raise error

    monkeypatch.setattr(whole_node.node.storage, "put", fail)  # no space, and the like
    for path in ("/ddfs/x$1", "/proxy/node-b/PUT/ddfs/x$1"):
        code, line = await ask(disco, "PUT", path, b"x")
        assert (code, line.partition(". Space is short on node-a")[0]) == (status, text)
        assert "\n" not in line


@pytest.mark.ci
@pytest.mark.parametrize(
    ("error", "has_hint"),
    [(OSError(errno.ENOSPC, "full"), True), (StorageFull("no space here"), False)],
    ids=["file system", "peerdisco"],
)
async def test_a_disk_that_is_full_despite_free_space_may_lack_inodes(
    disco, whole_node, monkeypatch, error, has_hint
):
    monkeypatch.setattr(whole_node.node.storage, "put", AsyncMock(side_effect=error))
    code, line = await ask(disco, "PUT", "/ddfs/x$1", b"x")
    assert code == 507
    assert ("run out of inodes or quota instead: check `df -i`" in line) is has_hint


@pytest.mark.quick
async def test_unknown_paths_are_refused_in_one_line(disco):
    assert await ask(disco, "GET", "/ddfs/no/such") == (404, "page not found")
    async with disco.post("/ddfs/tags") as response:
        assert (response.status, response.content_type) == (404, "text/plain")
        assert "GET" in response.headers["Allow"]


@pytest.mark.quick
async def test_a_missing_majority_is_a_temporary_error(disco, whole_node, monkeypatch):
    async def too_few(*_, **__):
        raise TimeoutError("too few replicas respond")

    monkeypatch.setattr(whole_node.node.storage.tags, "append", too_few)
    assert await ask(disco, "POST", "/ddfs/tag/t", []) == (
        503,
        "Temporary server error. Try again.",
    )


async def test_a_tag_takes_any_text_as_an_entry(disco):
    given = [["a word"], ["/a/path"], ["text:itself"], ["raw://x"]]
    assert 200 == (await ask(disco, "PUT", "/ddfs/tag/notes", given))[0]
    assert given == (await ask(disco, "GET", "/ddfs/tag/notes"))[1]["urls"]
