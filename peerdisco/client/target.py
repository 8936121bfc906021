"""Parses a `peer` value, which is `host:port[,host:port]` or a client string.

A plain list of addresses is meant for loopback and for private networks. A client string,
`pdc1.<fingerprint>.<token>@host:8989[,host]`, pins the cluster's certificate and carries a token.
`http://:<token>@127.0.0.1:8989`, a form that other tools understand, carries a token over loopback.
"""

import re
from dataclasses import dataclass

from peerdisco.errors import PeerdiscoError
from peerdisco.security.tokens import CLIENT_PREFIX, BadToken, parse_token
from peerdisco_common.addresses import Address, dns_name, is_loopback
from peerdisco_common.urls import DISCO, HTTP, HTTPS

DEFAULT_PORT = 8989
LOCAL = ("127.0.0.1", DEFAULT_PORT)
_WITH_TOKEN = re.compile(r"http://:([\w-]+)@([^@/]+)/?", re.ASCII)


class BadPeer(PeerdiscoError):
    """The value of PEERDISCO or of `peer=` is not an address."""

    exit_code = 2


@dataclass(frozen=True, slots=True)
class Target:
    """A parsed peer value.

    Attributes:
        addresses: The nodes' addresses, in the order in which they are tried.
        fingerprint: The hash of the cluster's CA certificate; empty for plain HTTP.
        token: The token that is sent with every request; empty for none.
    """

    addresses: tuple[Address, ...]
    fingerprint: str = ""
    token: str = ""


def parse_target(text: str) -> Target:
    """Parse a peer value. Raises BadPeer, which explains the problem."""
    text = text.strip()
    if text.startswith("pdc1."):
        return _parse_client_string(text)
    if "@" in text:
        return _parse_url_with_token(text)
    text = text.removeprefix(HTTP).removeprefix(DISCO).rstrip("/")
    if text.startswith(HTTPS):
        raise BadPeer("TLS requires a client string; create one with `peerdisco token create`")
    addresses = tuple(_parse_address(part) for part in text.split(",") if part.strip())
    if not addresses:
        raise BadPeer("no address given; use host:port")
    return Target(addresses)


def _parse_client_string(text: str) -> Target:
    try:
        token = parse_token(text, CLIENT_PREFIX)
    except BadToken as error:
        raise BadPeer(str(error)) from None
    return Target(token.addresses, token.fingerprint, token.grant)


def _parse_url_with_token(text: str) -> Target:
    """Parse a node's URL that contains a token.

    The connection will not use TLS, so the node must be on this machine.
    """
    match = _WITH_TOKEN.fullmatch(text)
    if match is None:
        raise BadPeer("a client string begins with pdc1.; create one with `peerdisco token create`")
    address = _parse_address(match[2])
    if not is_loopback(address[0]):
        raise BadPeer(
            "a token can be sent to another machine only over TLS: create a client "
            "string there with `peerdisco token create`, which begins with pdc1."
        )
    return Target((address,), token=match[1])


def _parse_address(text: str) -> Address:
    host = text.strip()
    port = ""
    if host.startswith("["):
        host, _, port = host[1:].partition("]")
        port = port.removeprefix(":")
    elif host.count(":") == 1:
        host, _, port = host.partition(":")
    host = dns_name(host)
    has_bad_character = any(character in host for character in "/@ ")
    if not host or has_bad_character or not (port or "0").isdecimal():
        raise BadPeer(f"invalid address {text.strip()!r}: use host:port or [v6]:port")
    number = int(port or DEFAULT_PORT)
    if not 0 < number < 65536:
        raise BadPeer(f"invalid port in {text.strip()!r}")
    return host, number


def parse_http(text: str) -> Address | None:
    """Parse the `http` field of a member; return None if it is empty or invalid."""
    try:
        return _parse_address(text) if text else None
    except BadPeer:
        return None
