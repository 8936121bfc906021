"""Errors that end a command, each with its exit code. Pure.

A message says what happened, where, and what to do; nothing was changed unless it says so. The exit
codes: 1 error, 2 usage, 3 job failed, 4 no cluster reachable, 5 timeout, 6 done in part, 78 bad
configuration (for systemd's RestartPreventExitStatus).
"""

from __future__ import annotations


class PeerdiscoError(Exception):
    """The base class of all errors that peerdisco reports to users."""

    exit_code = 1


class ConfigurationError(PeerdiscoError):
    """The settings, the data directory or the environment cannot work as they are."""

    exit_code = 78


class StoreFailed(PeerdiscoError):
    """The node stopped because its disk refused a write; what was acknowledged is safe."""


class DataError(PeerdiscoError):
    """Data could not be read. A Disco task that raises it is retried on another node.

    Attributes:
        msg: What happened.
        url: Where; empty when the message says it.
        code: The status of the HTTP response; None if there was none.
    """

    def __init__(self, msg: str = "", url: str = "", code: int | None = None) -> None:
        super().__init__(msg, url, code)
        self.msg, self.url, self.code = msg, url, code

    def __str__(self) -> str:
        code = "" if self.code is None else f" ({self.code})"
        where = f"Unable to access resource ({self.url}): " if self.url else ""
        return f"{where}{self.msg}{code}"


class CommError(DataError):
    """The cluster refused a request, or did not respond."""


class NoCluster(CommError):
    """No node responded at any known address."""

    exit_code = 4


class TimedOut(PeerdiscoError):
    """The timeout expired; the operation may still complete."""

    exit_code = 5


class BadQuery(PeerdiscoError):
    """A dataset's SQL, columns or types do not fit each other, or its rows."""

    exit_code = 2


class JoinFailed(PeerdiscoError):
    """The node could not become a member; its own data is unchanged."""

    exit_code = 4


class JoinRefused(JoinFailed):
    """The cluster or the node itself refused; retrying will not help."""

    exit_code = 78
