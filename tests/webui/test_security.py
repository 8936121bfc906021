"""Access checks of every route: unauthenticated clients, foreign websites, missing tokens."""

import base64
import re
from dataclasses import replace

import aiohttp
import pytest
from aiohttp import web as aioweb
from aiohttp.test_utils import make_mocked_request

from peerdisco_webui import Access, InsecureListener, OwnUser, Policy, by_token, public_policy
from peerdisco_webui.app import ROUTES
from peerdisco_webui.http.security import check_exposure, is_disco_path, token_of
from peerdisco_webui.http.wire import read_body

LOGIN, LOGOUT = "/api/v1/login", "/api/v1/logout"
TOKENS = {"reader": Access.READ, "writer": Access.WRITE, "admin": Access.ADMIN}


def verify(token):
    return TOKENS.get(token, Access.PUBLIC)


def address_of(route):
    return re.sub(r"\{\w+\}", "x", route.path)


def test_the_table_has_every_route_of_the_application(whole_node):
    app = whole_node.app()
    table = {(route.method, route.path) for route in app[ROUTES]}
    heads = {("HEAD", path) for method, path in table if method == "GET"}
    found = {
        (route.method, route.resource.canonical)
        for route in app.router.routes()
        if route.resource is not None
    }
    assert found == table | heads
    assert len(found) == len(app.router.routes())


@pytest.mark.ci
def test_only_harmless_routes_are_public(whole_node):
    public = {route.path for route in whole_node.app()[ROUTES] if route.access is Access.PUBLIC}
    assert public == {
        "/healthz", "/readyz", "/ca.pem", "/static/{name}", "/favicon.ico", "/login", LOGIN, LOGOUT,
        "/api/v1/installer",  # it checks a join token itself
    }  # fmt: skip


@pytest.mark.ci
def test_every_change_needs_more_than_read_access(whole_node):
    for route in whole_node.app()[ROUTES]:
        changes = route.method != "GET" and route.path not in (LOGIN, LOGOUT)
        assert route.access > Access.READ or not changes, route


@pytest.mark.ci
async def test_every_route_demands_its_access(whole_node):
    app = whole_node.app(authorize=by_token(verify))
    async with whole_node.client(app, headers={"X-Peerdisco": "1"}) as client:
        for route in app[ROUTES]:
            for token, access in [("", Access.PUBLIC), ("forged", Access.PUBLIC), *TOKENS.items()]:
                headers = {"Authorization": f"Bearer {token}"} if token else {}
                # Of the outputs under Disco's paths, a read-only token may read only results.
                path = address_of(replace(route, path=route.path.replace("{attempt}", "result")))
                async with client.request(route.method, path, headers=headers) as response:
                    # Disco's REST refuses bad names with the same code; only we speak of tokens so.
                    text = await response.text()
                    ours = "authentication required" in text or "this token has" in text
                    refused = response.status in (401, 403) and ours
                    assert refused == (access < route.access), (route, token)


async def test_every_route_refuses_other_hosts_and_foreign_pages(web, whole_node):
    attacks = [
        {"Host": "evil.example"},
        {"Host": "127.0.0.1.evil.example"},
        {"Host": "203.0.113.1"},  # Only a port with TLS accepts any IP address.
        {"Host": "localhost@evil.example"},
        {"Origin": "http://evil.example"},
        {"Origin": "null"},
        {"Sec-Fetch-Site": "cross-site", "Sec-Fetch-Mode": "no-cors"},
        *(
            {"Sec-Fetch-Site": "cross-site", "Sec-Fetch-Mode": "navigate", "Sec-Fetch-Dest": place}
            for place in ("object", "embed", "iframe")
        ),
        {"Sec-Fetch-Site": "same-site", "Sec-Fetch-Mode": "cors"},
    ]
    for number, route in enumerate(whole_node.app()[ROUTES]):
        # Two routes get all. Each other route gets a false host, origin and site, in turns.
        some = [kind[number % len(kind)] for kind in (attacks[:3], attacks[3:5], attacks[5:])]
        for attack in attacks if route.path in ("/", "/api/v1/status") else some:
            async with web.request(route.method, address_of(route), headers=attack) as response:
                assert response.status == 403, (route, attack)


async def test_every_write_needs_a_header_that_foreign_forms_cannot_send(whole_node):
    app = whole_node.app()
    async with whole_node.client(app) as client:
        for route in app[ROUTES]:
            if route.method == "GET":
                continue
            for kind in ("text/plain", "application/x-www-form-urlencoded", "multipart/form-data"):
                async with client.request(
                    route.method, address_of(route), data=b"{}", headers={"Content-Type": kind}
                ) as response:
                    assert response.status == 415, (route, kind)
        async with client.post("/api/v1/tags/t", json={"urls": []}) as response:
            assert response.status == 200


@pytest.mark.ci
async def test_only_disco_programs_may_send_the_content_type_of_forms(whole_node):
    curl, browser = {"User-Agent": "PycURL/7.43.0"}, {"User-Agent": "Mozilla/5.0 (X11) Gecko"}
    form = {"Content-Type": "application/x-www-form-urlencoded"}
    foreign = {"Origin": "http://evil.example"}
    async with whole_node.client(whole_node.app()) as client:
        for path, headers, status in (
            ("/ddfs/tag/t", curl, 200),
            ("/ddfs/tag/t", {"User-Agent": "Go-http-client/1.1"}, 200),
            ("/ddfs/tag/t", {"User-Agent": ""}, 200),
            ("/ddfs/tag/t", browser, 403),
            ("/ddfs/tag/t", {**browser, "Sec-Fetch-Site": "same-origin"}, 415),
            ("/ddfs/tag/t", {**curl, **foreign}, 403),
            ("/ddfs/tag/t", {**curl, "Origin": "null"}, 403),
            ("/ddfs/tag/t", {**curl, "Sec-Fetch-Site": "cross-site"}, 403),
            ("/ddfs/tag/t", {**curl, "Host": "evil.example"}, 403),
            ("/api/v1/tags/t", curl, 415),
        ):
            async with client.post(path, data=b"[]", headers={**form, **headers}) as response:
                assert response.status == status, (path, headers)
        # The name of a program is worth as much as our header: pages have to ask first.
        asks = {
            **foreign,
            "Access-Control-Request-Method": "POST",
            "Access-Control-Request-Headers": "user-agent",
        }
        async with client.options("/ddfs/tag/t", headers=asks) as response:
            assert response.status == 403
            assert not [name for name in response.headers if name.startswith("Access-Control")]


@pytest.mark.ci
async def test_a_link_on_another_website_opens_a_page_but_no_data(web):
    link = {"Sec-Fetch-Site": "cross-site", "Sec-Fetch-Mode": "navigate"}
    link["Sec-Fetch-Dest"] = "document"
    async with web.get("/", headers=link) as response:
        assert response.status == 200
    for path in ("/api/v1/status", "/ddfs/tags", "/proxy/node/GET/disco/ctrl/joblist"):
        async with web.get(path, headers=link) as response:
            assert response.status == 403, path


@pytest.mark.ci
async def test_discos_routes_answer_a_browser_only_if_its_user_asks(web, whole_node):
    browser = {"User-Agent": "Mozilla/5.0 (X11) Gecko"}
    for route in whole_node.app()[ROUTES]:
        if is_disco_path(address_of(route).replace("/proxy/x/x/", "/proxy/x/GET/")):
            async with web.request(route.method, address_of(route), headers=browser) as response:
                assert response.status == 403, route
    async with web.get("/ddfs/tags", headers={**browser, "Sec-Fetch-Site": "none"}) as response:
        assert response.status == 200


@pytest.mark.parametrize("path", ["/", "/api/v1/tags", "/api/v1/tags/missing", "/ddfs/tags", "/no"])
async def test_browsers_are_told_to_keep_every_response_from_other_sites(web, path):
    async with web.get(path) as response:
        assert response.headers["Cross-Origin-Resource-Policy"] == "same-origin"
        assert response.headers["X-Frame-Options"] == "DENY"


@pytest.mark.parametrize("host", ["localhost", "127.0.0.1:9", "[::1]:8989", "LOCALHOST:1"])
async def test_loopback_names_are_accepted_hosts(web, host):
    async with web.get("/healthz", headers={"Host": host}) as response:
        assert response.status == 200


@pytest.mark.ci
async def test_the_advertised_host_is_accepted(whole_node):
    async with (
        whole_node.client(whole_node.app(hosts=["Node7.lan"])) as client,
        client.get("/healthz", headers={"Host": "node7.lan:8989"}) as response,
    ):
        assert response.status == 200


async def test_browsers_may_send_the_token_as_a_password(whole_node):
    app = whole_node.app(authorize=by_token(verify))
    password = "Basic " + base64.b64encode(b"me:reader").decode()
    async with whole_node.client(app) as client:
        async with client.get("/") as response:
            assert response.status == 401
            assert "Basic" in response.headers["WWW-Authenticate"]
        async with client.get("/", headers={"Authorization": password}) as response:
            assert response.status == 200
        async with client.get("/no/such", headers={"Accept": "text/html"}) as response:
            assert "node-a" not in await response.text()


@pytest.mark.ci
@pytest.mark.parametrize(
    ("header", "token"),
    [
        ("Bearer abc", "abc"),
        ("bearer abc", "abc"),
        ("Basic " + base64.b64encode(b"any:a:b").decode(), "a:b"),
        ("Basic !!!", ""),
        ("Basic " + base64.b64encode(b"\xff\xfe").decode(), ""),
        ("Digest abc", ""),
        ("", ""),
    ],
)
def test_the_token_is_read_from_the_header(header, token):
    assert token_of(make_mocked_request("GET", "/", headers={"Authorization": header})) == token


@pytest.mark.quick
def test_an_insecure_listener_is_refused():
    secret = by_token(verify)
    check_exposure("127.0.0.1", tls=False, authorize=public_policy)
    check_exposure("::1", tls=False, authorize=public_policy)
    check_exposure("10.0.0.7", tls=True, authorize=secret)
    for host in ("", "0.0.0.0", "::", "10.0.0.7", "node7.lan"):
        with pytest.raises(InsecureListener, match="TLS"):
            check_exposure(host, tls=False, authorize=secret)
        with pytest.raises(InsecureListener, match="tokens"):
            check_exposure(host, tls=True, authorize=public_policy)


@pytest.mark.ci
async def test_bodies_over_the_limit_are_refused_unread(whole_node):
    async def small(request):
        return aioweb.Response(body=await read_body(request, 10))

    app = whole_node.app()
    app.router.add_post("/small", small)

    async def undeclared():
        for _ in range(100):
            yield b"xxxx"

    async with whole_node.client(app, headers={"X-Peerdisco": "1"}) as client:
        async with client.post("/small", data=b"x" * 10) as response:
            assert await response.read() == b"x" * 10
        async with client.post("/small", data=b"x" * 11) as response:
            assert response.status == 413
        async with client.post("/small", data=undeclared()) as response:
            assert response.status == 413


@pytest.mark.ci
async def test_the_user_of_a_connection_is_looked_up_once_and_only_without_a_token(whole_node):
    asked: list[object] = []
    answers = [True, False]

    def is_own(client, server):
        asked.append((client[0], server))
        return answers[len(asked) - 1]

    app = whole_node.app(authorize=Policy(verify, OwnUser(is_own)))
    with whole_node.serving(app) as address:
        port = int(address.rpartition(":")[2])
        for status in (200, 401):
            async with aiohttp.ClientSession(f"http://{address}") as client:
                reader = {"Authorization": "Bearer reader"}
                for path, headers in (("/healthz", {}), ("/api/v1/members", reader)):
                    async with client.get(path, headers=headers) as response:
                        assert response.status == 200
                before = len(asked)
                for _ in range(3):
                    async with client.get("/api/v1/members") as response:
                        assert response.status == status
                        detail = (await response.json()).get("detail", "")
                assert len(asked) == before + 1
        assert "--trust-local-users" in detail
        assert "`peerdisco token create`" in detail
    assert asked == [("127.0.0.1", ("127.0.0.1", port))] * 2
