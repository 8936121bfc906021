"""Warns before a client's token expires, and explains a refusal that the expiry has caused."""

from __future__ import annotations

import sys
from contextlib import suppress
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime
from functools import lru_cache
from http import HTTPStatus
from http.client import HTTPResponse

from peerdisco.client.errors import Refused
from peerdisco.security.tokens import read_expiry

WARNING_S = 7 * 86400
WARNED_TOKENS_MAX = 16

_RENEWAL = "Create a new client string with `peerdisco token create`"


class ClockAhead(Refused):
    """A node considers a token expired, although this machine does not."""


def warn_of_expiry(token: str) -> None:
    """Print a warning, once in each process, if a token expires within a week."""
    expires_at = read_expiry(token)
    if 0 < expires_at - datetime.now(UTC).timestamp() < WARNING_S:
        _warn_once(expires_at)


@lru_cache(WARNED_TOKENS_MAX)
def _warn_once(expires_at: float) -> None:
    warning = f"peerdisco: warning: your token expires at {_format(expires_at)}. {_RENEWAL}."
    print(warning, file=sys.stderr)


def explain_expiry(token: str, response: HTTPResponse) -> Refused | None:
    """Return the error for a refused token that has expired by the node's clock, or else None."""
    if response.status != HTTPStatus.UNAUTHORIZED:
        return None
    expires_at = read_expiry(token)
    node_time = own_time = datetime.now(UTC).timestamp()
    with suppress(ValueError):
        node_time = parsedate_to_datetime(response.headers.get("Date", "")).timestamp()
    if node_time < expires_at:
        return None
    message = f"the token has expired at {_format(expires_at)}"
    if own_time < expires_at:
        advice = "Correct the clock of that node or of this machine"
        return ClockAhead(
            response.status,
            f"{message}, by a node whose clock shows {_format(node_time)}. {advice}",
        )
    return Refused(response.status, f"{message}. {_RENEWAL} on a node")


def _format(time: float) -> str:
    return f"{datetime.fromtimestamp(time, UTC):%Y-%m-%d %H:%M} UTC"
