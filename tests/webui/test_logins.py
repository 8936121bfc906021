"""A login link works once; the session has the rights of its token."""

import re
import time
from dataclasses import replace

import aiohttp
import pytest

from peerdisco_webui import Access

pytestmark = pytest.mark.ci

PAGE = {"Accept": "text/html", "Sec-Fetch-Mode": "navigate", "Sec-Fetch-Site": "none"}
FETCH = {"Sec-Fetch-Mode": "cors", "Sec-Fetch-Site": "same-origin"}
WRITE = {"X-Peerdisco": "1"}


class Clock:
    now = 0.0


@pytest.fixture
def clock(whole_node, monkeypatch):
    """Moves both of the node's clocks for logins ahead."""
    clock, node = Clock(), whole_node.node
    monkeypatch.setattr(node.api.tokens.logins, "_now", lambda: clock.now)
    machine = replace(node.machine, wall_time=lambda: time.time() + clock.now)
    monkeypatch.setattr(node.access, "_machine", machine)
    return clock


@pytest.fixture
async def person(whole_node, clock):
    """A browser that is not logged in: it keeps cookies."""
    policy = whole_node.node.access.policy()

    def verify(token):
        return Access.ADMIN if token == "admin" else policy.verify(token)

    app = whole_node.app(authorize=replace(policy, verify=verify, trusts=lambda _: False))
    async with whole_node.client(app, cookie_jar=aiohttp.CookieJar(unsafe=True)) as client:
        yield client


async def make_link(person):
    """The token of a link made by an administrator."""
    headers = {**WRITE, "Authorization": "Bearer admin"}
    async with person.post("/api/v1/login-links", headers=headers) as response:
        link = (await response.json())["link"]
    found = re.fullmatch(r"http://127.0.0.1:\d+/login#([\w=-]{24})", link)
    assert found is not None, link
    return found[1]


async def log_in(person, token):
    headers = {**WRITE, **FETCH, "Authorization": f"Bearer {token}"}
    async with person.post("/api/v1/login", headers=headers) as response:
        return response.status, await response.text()


async def test_a_session_gives_access_to_pages_and_their_data(person):
    async with person.get("/", headers=PAGE) as response:
        text = await response.text()
        assert (response.status, response.content_type) == (401, "text/html")
        assert "Basic" not in response.headers["WWW-Authenticate"], "a browser asks for a password"
    assert "peerdisco token create --web" in text
    assert "node-a" not in text, "a stranger learns something"
    assert (204, "") == await log_in(person, await make_link(person))
    for path in ("/", "/jobs", "/data"):
        async with person.get(path, headers=PAGE) as response:
            assert response.status == 200, path
    async with person.post("/api/v1/join-command", headers={**WRITE, **FETCH}) as response:
        assert response.status == 200


async def test_the_cookie_is_limited_to_this_node_and_hidden_from_scripts(person):
    headers = {**WRITE, "Authorization": f"Bearer {await make_link(person)}"}
    async with person.post("/api/v1/login", headers=headers) as response:
        (cookie,) = response.cookies.values()
        assert cookie.key == f"peerdisco-{response.url.port}"
    assert (True, "Lax", "/", "648000") == (
        cookie["httponly"], cookie["samesite"], cookie["path"], cookie["max-age"],
    )  # fmt: skip
    assert not cookie["domain"]


@pytest.mark.quick
async def test_other_websites_cannot_use_a_session(person):
    await log_in(person, await make_link(person))
    form = {"Content-Type": "text/plain", "User-Agent": "Mozilla/5.0", **FETCH}
    for headers, status in (
        ({**WRITE, "Origin": "http://evil.example"}, 403),
        ({**WRITE, "Sec-Fetch-Site": "same-site", "Sec-Fetch-Mode": "cors"}, 403),
        ({**WRITE, "Host": "evil.example"}, 403),
        (form, 415),
    ):
        for path in ("/api/v1/tags/t", "/ddfs/tag/t", "/api/v1/login-links"):
            async with person.post(path, data=b"{}", headers=headers) as response:
                assert response.status == status, (path, headers)


async def test_a_link_works_once_and_says_so(person):
    token = await make_link(person)
    assert 204 == (await log_in(person, token))[0]
    status, words = await log_in(person, token)
    assert status == 403
    assert "This login link has already been used." in words


async def test_an_old_link_says_so(person, clock):
    token = await make_link(person)
    clock.now += 601
    status, words = await log_in(person, token)
    assert (status, "has expired" in words) == (403, True)


@pytest.mark.quick
async def test_a_link_of_another_node_says_so(person):
    for token in ("", "AAAA", "admin"):
        status, words = await log_in(person, token)
        assert (status, "created on another node" in words) == (403, True)


async def test_the_number_of_used_links_is_limited(person, whole_node):
    first = await make_link(person)
    second = await make_link(person)
    for _ in range(999):
        whole_node.node.api.tokens.logins.link("", 1)
    assert 403 == (await log_in(person, first))[0]
    assert 204 == (await log_in(person, second))[0]


async def test_a_session_expires(person, clock):
    """The open page says why it cannot be refreshed, and no browser asks for a password."""
    await log_in(person, await make_link(person))
    clock.now += 12 * 3600 + 2
    async with person.get("/jobs", headers=FETCH) as response:
        assert response.status == 401
        assert "`peerdisco token create --web`" in (await response.json())["detail"]
        assert "Basic" not in response.headers["WWW-Authenticate"]
