"""The tokens of a cluster, as `Cluster.tokens`: create, list and revoke them."""

import socket
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from urllib.parse import urlsplit

import msgspec

from peerdisco.client.errors import Refused, refuse_outdated_node
from peerdisco.client.names import owner
from peerdisco.client.request_parts import user_header
from peerdisco.client.target import BadPeer
from peerdisco.client.transport.connection import CONNECT_TIMEOUT_S
from peerdisco.client.transport.session import Session, responds_at
from peerdisco.security.tokens import (
    ADDRESSES_MAX,
    CLIENT_PREFIX,
    DEFAULT_HTTP_PORT,
    BadToken,
    parse_address,
    parse_token,
)
from peerdisco_common.addresses import Address, format_address
from peerdisco_common.rest.messages import ClientString, JoinCommand, LoginLink
from peerdisco_common.rest.tokens import NewToken, Revoke, Revoked, TokenPage

PATH = "/api/v1/tokens"
CLOSED_PORT = (
    "this node accepts only clients on its own machine, so no other address can reach it: restart "
    "the node with --http 0.0.0.0:8989"
)


class Tokens:
    """Creates, lists and revokes a cluster's access tokens. Available as `Cluster.tokens`.

    A token that is created with `name`, `ttl_s` or `read_only` is a *strict* token, and creating it
    requires a majority of the nodes. See docs/reference/access.md.
    """

    def __init__(self, session: Session) -> None:
        self._session = session

    def create(
        self,
        *,
        name: str = "",
        ttl_s: float | None = None,
        read_only: bool = False,
        addresses: Sequence[str] = (),
    ) -> ClientString:
        """Create an access token for a program.

        Args:
            name: A name that identifies the token when you list or revoke it.
            ttl_s: The token's lifetime in seconds. The default is 30 days.
            read_only: If true, the token does not permit changes.
            addresses: Up to eight `HOST[:PORT]` addresses that replace the nodes' own, for a
                program outside the nodes' network. The default port is the node's client port.

        Returns:
            An object whose `client` attribute is a value for the `PEERDISCO` environment variable.
        """
        _parse_addresses(addresses, DEFAULT_HTTP_PORT)  # A mistake must not leave a token behind.
        request = NewToken(name=name, ttl_s=ttl_s, read_only=read_only)
        created = self._new(PATH, ClientString, request)
        if not created.client.startswith(CLIENT_PREFIX):
            if addresses:
                raise Refused(409, CLOSED_PORT)
            return created
        token = parse_token(created.client, CLIENT_PREFIX)
        chosen = _parse_addresses(addresses, token.addresses[0][1])
        if not chosen and self._is_outside(token.addresses[0]):
            chosen = (*self._session.target.addresses, *token.addresses)
        token = replace(
            token, addresses=tuple(dict.fromkeys(chosen or token.addresses))[:ADDRESSES_MAX]
        )
        return msgspec.structs.replace(created, client=str(token))

    def join(self, *, name: str = "", ttl_s: float | None = None) -> JoinCommand:
        """Create a token that lets machines join the cluster.

        Args:
            name: A name that identifies the token when you list or revoke it.
            ttl_s: The token's lifetime in seconds. The default is one day.

        Returns:
            An object whose `command` attribute is the command to run on each new machine.
        """
        return self._new("/api/v1/join-command", JoinCommand, NewToken(name=name, ttl_s=ttl_s))

    def login(
        self, *, name: str = "", ttl_s: float | None = None, read_only: bool = False
    ) -> LoginLink:
        """Create and return a single-use link that logs a browser in to the web UI.

        Args:
            name: A name that identifies the token when you list or revoke it.
            ttl_s: How long the login lasts, in seconds. The default is twelve hours.
            read_only: If true, the login does not permit changes.
        """
        request = NewToken(name=name, ttl_s=ttl_s, read_only=read_only)
        created = self._new("/api/v1/login-links", LoginLink, request)
        url = urlsplit(created.link)
        if not self._is_outside(parse_address(url.netloc, DEFAULT_HTTP_PORT)):
            return created
        # The link works only on the node that has issued it, which the session now prefers.
        public = self._session.addresses[0]
        # Browsers are refused under a name that the node does not know, so use its IP address.
        with suppress(OSError), socket.create_connection(public, CONNECT_TIMEOUT_S) as connection:
            public = connection.getpeername()[:2]
        link = url._replace(netloc=format_address(public)).geturl()
        return msgspec.structs.replace(created, link=link)

    def list(self) -> TokenPage:
        """List the valid tokens, oldest first, without their secret values.

        The list is in the `tokens` attribute of the result.
        """
        return self._session.call("GET", PATH, TokenPage)

    def revoke(self, token: str) -> Revoked:
        """Revoke a token. Pass the token's ID, its name, or the token itself."""
        return self._session.call("POST", f"{PATH}/revoke", Revoked, value=Revoke(token=token))

    def _is_outside(self, own: Address) -> bool:
        """Return True if the node that has just responded is unreachable at its own address."""
        target = self._session.target
        is_other = bool(target.fingerprint) and own != self._session.addresses[0]
        return is_other and not responds_at(own, target)

    def _new[T: (ClientString, JoinCommand, LoginLink)](
        self, path: str, kind: type[T], request: NewToken
    ) -> T:
        created = self._session.call(
            "POST", path, kind, value=request, headers=user_header(owner())
        )
        if request != NewToken() and not created.id:
            refuse_outdated_node()  # The token would have full access.
        return created


def _parse_addresses(texts: Sequence[str], port: int) -> tuple[Address, ...]:
    """Parse addresses, several of which may share a string. Raises BadPeer."""
    parts = ",".join([texts] if isinstance(texts, str) else texts).split(",") if texts else []
    if len(parts) > ADDRESSES_MAX:
        raise BadPeer(f"a token can name at most {ADDRESSES_MAX} addresses: leave some nodes out")
    try:
        addresses = tuple(parse_address(part, port) for part in parts)
    except BadToken as error:
        raise BadPeer(str(error)) from None
    for host, _ in addresses:
        if "/" in host:
            raise BadPeer(f"invalid address {host!r}: use host:port or [v6]:port")
    return addresses
