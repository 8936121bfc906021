"""The base exceptions of peerdisco.

Each defines the exit code of a command that fails with it. Pure: it does no I/O and reads no clock.

A message says what happened, where, and what to do. Nothing was changed unless the message says so.
The exit codes are 1 for an error, 2 for bad usage, 3 for a failed job, 4 if no cluster is
reachable, 5 for a timeout, 6 for partial success, and 78 for bad configuration (for systemd's
RestartPreventExitStatus).
"""

from peerdisco_common.urls import mask_web_logins


class PeerdiscoError(Exception):
    """The base class of all errors that peerdisco reports to users."""

    exit_code = 1

    def __init__(self, *args: object) -> None:
        # Many messages name an input by its URL.
        super().__init__(*(mask_web_logins(arg) if type(arg) is str else arg for arg in args))


class ConfigurationError(PeerdiscoError):
    """The settings, the data directory or the environment are invalid."""

    exit_code = 78


class MustRejoin(ConfigurationError):
    """The node cannot use its data directory any longer, and must join again as a new node."""


class OutdatedDirectory(MustRejoin):
    """The node's data directory lacks writes that the node has acknowledged."""


class LostDirectory(MustRejoin):
    """The data directory was deleted or replaced while the node was running.

    Attributes:
        node_id: The ID of the node, which the directory no longer contains.
    """

    def __init__(self, message: str, node_id: str = "") -> None:
        super().__init__(message)
        self.node_id = node_id


class OtherDirectory(LostDirectory):
    """Another node's directory has replaced the data directory, as after a late mount."""


class UnwritableDirectory(ConfigurationError):
    """A node cannot start, because the disk with its data refuses writes."""


class DamagedDirectory(MustRejoin):
    """A database in the node's data directory is missing or corrupt."""

    exit_code = 1


class StoreFailed(PeerdiscoError):
    """The node stopped because a write to its disk failed. Acknowledged data is safe."""


class DataError(PeerdiscoError):
    """Data could not be read. A Disco task that raises it is retried on another node.

    Attributes:
        msg: A description of the error.
        url: The URL of the data, or an empty string if the message already names it.
        code: The status of the HTTP response, or None if there was no response.
    """

    def __init__(self, msg: str = "", url: str = "", code: int | None = None) -> None:
        super().__init__(msg, url, code)
        self.msg = msg
        self.url = url
        self.code = code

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
    """A dataset's SQL is invalid, or does not match the dataset's columns, types or values."""

    exit_code = 2


class JoinFailed(PeerdiscoError):
    """The node could not join the cluster. Its own data is unchanged."""

    exit_code = 4


class JoinRefused(JoinFailed):
    """The cluster or the node itself rejected the join, so retrying will not help."""

    exit_code = 78
