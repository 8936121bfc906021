"""The messages about blobs between nodes, and the rows of blobs in the index. Pure."""

from __future__ import annotations

import enum

from peerdisco_common.codec import Message
from peerdisco_dht.blobs.pins import Pins

BATCH_MAX = 256
"""Maximum number of blobs in one message."""


class Role(enum.StrEnum):
    """Whether a node's copy is a replica or a cache."""

    REPLICA = "replica"
    """Counts for durability; kept until it is released."""
    CACHE = "cache"
    """Kept for speed only."""


class Where(enum.StrEnum):
    """Where a node's copy is stored."""

    FILE = "file"
    INLINE = "inline"
    NOWHERE = "nowhere"
    """The copy was released: only its pins are remembered."""


class Verdict(enum.StrEnum):
    """What a garbage collection decides about a row."""

    KEEP = "keep"
    RESTORE = "revive"
    """The blob is referenced again: restore it from the trash."""
    TRASH = "condemn"
    """The blob is not referenced: move it to the trash."""
    REMOVE = "remove"
    FORGET = "forget"
    """Delete the row of a copy that was released long ago."""


class Trashed(Message, frozen=True, array_like=True):
    """A garbage collection marked a copy for deletion; it stays readable in the trash.

    Attributes:
        generation: The generation of that collection.
        at: Wall time of this node when that generation began here.
    """

    generation: int
    at: float


class BlobRow(Message, frozen=True, array_like=True):
    """A node's copy of a blob.

    Attributes:
        lease: Wall time until which no garbage collection may trash the copy.
        touched: The newest generation of the collection that this node knew when the blob was last
            put, pinned or handed over; an older one may never trash it.
        trashed: Set while the copy is marked for deletion.
        replicas: Requested number of copies; 0 for the layout's number.
    """

    size: int
    where: Where
    role: Role
    pins: Pins
    lease: float = 0.0
    touched: int = 0
    trashed: Trashed | None = None
    replicas: int = 0


class Ids(Message, frozen=True, array_like=True):
    """The blobs that a request is about."""

    ids: tuple[str, ...]


class CheckRequest(Message, frozen=True, array_like=True):
    """Ask which of these blobs a node has, and let it repair them.

    Attributes:
        report_only: Repair nothing, and report only copies that count as replicas.
    """

    ids: tuple[str, ...]
    report_only: bool = False


class Held(Message, frozen=True, array_like=True):
    """For each requested blob, in order, whether the node has a copy."""

    held: tuple[bool, ...]


class Sizes(Message, frozen=True, array_like=True):
    """The size of each requested blob, in order; -1 where there is no copy."""

    sizes: tuple[int, ...]


class Hold(Message, frozen=True, array_like=True):
    """Merge pins and a lease into the receiver's copy of a blob, if any; it becomes a replica.

    Attributes:
        replicas: Requested number of copies, which nodes outside the replica set cannot know.
        read_within_s: The receiver first reads its copy, unless it did within this time: the sender
            is going to delete its own.
    """

    id: str
    pins: Pins
    lease: float = 0.0
    replicas: int = 0
    read_within_s: float = 0.0


class Holds(Message, frozen=True, array_like=True):
    """A batch of Hold."""

    items: tuple[Hold, ...]


class Copy(enum.StrEnum):
    """The result of a request to hold or to store a blob."""

    HELD = "held"
    """Verified, durable, and counted as a replica."""
    MISSING = "missing"
    RELEASED = "released"
    """Every pin of the blob was released; the pins are in the response."""
    FULL = "full"
    """Missing, and there is no space for it."""
    FAILED = "failed"


class Stored(Message, frozen=True, array_like=True):
    """The response to Hold, Keep and Offer.

    Attributes:
        pins: The pins of the copy, after merging.
        reason: Why the request failed.
        replicas: For an existing copy: the requested number.
        arriving: For a missing copy: another node is sending it now.
        trashed: For an existing copy: it is marked for deletion.
    """

    copy: Copy
    pins: Pins = Pins()
    reason: str = ""
    replicas: int = 0
    arriving: bool = False
    trashed: bool = False


class PinRequest(Message, frozen=True, array_like=True):
    """Pin the receiver's copies with a fresh lease, before the blobs are referenced.

    Attributes:
        pin: The pin that each copy gets.
        read: Verify the copies first, as there are few others.
    """

    ids: tuple[str, ...]
    pin: str
    read: bool = False


class StoredItems(Message, frozen=True, array_like=True):
    """The responses to Holds or a PinRequest, in order."""

    items: tuple[Stored, ...]


class Keep(Message, frozen=True, array_like=True):
    """Store this small blob as a replica; a `vital` one also on a disk that is low on space."""

    id: str
    pins: Pins
    data: bytes
    lease: float = 0.0
    replicas: int = 0
    vital: bool = False


class Offer(Message, frozen=True, array_like=True):
    """Store a blob as a replica: its bytes follow in this stream, or a mover pulls them.

    Attributes:
        background: Whether no client waits for the copy, so that it must not delay other transfers.
        step_bytes: In the background: the most that is pulled for one Permit.
    """

    id: str
    pins: Pins
    size: int
    hashes: bytes
    lease: float = 0.0
    background: bool = False
    replicas: int = 0
    step_bytes: int = 0


class Permit(Message, frozen=True, array_like=True):
    """Asks to pull more bytes of an offered blob; it comes back when the sender's rate allows."""

    id: str
    size: int


class Get(Message, frozen=True, array_like=True):
    """Send a blob's chunks from `first` up to, not including, `end`; its Header comes first.

    Attributes:
        bulk_bytes: Unless 0: the size of blobs from which the reader's mover pulls the chunks.
    """

    id: str
    first: int
    end: int | None = None
    bulk_bytes: int = 0


class Header(Message, frozen=True, array_like=True):
    """The beginning of a stream of chunks, after its own length in 4 bytes.

    Attributes:
        found: Whether the node has a copy.
        size: Bytes of the whole blob.
        hashes: The hashes of the blob's chunks.
        is_bulk: No chunks follow: they are left to the reader's mover.
    """

    found: bool
    size: int = 0
    hashes: bytes = b""
    is_bulk: bool = False


class ReplicaRequest(Message, frozen=True, array_like=True):
    """A tag that names these blobs requests at least this number of copies."""

    ids: tuple[str, ...]
    replicas: int


class Release(Message, frozen=True, array_like=True):
    """The owner no longer needs this blob."""

    id: str
    owner: str


class Disown(Message, frozen=True, array_like=True):
    """Release all pins of these owners, which will never need a blob again."""

    owners: tuple[str, ...]
