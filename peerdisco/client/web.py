"""Documents of the web, as a program reads them itself: what a node does in `execution/http.py`."""

from __future__ import annotations

import urllib.error
import urllib.request
from http.client import HTTPResponse
from typing import Any, cast

from yarl import URL

from peerdisco.connection_errors import reason_of
from peerdisco.proxies import by_way_of, parsed, proxy_for


def open_web(url: str, timeout_s: float) -> HTTPResponse:
    """The answer at an `http(s)://` URL. Raises OSError and ValueError."""
    place = parsed(url)
    opener = urllib.request.build_opener(_Proxies)
    try:
        return cast("HTTPResponse", opener.open(str(place), timeout=timeout_s))
    except urllib.error.URLError as error:
        if is_answer := isinstance(error, urllib.error.HTTPError):
            error.close()
        cause = error if is_answer or isinstance(error.reason, str) else error.reason
        raise OSError(reason_of(cause) + by_way_of(proxy_for(place))) from error


class _Proxies(urllib.request.ProxyHandler):
    """Asks for each URL on the way which proxy leads there."""

    def __init__(self) -> None:
        super().__init__(dict.fromkeys(("http", "https"), ""))

    def proxy_open(self, req: urllib.request.Request, proxy: str, type: str) -> Any:  # noqa: A002 - as it is called
        """The answer by way of a proxy, or None."""
        del proxy  # the same for all URLs
        found = proxy_for(URL(req.full_url, encoded=True))
        return super().proxy_open(req, str(found), type) if found else None
