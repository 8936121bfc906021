"""The messages by which nodes read each other's segments.

The response to SegmentRead is a stream: the size of the whole segment (8 bytes, big endian), or
`MISSING`, and then its bytes from the offset on. Small segments are read together in one call.
"""

from __future__ import annotations

from peerdisco.codec import Message

METHOD = "segments/read"
SMALL_METHOD = "segments/small"

SIZE_BYTES = 8
MISSING = (1 << 64) - 1
SMALL_BYTES_MAX = 256 << 10
"""Size limit of all small segments together, in one response and in the memory of one attempt."""


class SegmentRead(Message, frozen=True, array_like=True):
    """Requests a segment.

    Attributes:
        path: As in its URL.
        offset: The first byte to send, to resume after a broken connection.
    """

    path: str
    offset: int = 0


class SmallRead(Message, frozen=True, array_like=True):
    """Requests several small segments; paths as in their URLs."""

    paths: tuple[str, ...]


class SmallSegments(Message, frozen=True, array_like=True):
    """Their bytes, in the same order; None for those that are missing or too large."""

    segments: tuple[bytes | None, ...]
