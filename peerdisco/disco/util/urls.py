"""Splits and joins URLs as Disco did."""

import os
from typing import Any, Self

from peerdisco.client.target import parse_target
from peerdisco.disco.compat import bytes_to_str
from peerdisco.disco.settings import master as any_node
from peerdisco_common.addresses import format_address
from peerdisco_common.urls import HTTP, HTTPS

DISCO_PORT = "8989"


class netloc(tuple[str, str]):  # noqa: N801 - Disco's name
    """A host and a port, either of which may be empty."""

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse `user:token@host:port`, dropping the credentials."""
        host, _, port = text.rpartition("@")[2].partition(":")
        return cls((host, port))

    @property
    def host(self) -> str:
        """The host name, or an empty string."""
        return self[0]

    @property
    def port(self) -> str:
        """The port as a string, which is empty if no port was specified."""
        return self[1]

    def __bool__(self) -> bool:
        return bool(self.host)

    def __str__(self) -> str:
        return f"{self.host}:{self.port}" if self.port else self.host


def schemesplit(url: str | bytes) -> list[str]:
    """Split a URL at `://` into `[scheme, rest]`. The scheme is empty if the URL has none."""
    text = bytes_to_str(url)
    return text.split("://", 1) if "://" in text else ["", text]


def urlsplit(
    url: str | bytes, localhost: Any = None, disco_port: Any = None, **data: Any
) -> tuple[str, netloc, str]:
    """Split a URL into `(scheme, netloc, path)`.

    A `disco://` URL is converted to HTTP on `disco_port`. If its host equals `localhost`, or
    `localhost` is True, the URL is converted to a local file path instead.
    """
    scheme, rest = schemesplit(url)
    place, _, path = rest.partition("/")
    if scheme == "tag":
        return scheme, netloc.parse(place if path else ""), path or place
    host, port = netloc.parse(place)
    disco_port = str(disco_port or DISCO_PORT)
    if scheme == "disco" or port == disco_port:
        if localhost is True or (localhost and place == localhost):
            return "file", netloc(("", "")), localize(path, **data)
        if scheme == "disco":
            return "http", netloc((host, disco_port)), path
    return scheme, netloc.parse(place), path


def urljoin(parts: tuple[str, Any, str]) -> str:
    """Build a URL from a `(scheme, netloc, path)` tuple such as `urlsplit` returns."""
    scheme, place, path = parts
    return f"{scheme}://{place}/{path}" if scheme or place else path


def localize(path: str, ddfs_data: str = "", disco_data: str = "") -> str:
    """Convert the path in a node's URL to the file's path on that node's disk."""
    prefix, _, name = path.partition("/")
    return os.path.join(ddfs_data if prefix == "ddfs" else disco_data, name)


def urlresolve(url: str, master: str | None = None) -> str:
    """Convert a `disco://` or `tag://` URL to HTTP."""
    scheme, place, path = urlsplit(url)
    if scheme == "tag":
        node = f"http://{place}" if place else _url_of(master or any_node())
        return urlresolve(f"{node}/ddfs/tag/{path}")
    return urljoin((scheme, place, path))


def _url_of(peer: str) -> str:
    """Return the URL of the first node in a `peer` string, which may list several hosts."""
    if "://" in peer and "," not in peer:
        return peer.rstrip("/")
    target = parse_target(peer)
    return f"{HTTPS if target.fingerprint else HTTP}{format_address(target.addresses[0])}"


def urltoken(url: str) -> str | None:
    """Return the token from a URL such as `tag://user:token@host/name`, or None if it has none."""
    user, at, _ = schemesplit(url)[1].partition("/")[0].rpartition("@")
    return user.rpartition(":")[2] if at else None
