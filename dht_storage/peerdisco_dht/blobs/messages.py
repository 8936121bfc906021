"""What nodes say to each other about blobs, and what they keep about them in the index."""

from __future__ import annotations

import enum

from peerdisco_common.codec import Message
from peerdisco_dht.blobs.pins import Pins

BATCH_MAX = 256
"""Blobs named in one message."""


class Role(enum.StrEnum):
    """What a node's copy counts for."""

    REPLICA = "replica"
    """Counts for durability; kept until it is released."""
    CACHE = "cache"
    """Kept for speed only."""


class Where(enum.StrEnum):
    """Where a node's copy is stored."""

    FILE = "file"
    INLINE = "inline"
    NOWHERE = "nowhere"
    """Released: only the pins are remembered."""


class Verdict(enum.StrEnum):
    """What a garbage collection decides about a row."""

    KEEP = "keep"
    RESTORE = "revive"
    """Something names it again: out of the trash."""
    TRASH = "condemn"
    """Nothing names it: into the trash."""
    REMOVE = "remove"
    FORGET = "forget"
    """Drop the memory of a copy that was released long ago."""


class Trashed(Message, frozen=True, array_like=True):
    """A garbage collection marked a copy for deletion; it stays readable in the trash.

    Attributes:
        generation: Of the collection.
        at: Wall time of this node when that generation began here.
    """

    generation: int
    at: float


class BlobRow(Message, frozen=True, array_like=True):
    """A node's copy of a blob.

    Attributes:
        size: Bytes.
        where: Where it is stored.
        role: Whether it counts for durability.
        pins: Who needs it.
        lease: Wall time until which no garbage collection may trash it.
        touched: The newest generation of the collection that this node knew when the blob was last
            put, pinned or handed over; an older one may never trash it.
        trashed: Set while it is marked for deletion.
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
    """Which of these do you hold?"""

    ids: tuple[str, ...]


class CheckRequest(Message, frozen=True, array_like=True):
    """Ask which of these blobs a node has, and let it repair them.

    Attributes:
        ids: The blobs.
        report_only: Repair nothing, and report only copies that count as replicas.
    """

    ids: tuple[str, ...]
    report_only: bool = False


class Held(Message, frozen=True, array_like=True):
    """Yes or no for each id, in order."""

    held: tuple[bool, ...]


class Sizes(Message, frozen=True, array_like=True):
    """The size of each requested blob, in order; -1 where there is no copy."""

    sizes: tuple[int, ...]


class Hold(Message, frozen=True, array_like=True):
    """Merge these pins and this lease into your copy of a blob, if you have one, as a replica.

    Attributes:
        replicas: Requested number of copies, for nodes outside the replica set, which cannot know
            it.
        read_within_s: Read the copy before you answer, unless you did within this time: the sender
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
    """What became of a request to hold or to store a blob."""

    HELD = "held"
    """Verified, durable, and counted as a replica."""
    MISSING = "missing"
    RELEASED = "released"
    """Every pin of it was released; the pins are in the answer."""
    FULL = "full"
    """Missing, and there is no space for it."""
    FAILED = "failed"


class Stored(Message, frozen=True, array_like=True):
    """The answer to Hold, Keep and Offer.

    Attributes:
        copy: The result.
        pins: After merging.
        reason: Why it failed.
        replicas: Of an existing copy: the requested number.
        arriving: Of a missing one: another node is sending it now.
        trashed: Of an existing copy: it is marked for deletion.
    """

    copy: Copy
    pins: Pins = Pins()
    reason: str = ""
    replicas: int = 0
    arriving: bool = False
    trashed: bool = False


class PinRequest(Message, frozen=True, array_like=True):
    """Something is about to name these blobs: keep your copies of them, with a fresh lease.

    Attributes:
        ids: The blobs.
        pin: The pin that each of them gets.
        read: Read the copies first, as there are few others.
    """

    ids: tuple[str, ...]
    pin: str
    read: bool = False


class StoredItems(Message, frozen=True, array_like=True):
    """Answers to Holds or PinRequest, in order."""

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
    """Store the blob whose bytes follow in this stream as a replica.

    Attributes:
        background: No client waits for it, so it must not delay others.
    """

    id: str
    pins: Pins
    size: int
    hashes: bytes
    lease: float = 0.0
    background: bool = False
    replicas: int = 0


class Get(Message, frozen=True, array_like=True):
    """Send a blob's chunks from `first` up to, not including, `end`; its Header comes first."""

    id: str
    first: int
    end: int | None = None


class Header(Message, frozen=True, array_like=True):
    """The beginning of a stream of chunks, after its own length in 4 bytes.

    Attributes:
        found: Whether chunks follow.
        size: Bytes of the whole blob.
        hashes: Its chunk hashes.
    """

    found: bool
    size: int = 0
    hashes: bytes = b""


class ReplicaRequest(Message, frozen=True, array_like=True):
    """A tag that names these blobs requests at least this number of copies."""

    ids: tuple[str, ...]
    replicas: int


class Release(Message, frozen=True, array_like=True):
    """The owner needs this blob no more."""

    id: str
    owner: str
