"""Defines the protocol between a daemon and its data transfer processes (movers).

This module is pure.

A mover's control socket carries one `Setup` message, followed by one-byte commands, some of which
have file descriptors attached. Each `Order` has a socket of its own, on which the mover sends
`Report` messages. Closing that socket cancels the order. Every message is prefixed with its length.

If an order uses a client's connection, the mover first sends an empty report, and only then does
the daemon send the order. If the mover dies before that, the daemon knows that the connection is
untouched and can still use it.
"""

from peerdisco.spec.messages.bundle_messages import Member
from peerdisco.spec.shuffle.moves import FileRange, WebRange
from peerdisco_common.codec import Message

ORDER = b"o"
"""Starts an order. The order's socket is attached, followed by the file to write, if any."""
LEND = b"l"
"""Starts an order like `ORDER`, with a client's connection attached after the order's socket."""
SERVE = b"s"
"""Hands over a connection from another node's mover. It is echoed when the connection ends."""
RELAY = b"r"
"""Hands over a client's connection and a plaintext connection to the daemon. The mover replies
with `SERVE` when the relay ends."""
PING = b"p"
"""Asks whether the mover is alive. It is echoed immediately."""


class Setup(Message, frozen=True, array_like=True):
    """The startup settings that a node sends to its data transfer process.

    They do not include the cluster secret.

    Attributes:
        root: The data directory.
        authority: The certificate of the cluster's authority, as PEM.
        chain: The node's key and certificate, as PEM.
    """

    root: str
    authority: bytes
    chain: bytes
    timeout_s: float


class Source(Message, frozen=True, array_like=True):
    """The address of another node's peer port, and the name that its certificate must have."""

    host: str
    port: int
    name: str


class Copy(Message, frozen=True, array_like=True, tag=0):
    """A request that a data transfer process read byte ranges of files, and send them on.

    The destination is the file or client socket whose descriptor is sent with the request. Without
    a descriptor, the bytes are only read.

    Attributes:
        hashes: The expected prefix of each range's BLAKE3 hash. If empty, nothing is hashed.
        source: The node that has the files, or None for this node.
        offset: The position in the attached file at which to start writing.
    """

    ranges: tuple[FileRange, ...]
    hashes: tuple[bytes, ...] = ()
    source: Source | None = None
    offset: int = 0


class Receive(Message, frozen=True, array_like=True, tag=1):
    """A request that a data transfer process write a `size`-byte upload to a file.

    The file's descriptor accompanies the request. Each MiB is also hashed.

    Attributes:
        head: The start of the upload, which the daemon has already read from the client.
    """

    head: bytes
    size: int
    offset: int


class Fetch(Message, frozen=True, array_like=True, tag=2):
    """A request that a data transfer process download a byte range from a web server to a file."""

    wanted: WebRange
    offset: int


class MergeOutputs(Message, frozen=True, array_like=True, tag=3):
    """Asks a data transfer process to merge small task outputs. See `spec/shuffle/merges.py`."""

    members: tuple[Member, ...]
    starts: tuple[int, ...]


Order = Copy | Receive | Fetch | MergeOutputs


class Report(Message, frozen=True, array_like=True):
    """The progress that a data transfer process (mover) has made since its previous report.

    Attributes:
        size: The number of bytes that were transferred.
        hashes: The concatenated hashes of the ranges that were completed.
        is_last: True if the mover has stopped, and has now reported everything that it did.
        rest: In the last report for an upload, the bytes that were received but not written.
        places: In the last report of a merge, where each reading task's data is in the merged file.
    """

    size: int = 0
    hashes: bytes = b""
    is_last: bool = False
    error: str = ""
    rest: bytes = b""
    places: bytes = b""
