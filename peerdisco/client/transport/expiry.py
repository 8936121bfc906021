"""Warns before a client's token expires, and explains failures that time or clocks have caused."""

import sys
from contextlib import suppress
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime
from functools import lru_cache
from http import HTTPStatus
from http.client import HTTPResponse
from pathlib import Path

from peerdisco.client.errors import Refused
from peerdisco.security.names import CERTIFICATES_BEGIN
from peerdisco.security.tokens import read_expiry

WARNING_S = 7 * 86400
REMINDER_S = 3600
"""The warning is not repeated sooner, or a short-lived token would warn in every command."""
WARNED_TOKENS_MAX = 16
_NOT_YET_VALID = 9
"""OpenSSL's verification code for a certificate whose validity begins in the future."""

_RENEWAL = "Create a new client string with `peerdisco token create`"


class ClockAhead(Refused):
    """A node considers a token expired, although this machine does not."""


def warn_of_expiry(token: str, folder: Path | None) -> None:
    """Print a warning, at most once in each process, if a token expires within a week.

    A file in `folder` tells the user's other processes that the warning was printed recently.
    """
    expires_at = read_expiry(token)
    if 0 < expires_at - datetime.now(UTC).timestamp() < WARNING_S:
        _warn_once(expires_at, folder)


@lru_cache(WARNED_TOKENS_MAX)
def _warn_once(expires_at: float, folder: Path | None) -> None:
    if folder is not None:
        path = folder / "warned"
        content = b"%d" % expires_at
        with suppress(OSError):
            age_s = datetime.now(UTC).timestamp() - path.stat().st_mtime
            if abs(age_s) < REMINDER_S and path.read_bytes() == content:
                return
        with suppress(OSError):
            folder.mkdir(mode=0o700, parents=True, exist_ok=True)
            path.write_bytes(content)
    warning = f"peerdisco: warning: your token expires at {_format(expires_at)}. {_RENEWAL}."
    print(warning, file=sys.stderr)


def explain_expiry(token: str, response: HTTPResponse) -> Refused | None:
    """Return the error for a refused token that has expired by the node's clock, or else None."""
    if response.status != HTTPStatus.UNAUTHORIZED:
        return None
    expires_at = read_expiry(token)
    own_time = datetime.now(UTC).timestamp()
    node_time = _read_node_time(response)
    if node_time < expires_at:
        return None
    message = f"the token has expired: it was valid until {_format(expires_at)}"
    if own_time < expires_at:
        advice = "Correct the clock of that node or of this machine"
        return ClockAhead(
            response.status,
            f"{message}, and the node's clock shows {_format(node_time)}. {advice}",
        )
    return Refused(response.status, f"{message}. {_RENEWAL} on a node")


def describe_slow_clock(response: HTTPResponse) -> str:
    """Describe a node's clock if it cuts the node off from its peers, or else return ""."""
    node_time = _read_node_time(response)
    if node_time >= CERTIFICATES_BEGIN:
        return ""
    return (
        f"the node's clock shows {_format(node_time)}, so it rejects the certificates of other "
        "nodes. Correct that clock"
    )


def explain_early_certificate(error: Exception) -> str:
    """Blame this machine's clock if it finds a certificate not yet valid, or else return "".

    All certificates of nodes begin on the same past date, whatever the nodes' clocks show.
    """
    if getattr(error, "verify_code", None) != _NOT_YET_VALID:
        return ""
    return (
        f"this machine's clock shows {_format(datetime.now(UTC).timestamp())}, so the cluster's "
        "certificates are not yet valid. Correct the clock"
    )


def _read_node_time(response: HTTPResponse) -> float:
    try:
        return parsedate_to_datetime(response.headers.get("Date", "")).timestamp()
    except ValueError:
        return datetime.now(UTC).timestamp()


def _format(time: float) -> str:
    return f"{datetime.fromtimestamp(time, UTC):%Y-%m-%d %H:%M} UTC"
