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
    "the node runs an earlier release, which cannot list tokens or create read-only, named or "
    "expiring tokens: upgrade it, or use a node that has been upgraded"
)


class Tokens:
    """Creates, lists and revokes a cluster's access tokens. Available as `Cluster.tokens`.

    A token that is created with `name`, `ttl_s` or `read_only` is a *strict* token, and creating it
    requires a majority of the nodes. See docs/reference/access.md.
    """

    def __init__(self, session: Session) -> None:
        self._session = session

    def create(
        self, *, name: str = "", ttl_s: float | None = None, read_only: bool = False
    ) -> ClientString:
        """Create an access token for a program.

        Args:
            name: A name that identifies the token when you list or revoke it.
            ttl_s: The token's lifetime in seconds. The default is 30 days.
            read_only: If true, the token does not permit changes.

        Returns:
            An object whose `client` attribute is a value for the `PEERDISCO` environment variable.
        """
        return self._new(PATH, ClientString, NewToken(name=name, ttl_s=ttl_s, read_only=read_only))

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
        return self._new("/api/v1/login-links", LoginLink, request)

    def list(self) -> TokenPage:
        """List the valid tokens, oldest first, without their secret values.

        The list is in the `tokens` attribute of the result.
        """
        with _known_route():
            return self._session.call("GET", PATH, TokenPage)

    def revoke(self, token: str) -> Revoked:
        """Revoke a token. Pass the token's ID, its name, or the token itself."""
        with _known_route():
            return self._session.call("POST", f"{PATH}/revoke", Revoked, value=Revoke(token=token))

    def _new(self, path: str, kind: type[T], request: NewToken) -> T:
        headers = {USER_HEADER: quote(owner(), safe="@")}
        created = self._session.call("POST", path, kind, value=request, headers=headers)
        # An older node ignored the options and gave full access.
        if request != NewToken() and not created.id:
            raise Refused(501, OLDER_NODE)
        return created


@contextmanager
def _known_route() -> Iterator[None]:
    try:
        yield
    except Refused as error:
        if error.status == 405 or str(error) == "page not found":
            raise Refused(501, OLDER_NODE) from None
        raise
