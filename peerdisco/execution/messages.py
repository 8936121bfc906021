"""The messages by which nodes read each other's segments.

The response to SegmentRead is a stream: the size of the whole segment (8 bytes, big endian), or
`MISSING`; if the request has a digest, the checksum that the index has for it; and then its bytes
from the offset on. Small segments are read together in one call.

With `CHECK_METHOD` the segment's node checks it instead of sending it. The response is `CHECKING`
for each piece, so that a large segment causes no timeout, and then `INTACT` if it is. With an
offset, an earlier check counts, unless the node has restarted since or the size has changed.
"""

from __future__ import annotations

from peerdisco_common.codec import Message

METHOD = "segments/read"
SMALL_METHOD = "segments/small"
CHECK_METHOD = "segments/check"
CHECKING, INTACT = b".", b"+"

SIZE_BYTES = 8
MISSING = (1 << 64) - 1
SMALL_BYTES_MAX = 256 << 10
"""Size limit of all small segments together, in one response and in the memory of one attempt."""


class SegmentRead(Message, frozen=True, array_like=True):
    """Requests a segment.

    Attributes:
        path: As in its URL.
        offset: The first byte to send, to resume after a broken connection.
        digest: Of the index beside it; empty if there is none.
    """

    path: str
    offset: int = 0
    digest: str = ""


class SmallRead(Message, frozen=True, array_like=True):
    """Requests several small segments; paths and digests as in `SegmentRead`."""

    paths: tuple[str, ...]
    digests: tuple[str, ...] = ()


class SmallSegments(Message, frozen=True, array_like=True):
    """The response to a SmallRead, in its order.

    Attributes:
        segments: Their bytes; None for those that are missing or too large.
        checksums: What their indexes say; empty for those that have none.
    """

    segments: tuple[bytes | None, ...]
    checksums: tuple[bytes, ...] = ()
