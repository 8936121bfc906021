"""What a daemon and its mover say to each other. Pure.

Their socket carries one `Setup`, and then single bytes, some with descriptors. Each `Order` has a
socket of its own, on which the mover sends `Report`s; closing it cancels the order. A message is
preceded by its length.

An order that comes with a client's connection is sent only after a first, empty report: until then
the daemon knows that the connection is untouched, whatever becomes of the mover.
"""

from __future__ import annotations

import struct

from peerdisco.spec.bundle_messages import Member
from peerdisco.spec.moves import FileRange, WebRange
from peerdisco_common.codec import Message, encode

LENGTH = struct.Struct(">I")

ORDER = b"o"
"""Comes with the socket of an order, and with the file to write, if there is one."""
LEND = b"l"
"""As `ORDER`, with a client's connection after the order's socket."""
SERVE = b"s"
"""Comes with a connection from another node's mover, and is sent back when that has ended."""
RELAY = b"r"
"""Comes with a client's connection and a plain one to the daemon; `SERVE` is sent back."""
PING = b"p"
"""Is sent back at once."""


class Setup(Message, frozen=True, array_like=True):
    """All that a mover knows of its node. The cluster's secret is not part of it.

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
    """The peer port of another node, and the name that its certificate must have."""

    host: str
    port: int
    name: str


class Copy(Message, frozen=True, array_like=True, tag=0):
    """Read ranges of files, of this node unless there is a `source`, for the file or the client.

    Attributes:
        hashes: How the hash of each range must begin; none if nothing is hashed.
        offset: Where the bytes go in the order's file.
    """

    ranges: tuple[FileRange, ...]
    hashes: tuple[bytes, ...] = ()
    source: Source | None = None
    offset: int = 0


class Receive(Message, frozen=True, array_like=True, tag=1):
    """Write `size` bytes to the file, and hash each MiB: `head`, and then what the client sends."""

    head: bytes
    size: int
    offset: int


class Fetch(Message, frozen=True, array_like=True, tag=2):
    """Write a range of a web server's document to the file."""

    wanted: WebRange
    offset: int


class MergeOutputs(Message, frozen=True, array_like=True, tag=3):
    """Write a `Merge` to the file."""

    members: tuple[Member, ...]
    starts: tuple[int, ...]


Order = Copy | Receive | Fetch | MergeOutputs


class Report(Message, frozen=True, array_like=True):
    """The bytes that were done, and the hashes of the ranges that ended, since the last report.

    Attributes:
        is_last: The mover has stopped, and all that it has done is reported.
        rest: With the last report of a `Receive`, what was taken but is not in the file.
        places: With the last report of a merge, those of its readers.
    """

    size: int = 0
    hashes: bytes = b""
    is_last: bool = False
    error: str = ""
    rest: bytes = b""
    places: bytes = b""


def framed(message: object) -> bytes:
    """A message with its length in front."""
    data = encode(message)
    return LENGTH.pack(len(data)) + data
