"""The settings of data transfer processes (movers), and the rule for which files they serve.

The rule defines the files that peers may read. Pure: it does no I/O and reads no clock.

Real and simulated movers share this module. See `Movers` in `peerdisco/machine.py`.
"""

import re
from dataclasses import dataclass

FileRange = tuple[str, int, int]
"""A path below a data directory, an offset and a size."""
type Written = tuple[int, bytes]
"""How many bytes a mover has written to a file, and the BLAKE3 of each MiB of them, joined."""

PIECE_BYTES = 1 << 20
"""What a mover holds in memory for one transfer."""

_NAME = r"(?!\.+(?:/|$))[^/\0]+"
_SERVED = re.compile(
    rf"dht/blobs/{_NAME}/{_NAME}|segments/{_NAME}/{_NAME}/data|spool/{_NAME}/merged/\d+/\d+"
)


@dataclass(frozen=True, slots=True)
class MoversConfig:
    """Limits of the processes that copy and hash large blobs and outputs for a node.

    Attributes:
        bytes_min: The minimum size of a transfer that is handed to a separate data transfer process
            (a mover).
        processes_max: The maximum number of data transfer processes. They start on demand, with at
            most one for every two cores.
        timeout_s: How long a data transfer process may stall before the daemon finishes the
            transfer itself.
        idle_s: How long an idle data transfer process is kept.
    """

    bytes_min: int = 1 << 20
    processes_max: int = 16
    timeout_s: float = 5.0
    idle_s: float = 300.0

    def __post_init__(self) -> None:
        if min(self.bytes_min, self.processes_max, self.timeout_s) <= 0:
            raise ValueError(
                "the settings movers.bytes_min, movers.processes_max and movers.timeout_s must be "
                "above 0"
            )


@dataclass(frozen=True, slots=True)
class WebRange:
    """An HTTP range request for a data transfer process to send, with the expected response.

    The process accepts no other response.

    Attributes:
        url: Where the redirects have ended, without credentials.
        expected: Headers of a response with status 206; empty values for those that it lacks.
    """

    url: str
    headers: dict[str, str]
    expected: dict[str, str]
    size: int


def check_served(path: str) -> None:
    """Raise PermissionError unless peers may read a file: a blob, or outputs of tasks."""
    if not _SERVED.fullmatch(path):
        raise PermissionError(f"{path!r:.200} is not served to other nodes")
