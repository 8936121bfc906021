"""The messages that nodes exchange about blobs, and their index rows. This module is pure."""

import enum

from peerdisco_common.codec import Message
from peerdisco_dht.blobs.pins import Pins

BATCH_MAX = 256
"""Maximum number of blobs in one message."""


class Role(enum.StrEnum):
    """Whether a node's copy of a blob is a durable replica, or a cache that may be deleted."""

    REPLICA = "replica"
    """The copy counts towards durability, and is kept until it is released."""
    CACHE = "cache"
    """The copy only speeds up reads, and may be evicted."""


class Where(enum.StrEnum):
    """Where a node stores a blob's data: in a file, inside its index, or nowhere."""

    FILE = "file"
    INLINE = "inline"
    NOWHERE = "nowhere"
    """The copy was released, or its file has vanished: only its pins are remembered."""


class Verdict(enum.StrEnum):
    """What garbage collection does with a node's copy of a blob."""

    KEEP = "keep"
    RESTORE = "revive"
    """The blob is referenced again: restore it from the trash."""
    TRASH = "condemn"
    """The blob is not referenced: move it to the trash."""
    REMOVE = "remove"
    FORGET = "forget"
    """Delete the row of a copy that was released long ago."""


class Trashed(Message, frozen=True, array_like=True):
    """Records when garbage collection marked a blob for deletion. The blob is still readable.

    Attributes:
        generation: The number of the garbage collection that marked the blob.
        at: The time at which that collection began, by this node's clock.
    """

    generation: int
    at: float


class BlobRow(Message, frozen=True, array_like=True):
    """The index entry for one node's copy of a blob.

    Attributes:
        pins: The owners that need the blob, and those that have released it.
        lease: The wall time until which garbage collection must keep the copy.
        touched: The number of the latest garbage collection when the blob was last stored or
            claimed. Only later collections may delete the copy.
        trashed: When the copy was marked for deletion, or None if it is not marked.
        replicas: The requested number of copies, or 0 for the cluster's default.
        is_waived: True if the blob belonged to a permanently deleted tag or a purged job, and was
            not stored or pinned since (`collection/waivers.py`).
        is_missing: True if the copy is NOWHERE because its file has vanished from the disk.
    """

    size: int
    where: Where
    role: Role
    pins: Pins
    lease: float = 0.0
    touched: int = 0
    trashed: Trashed | None = None
    replicas: int = 0
    is_waived: bool = False
    is_missing: bool = False

    @property
    def awaits_file(self) -> bool:
        """Whether the copy would count again if its vanished file were put back."""
        return self.is_missing and bool(self.pins.live)


class Ids(Message, frozen=True, array_like=True):
    """A request that consists of a list of blob IDs."""

    ids: tuple[str, ...]


class CheckRequest(Message, frozen=True, array_like=True):
    """Asks a node which of the listed blobs it has.

    The node also sends copies of these blobs to the nodes that lack them.

    Attributes:
        report_only: If True, the node sends no copies, and reports only the blobs that it stores as
            replicas rather than as caches.
        checks_files: If True, the node first compares its index with the sizes of these files.
    """

    ids: tuple[str, ...]
    report_only: bool = False
    checks_files: bool = False


class Held(Message, frozen=True, array_like=True):
    """A response that says, for each requested blob in order, whether the node has a copy."""

    held: tuple[bool, ...]


class Sizes(Message, frozen=True, array_like=True):
    """A response with the size of each requested blob in order, or -1 if the node has no copy."""

    sizes: tuple[int, ...]


class Hold(Message, frozen=True, array_like=True):
    """Asks a node to keep its copy of a blob as a replica.

    The request also lists the owners that need the blob.

    Attributes:
        pins: The claims of the blob's owners, which the node merges with those that it knows.
        lease: The wall time until which garbage collection must spare the blob.
        replicas: The requested number of copies.
        read_within_s: If this is not 0, the sender is about to delete its own copy. The node must
            then verify its copy, unless it has done so within this many seconds.
        is_upload: True if a client is storing the blob, and False for repair.
    """

    id: str
    pins: Pins
    lease: float = 0.0
    replicas: int = 0
    read_within_s: float = 0.0
    is_upload: bool = False


class Holds(Message, frozen=True, array_like=True):
    """A batch of requests that ask a node to keep its copies of blobs as replicas."""

    items: tuple[Hold, ...]


class Copy(enum.StrEnum):
    """The outcome of asking a node to store or keep a blob."""

    HELD = "held"
    """The node has a verified, durable copy that counts as a replica."""
    MISSING = "missing"
    RELEASED = "released"
    """Every pin of the blob was released; the pins are in the response."""
    FULL = "full"
    """The node has no copy, and no space for one."""
    FAILED = "failed"


class Stored(Message, frozen=True, array_like=True):
    """A node's response to a request to store, keep or protect a blob.

    Attributes:
        copy: Whether the node now has the blob, and if not, why.
        pins: The owners' claims on the node's copy, including those from the request.
        reason: An error message, if the request failed.
        replicas: The requested number of copies, if the node has the blob.
        arriving: True if the blob is missing, but another node is already sending it.
        trashed: True if the node's copy is marked for deletion.
    """

    copy: Copy
    pins: Pins = Pins()
    reason: str = ""
    replicas: int = 0
    arriving: bool = False
    trashed: bool = False


class PinRequest(Message, frozen=True, array_like=True):
    """Asks a node to protect its copies of some blobs from garbage collection.

    This is sent before the blobs are added to a tag.

    Attributes:
        pin: The name of the claim to record on each copy. It identifies the blobs' new owner.
        read: True if the node must verify its copies first, because few other copies are left.
    """

    ids: tuple[str, ...]
    pin: str
    read: bool = False


class StoredItems(Message, frozen=True, array_like=True):
    """The responses to a batch of requests about blobs, in the order of the requests."""

    items: tuple[Stored, ...]


class Keep(Message, frozen=True, array_like=True):
    """Asks a node to store a small blob, whose data is included, as a replica.

    A `vital` blob is accepted even if the node is low on space.
    """

    id: str
    pins: Pins
    data: bytes
    lease: float = 0.0
    replicas: int = 0
    vital: bool = False


class Offer(Message, frozen=True, array_like=True):
    """Asks a node to store a large blob as a replica. The data is transferred separately.

    Attributes:
        hashes: The concatenated hashes of the blob's chunks.
        background: True if no client waits for the copy, so that it must not delay other transfers.
        step_bytes: The number of bytes that the receiver may fetch at a time in a background
            transfer. The receiver must ask for permission before each such step.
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
    """Asks a blob's sender for permission to fetch `size` more bytes.

    The sender delays its response until its bandwidth limit allows the transfer.
    """

    id: str
    size: int


class Get(Message, frozen=True, array_like=True):
    """Asks a node for a blob's metadata, followed by its chunks in `range(first, end)`.

    Attributes:
        bulk_bytes: A blob of at least this size is sent without chunks, because the reader will
            fetch them in a helper process. 0 means that chunks are always sent.
    """

    id: str
    first: int
    end: int | None = None
    bulk_bytes: int = 0


class Header(Message, frozen=True, array_like=True):
    """The metadata that precedes a blob's chunks in a download. It is prefixed by a 4-byte length.

    Attributes:
        found: True if the node has a copy.
        size: The size of the whole blob in bytes.
        hashes: The concatenated hashes of the blob's chunks.
        is_bulk: True if no chunks follow, because the reader's transfer process will fetch them.
    """

    found: bool
    size: int = 0
    hashes: bytes = b""
    is_bulk: bool = False


class ReplicaRequest(Message, frozen=True, array_like=True):
    """Tells a node that a tag requires at least `replicas` copies of each of these blobs."""

    ids: tuple[str, ...]
    replicas: int


class Release(Message, frozen=True, array_like=True):
    """Tells a node that `owner`, such as a job, no longer needs a blob."""

    id: str
    owner: str


class Disown(Message, frozen=True, array_like=True):
    """Tells a node that some owners, such as purged jobs, will never need any blob again."""

    owners: tuple[str, ...]
