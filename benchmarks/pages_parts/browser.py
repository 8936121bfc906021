"""Requests the web UI's pages in the same way as a browser that runs `static/live.js`."""

import re
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from http import HTTPStatus
from http.client import HTTPConnection
from urllib.parse import quote

from peerdisco_webui.pages.frame import REFRESH_HEADER

PERIOD_S = 1.5
TIMEOUT_S = 60.0
NO_PAGES = ("/static/{name}", "/favicon.ico", "/job.html", "/config.html")
"""The routes that are not pages, but static files and redirects."""
QUERIES: Mapping[str, Sequence[str]] = {
    "/": ("nodes=table",),
    "/jobs": ("name=job7", "state=failed"),
    "/jobs/{name}/stages/{stage}": ("only=running",),
    "/data": ("prefix=flat:", "prefix=flat:&sort=size", "deleted=1"),
}
"""For each route, the query strings that make its page do different work."""


def list_page_paths(routes: Iterable[str], examples: Mapping[str, Sequence[str]]) -> Iterator[str]:
    """Yield the URL paths of all pages, by filling in the routes' parameters.

    `examples` maps the path segment before a parameter, such as `jobs`, to the values to use.
    """
    for route in routes:
        if route in NO_PAGES:
            continue
        paths = [route]
        for before, parameter in re.findall(r"([^/]*)/(\{[^}]*\})", route):
            if before not in examples:
                raise SystemExit(f"the benchmark has no example for {parameter} in {route}")
            values = [quote(value, safe=":@") for value in examples[before]]
            paths = [path.replace(parameter, value, 1) for path in paths for value in values]
        yield from paths
        yield from (f"{paths[0]}?{query}" for query in QUERIES.get(route, ()))


class Tab:
    """A simulated browser tab, which loads one page over its own connection.

    Attributes:
        is_live: Whether the page refreshes itself.
    """

    def __init__(self, node: str, address: str) -> None:
        self.address = address
        self._connection = HTTPConnection(node, timeout=TIMEOUT_S)
        self._conditional_headers: dict[str, str] = {}
        self.is_live = False
        self.html = b""

    def load(self, *, refresh: bool = False) -> float:
        """Request the page, and return how many milliseconds the response took."""
        headers = (
            {REFRESH_HEADER: "1", **self._conditional_headers}
            if refresh
            else {"Accept": "text/html"}
        )
        began = time.perf_counter()
        self._connection.request("GET", self.address, headers=headers)
        response = self._connection.getresponse()
        body = response.read()
        took_ms = 1000 * (time.perf_counter() - began)
        if response.status == HTTPStatus.OK:
            self.html = body
            self.is_live = b" data-live" in body
            self._conditional_headers = {"If-None-Match": response.headers["ETag"]}
        elif response.status != HTTPStatus.NOT_MODIFIED:
            raise SystemExit(f"{self.address}: status {response.status}\n{body[-1500:].decode()}")
        return took_ms

    def close(self) -> None:
        """Close the tab's HTTP connection."""
        self._connection.close()


def open_tabs(stack: ExitStack, node: str, pages: Iterable[str]) -> list[Tab]:
    """Open a tab for each page, load the pages, and return the tabs."""
    tabs = [stack.enter_context(closing(Tab(node, page))) for page in pages]
    for tab in tabs:
        tab.load()
    return tabs


def refresh_tabs(tabs: Sequence[Tab], seconds: float) -> float:
    """Refresh the tabs periodically for `seconds`, and return the slowest response in ms."""
    began = time.monotonic()

    def refresh_tab(tab: Tab) -> float:
        slowest_ms = 0.0
        while tab.is_live and time.monotonic() - began < seconds - PERIOD_S / 2:
            slowest_ms = max(slowest_ms, tab.load(refresh=True))
            time.sleep(PERIOD_S - (time.monotonic() - began) % PERIOD_S)
        return slowest_ms

    with ThreadPoolExecutor(len(tabs)) as threads:
        slowest_ms = max(threads.map(refresh_tab, tabs))
    time.sleep(max(0.0, began + seconds - time.monotonic()))
    return slowest_ms
