"""The tokens of a cluster, as `Cluster.tokens`: create, list and revoke them."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import TypeVar
from urllib.parse import quote

from peerdisco.client.errors import Refused
from peerdisco.client.names import owner
from peerdisco.client.transport.session import Session
from peerdisco_common.rest.messages import USER_HEADER, ClientString, JoinCommand, LoginLink
from peerdisco_common.rest.tokens import NewToken, Revoke, Revoked, TokenPage

T = TypeVar("T", ClientString, JoinCommand, LoginLink)

PATH = "/api/v1/tokens"
OLDER_NODE = (
    "the node runs an earlier release, which has no read-only tokens, no names and lifetimes for "
    "tokens, and no list of them: upgrade it, or use a node that has been upgraded"
)


class Tokens:
    """A token with a name, a `ttl_s` or `read_only` is strict: see docs/reference/access.md."""

    def __init__(self, session: Session) -> None:
        self._session = session

    def create(
        self, *, name: str = "", ttl_s: float | None = None, read_only: bool = False
    ) -> ClientString:
        """A value for PEERDISCO, by default for 30 days."""
        return self._new(PATH, ClientString, NewToken(name=name, ttl_s=ttl_s, read_only=read_only))

    def join(self, *, name: str = "", ttl_s: float | None = None) -> JoinCommand:
        """A command that joins machines, by default for a day."""
        return self._new("/api/v1/join-command", JoinCommand, NewToken(name=name, ttl_s=ttl_s))

    def login(
        self, *, name: str = "", ttl_s: float | None = None, read_only: bool = False
    ) -> LoginLink:
        """A single-use link that logs a browser in, by default for twelve hours."""
        wish = NewToken(name=name, ttl_s=ttl_s, read_only=read_only)
        return self._new("/api/v1/login-links", LoginLink, wish)

    def list(self) -> TokenPage:
        """The valid tokens, without their secrets."""
        with _known_route():
            return self._session.call("GET", PATH, TokenPage)

    def revoke(self, token: str) -> Revoked:
        """Revoke a token, given by id, by name or itself."""
        with _known_route():
            return self._session.call("POST", f"{PATH}/revoke", Revoked, value=Revoke(token=token))

    def _new(self, path: str, kind: type[T], wish: NewToken) -> T:
        headers = {USER_HEADER: quote(owner(), safe="@")}
        made = self._session.call("POST", path, kind, value=wish, headers=headers)
        # An older node ignored the options and gave full access.
        if wish != NewToken() and not made.id:
            raise Refused(501, OLDER_NODE)
        return made


@contextmanager
def _known_route() -> Iterator[None]:
    try:
        yield
    except Refused as error:
        if error.status == 405 or str(error) == "page not found":
            raise Refused(501, OLDER_NODE) from None
        raise
