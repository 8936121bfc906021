"""The requests and responses with which nodes exchange shuffle outputs.

Pure: it does no I/O and reads no clock.

A response is a stream. While the server prepares it, the server sends `WORKING` at intervals, so
that a long merge causes no timeout. It then sends `DONE`, the length of a message in 4 bytes, and
the message. If the message is a `Head`, the requested bytes follow.
"""

from peerdisco.spec.messages.bundle_messages import Member, Sums
from peerdisco.spec.shuffle.sides import Share
from peerdisco.worker.messages import Extent
from peerdisco_common.codec import Message

READ_METHOD = "shuffle/read"
SUM_METHOD = "shuffle/sum"
INDEX_METHOD = "shuffle/index"

WORKING = b"."
DONE = b"+"
LENGTH_BYTES = 4


class OutputSelection(Message, frozen=True, array_like=True):
    """Identifies some shuffle outputs on one node, which a task reads as one byte stream.

    Attributes:
        outputs: The path and digest of each output. Responses refer to an output by its position in
            this list.
        bundle: An alternative to `outputs`: the ID of a bundle, which is this node's shuffle
            outputs for `stage` of `job`.
        labels: The first and last partition to read from the bundle, or None for all.
        share: If set, selects only some of the outputs with these labels.
    """

    outputs: tuple[tuple[str, str], ...] = ()
    job: str = ""
    stage: int = 0
    bundle: str = ""
    labels: tuple[int, int] | None = None
    share: Share | None = None


class ReadRequest(Message, frozen=True, array_like=True):
    """A request for a byte range of a node's concatenated shuffle outputs.

    The response has fewer than `size` bytes if the outputs end earlier.

    Attributes:
        is_first: Whether the reader still needs the table that lists the outputs.
        verifies: Whether the serving node must verify the checksums, to find damaged outputs.
        was_damaged: Whether the reader has received bytes with a wrong checksum.
        bulk_bytes: The minimum stream size at which the reader uses a data transfer process, or 0
            if it never does.
    """

    selection: OutputSelection
    offset: int = 0
    size: int = 0
    is_first: bool = False
    verifies: bool = False
    was_damaged: bool = False
    bulk_bytes: int = 0


class Head(Message, frozen=True, array_like=True):
    """The header of the response to a `ReadRequest` for shuffle outputs.

    No data follows if any output is lost or unknown.

    Attributes:
        size: The size of the whole stream.
        table: Lists the outputs in the stream; see `peerdisco/spec/shuffle/output_index.py`.
        lost: The task numbers or list positions of the outputs that are missing or damaged.
        is_unknown: True if the job's coordinator no longer knows the requested group of outputs, or
            does not respond.
        extents: The byte ranges of the serving node's files that make up the stream. If they are
            set, no data follows, and the reader fetches them with a data transfer process.
    """

    size: int = 0
    table: bytes = b""
    lost: tuple[int, ...] = ()
    is_unknown: bool = False
    extents: tuple[Extent, ...] = ()


class SumRequest(Message, frozen=True, array_like=True):
    """A request for the total bytes and records that some tasks have written to each partition."""

    members: tuple[Member, ...]


class Summed(Message, frozen=True, array_like=True):
    """A node's report of the bytes and records that some tasks have written to each partition.

    If the output index of any task is lost or damaged, the report lists those tasks instead.
    """

    sums: Sums = Sums()
    lost: tuple[int, ...] = ()
