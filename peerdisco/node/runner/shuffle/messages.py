"""The requests and responses of the shuffle. Pure.

A response is a stream. While the server prepares it, the server sends `WORKING` at intervals, so
that a long merge causes no timeout. It then sends `DONE`, the length of a message in 4 bytes, and
the message. If the message is a `Head`, the requested bytes follow.
"""

from __future__ import annotations

from peerdisco.spec.bundle_messages import Member, Sums
from peerdisco.worker.messages import Extent
from peerdisco_common.codec import Message

READ_METHOD = "shuffle/read"
SUM_METHOD = "shuffle/sum"
INDEX_METHOD = "shuffle/index"

WORKING = b"."
DONE = b"+"
LENGTH_BYTES = 4


class OutputSelection(Message, frozen=True, array_like=True):
    """A list of outputs on one node. Concatenated, they always form the same stream of bytes.

    Attributes:
        outputs: The path and digest of each output; tables and `lost` use their positions here.
        bundle: Instead of `outputs`, the id of a bundle that `stage` of `job` reads.
        labels: The first and last label in the bundle; None for all.
    """

    outputs: tuple[tuple[str, str], ...] = ()
    job: str = ""
    stage: int = 0
    bundle: str = ""
    labels: tuple[int, int] | None = None


class ReadRequest(Message, frozen=True, array_like=True):
    """Requests a range of a selection's stream. The stream may end before `size` bytes.

    Attributes:
        is_first: Whether the reader still needs the table.
        verifies: Whether the node reads the outputs itself, to find the damaged ones.
        was_damaged: Whether the reader has received bytes with a wrong checksum.
        bulk_bytes: The minimum stream size that the reader fetches with a mover; 0 for never.
    """

    selection: OutputSelection
    offset: int = 0
    size: int = 0
    is_first: bool = False
    verifies: bool = False
    was_damaged: bool = False
    bulk_bytes: int = 0


class Head(Message, frozen=True, array_like=True):
    """The response to a ReadRequest. No bytes follow if anything is lost or unknown.

    Attributes:
        size: The size of the whole stream.
        table: Lists the outputs in the stream; see `peerdisco/spec/output_index.py`.
        lost: The tasks, or numbers of outputs, that are gone or damaged.
        is_unknown: The job's coordinator has no such bundle any more, or does not respond.
        extents: The stream's file ranges, for the reader's mover. If they are set, no bytes follow.
    """

    size: int = 0
    table: bytes = b""
    lost: tuple[int, ...] = ()
    is_unknown: bool = False
    extents: tuple[Extent, ...] = ()


class SumRequest(Message, frozen=True, array_like=True):
    """Requests the total bytes and records that some tasks have written under each label."""

    members: tuple[Member, ...]


class Summed(Message, frozen=True, array_like=True):
    """The response to a SumRequest: `sums`, or the tasks whose index is gone or damaged."""

    sums: Sums = Sums()
    lost: tuple[int, ...] = ()
