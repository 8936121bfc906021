"""What a daemon and its mover say to each other. Pure.

Their socket carries one `Setup`, and then single bytes, some with descriptors. Each `Order` has a
socket of its own, on which the mover sends `Report`s; closing it cancels the order. A message is
preceded by its length.
"""

from __future__ import annotations

import struct

from peerdisco.spec.moves import FileRange
from peerdisco_common.codec import Message, encode

LENGTH = struct.Struct(">I")

ORDER = b"o"
"""Comes with the socket of an order, and with the file to write, if there is one."""
SERVE = b"s"
"""Comes with a connection from another node's mover, and is sent back when that has ended."""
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


class Order(Message, frozen=True, array_like=True):
    """Read ranges of files, of this node unless there is a `source`.

    Attributes:
        hashes: How the hash of each range must begin; none if nothing is hashed.
        offset: Where the bytes go in the order's file.
    """

    ranges: tuple[FileRange, ...]
    hashes: tuple[bytes, ...] = ()
    source: Source | None = None
    offset: int = 0


class Report(Message, frozen=True, array_like=True):
    """The bytes that were done, and the hashes of the ranges that ended, since the last report."""

    size: int = 0
    hashes: bytes = b""
    is_last: bool = False
    error: str = ""


def framed(message: object) -> bytes:
    """A message with its length in front."""
    data = encode(message)
    return LENGTH.pack(len(data)) + data
