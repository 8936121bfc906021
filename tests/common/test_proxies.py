"""Inputs from the web, with and without the proxy of the environment."""

import asyncio
import base64
import gc
import os
from collections.abc import Awaitable, Callable
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, cast

import pytest
from aiohttp import web
from yarl import URL

from peerdisco.client.transport import web as client_web
from peerdisco.node.runner import ExecutionConfig
from peerdisco.node.runner.http import NoDocument, fetch_http
from peerdisco_common.proxies import proxy_for

if TYPE_CHECKING:
    from peerdisco.node.runner.spool import SpoolFile

# The standard library leaves a connection whose tunnel was refused to the garbage collector.
pytestmark = [
    pytest.mark.quick,
    pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning"),
]

CONFIG = ExecutionConfig(fetch_timeout_s=30)


@pytest.fixture(autouse=True)
def environment(monkeypatch):
    """Without proxies of the machine that runs the tests."""
    for name in os.environ:
        if name.lower().endswith("_proxy"):
            monkeypatch.delenv(name)
    return monkeypatch


@pytest.fixture(autouse=True, scope="module")
def tidy():
    """Limits to this module what `pytestmark` ignores."""
    yield
    gc.collect()


class File:
    """Receives a document."""

    def __init__(self):
        self.data = b""

    async def write_all(self, pieces):
        async for piece in pieces:
            self.data += piece


async def of_a_job(url):
    """Fetch a document as a node does for a job."""
    file = File()
    await fetch_http(url, cast("SpoolFile", file), CONFIG)
    return file.data


async def of_a_program(url):
    """Read a document as a program does, in a thread beside the test's servers."""

    def read():
        with client_web.get(url, 30) as answer:
            return answer.read()

    return await asyncio.to_thread(read)


readers = pytest.mark.parametrize("document", [of_a_job, of_a_program])
Reader = Callable[[str], Awaitable[bytes]]


@pytest.mark.parametrize(
    ("variables", "url", "proxy"),
    [
        ({"http_proxy": "http://p:1"}, "http://a/", "http://p:1"),
        ({"HTTP_PROXY": "http://p:1"}, "http://a/", "http://p:1"),
        ({"http_proxy": "http://p:1"}, "https://a/", None),
        ({"HTTPS_PROXY": "http://p:1"}, "https://a/", "http://p:1"),
        ({"http_proxy": "http://small:1", "HTTP_PROXY": "http://big:1"}, "http://a/", "http://small:1"),
        ({"http_proxy": "p:1"}, "http://a/", "http://p:1"),
        ({"ALL_PROXY": "http://p:1"}, "https://a/", "http://p:1"),
        ({"all_proxy": "http://all:1", "https_proxy": "http://p:1"}, "https://a/", "http://p:1"),
        ({"all_proxy": "p:1", "no_proxy": "*"}, "http://a/", None),
        ({"all_proxy": "p:1", "no_proxy": "b, a"}, "http://a/", None),
        ({"all_proxy": "p:1", "NO_PROXY": "Example.org"}, "http://data.example.ORG:8080/", None),
        ({"all_proxy": "p:1", "no_proxy": ".example.org"}, "http://an-example.org/", "http://p:1"),
        ({"all_proxy": "p:1", "no_proxy": "a:8080"}, "http://a:8080/", None),
        ({"all_proxy": "p:1", "no_proxy": "a:8080"}, "http://a/", "http://p:1"),
        ({"all_proxy": "p:1", "no_proxy": "10.0.0.0/8"}, "http://10.1.2.3/", None),
        ({"all_proxy": "p:1", "no_proxy": "10.0.0.0/8"}, "http://11.1.2.3/", "http://p:1"),
        ({"all_proxy": "p:1", "no_proxy": "127.0.0.1,::1"}, "http://[::1]:80/", None),
        ({"all_proxy": "p:1", "no_proxy": "localhost"}, "http://127.0.0.1/", "http://p:1"),
        ({"http_proxy": ""}, "http://a/", None),
    ],
)  # fmt: skip
def test_the_proxy_comes_from_the_environment(environment, variables, url, proxy):
    for name, value in variables.items():
        environment.setenv(name, value)
    assert (URL(proxy) if proxy else None) == proxy_for(URL(url))


@pytest.mark.parametrize(
    ("proxy", "named"),
    [
        ("socks5://me:secret@p:1080", "socks5://p:1080"),
        ("http://me:secret@p:99999", "not a URL"),
        ("http://", "not a URL"),
        ("http://me:secret@[p", "not a URL"),
    ],
)
def test_a_proxy_that_cannot_be_used_is_named_without_its_password(environment, proxy, named):
    environment.setenv("all_proxy", proxy)
    with pytest.raises(OSError, match=named) as told:
        proxy_for(URL("http://a/"))
    assert "secret" not in str(told.value)


@asynccontextmanager
async def server(handler):
    """Handles all requests with one handler, as a server and as a proxy."""
    runner = web.ServerRunner(web.Server(handler))
    await runner.setup()
    try:
        await web.TCPSite(runner, "127.0.0.1", 0).start()
        yield runner.addresses[0][1]
    finally:
        await runner.cleanup()


@readers
async def test_documents_are_fetched_through_the_proxy(environment, document):
    asked: list[tuple[str, str]] = []

    async def proxy(request):
        asked.append((str(request.url), request.headers.get("Proxy-Authorization", "")))
        return web.Response(text="by proxy")

    async with server(proxy) as port:
        environment.setenv("http_proxy", f"http://me:secret@127.0.0.1:{port}")
        assert b"by proxy" == await document("http://unknown.invalid/prices")
    login = "Basic " + base64.b64encode(b"me:secret").decode()
    assert [("http://unknown.invalid/prices", login)] == asked


@readers
async def test_a_redirect_to_an_excluded_host_bypasses_the_proxy(environment, document):
    async def direct(_):
        return web.Response(text="direct")

    async def proxy(_):
        return web.Response(status=302, headers={"Location": f"http://127.0.0.1:{inside}/"})

    async with server(direct) as inside, server(proxy) as port:
        environment.setenv("http_proxy", f"http://127.0.0.1:{port}")
        environment.setenv("no_proxy", f"127.0.0.1:{inside}")
        assert b"direct" == await document("http://unknown.invalid/")


@readers
@pytest.mark.parametrize("url", ["http://a.invalid/", "https://a.invalid/"])
async def test_a_proxy_that_fails_is_named_without_its_password(environment, document, url):
    async def refuse(_):
        return web.Response(status=407, reason="Who are you?")

    async with server(refuse) as port:
        environment.setenv("all_proxy", f"http://me:secret@127.0.0.1:{port}")
        with pytest.raises(OSError, match=rf"407.*proxy http://127\.0\.0\.1:{port}") as told:
            await document(url)
        assert not isinstance(told.value, NoDocument)  # another node may have a better proxy
    with pytest.raises(OSError, match=rf"refused.*proxy http://127\.0\.0\.1:{port}") as gone:
        await document(url)
    assert "secret" not in str(told.value) + str(gone.value)


async def test_endless_redirects_are_an_error():
    async def again(request):
        return web.Response(status=307, headers={"Location": request.path + "x"})

    async with server(again) as port:
        with pytest.raises(OSError, match="more than 10 redirects"):
            await of_a_job(f"http://127.0.0.1:{port}/")


@readers
async def test_a_signed_url_is_requested_unchanged(document):
    """The server may compare it character by character."""

    async def echo(request):
        return web.Response(text=request.raw_path)

    signed = "/a%2Fb/../c?credential=me%2F2026&signature=x%3D+y%7E"
    async with server(echo) as port:
        assert signed.encode() == await document(f"http://127.0.0.1:{port}{signed}")
        assert b"/%C3%BC%20b" == await document(f"http://127.0.0.1:{port}/ü b")
