"""The REST messages about tokens. A token's secret is returned only when the token is created.

This module is pure.
"""

import enum

from peerdisco_common.rest.messages import View


class TokenKind(enum.StrEnum):
    """What a token is for."""

    CLIENT = "client"
    JOIN = "join"
    SESSION = "session"


class NewToken(View, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The optional body of `POST /api/v1/tokens`, `/join-command` and `/login-links`.

    If any field is set, the new token is strict. A node refuses a strict token whenever it cannot
    check that the token is not revoked.

    Unknown fields are refused, because a misspelled restriction would give full access.

    Attributes:
        ttl_s: The token's lifetime in seconds. The default is 30 days, but one day for a join token
            and 12 hours for a browser session.
    """

    name: str = ""
    ttl_s: float | None = None
    read_only: bool = False


class TokenView(View, frozen=True, kw_only=True):
    """A token, without its secret.

    Attributes:
        strict: Whether a node refuses the token while that node cannot check for revocations.
        created_at: When the token was created. It is -1 for a revoked token that was never in the
            list of tokens.
        creator: The creator's name, as the client stated it.
        parent: The id of the token that authorized this token's creation, or empty if there is
            none.
    """

    id: str
    kind: TokenKind
    expires_at: float
    name: str = ""
    read_only: bool = False
    strict: bool = False
    created_at: float = -1
    creator: str = ""
    parent: str = ""


class TokenPage(View, frozen=True, kw_only=True):
    """The response to `GET /api/v1/tokens`: the valid tokens, the oldest first."""

    tokens: tuple[TokenView, ...]
    notices: tuple[str, ...] = ()


class Revoke(View, frozen=True, kw_only=True):
    """The body of `POST /api/v1/tokens/revoke`: an id, a name, or the token itself."""

    token: str


class Revoked(View, frozen=True, kw_only=True):
    """The response to `POST /api/v1/tokens/revoke`.

    Attributes:
        notices: Messages for the operator, such as access that remains despite the revocation, or
            schedules that it has paused.
    """

    token: TokenView
    notices: tuple[str, ...] = ()
