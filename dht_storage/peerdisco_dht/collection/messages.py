"""The messages of a garbage collection, and the content of its register. Pure."""

from __future__ import annotations

import msgspec

from peerdisco_common.codec import Message
from peerdisco_dht.registers.messages import Ballot

IDS_MAX = 4096
"""Maximum number of blob ids in one message."""


class Begin(Message, frozen=True, array_like=True):
    """A generation begins: from now on record which blobs are accessed, and collect marks.

    Attributes:
        knows_versions: Whether the collector chooses markers that know the versions of tags.
    """

    generation: int
    knows_versions: bool = False


class MarkPartitions(Message, frozen=True, array_like=True):
    """Read all registers of these partitions, and report to the participants what they name.

    In a dry run no register is changed.
    """

    generation: int
    partitions: tuple[int, ...]
    participants: tuple[str, ...]
    dry_run: bool = False


class Marked(Message, frozen=True, array_like=True):
    """The response to MarkPartitions.

    Attributes:
        registers: How many registers were read.
        references: How many blobs they name.
        failed: Why the marking is incomplete; empty when every participant got all marks.
    """

    registers: int = 0
    references: int = 0
    failed: str = ""


class Marks(Message, frozen=True, array_like=True):
    """A report of blobs that registers reference, and of owners that are alive.

    Attributes:
        ids: The 32 bytes of each blob's id.
        owners: Owners whose pins hold their blobs.
        partitions: Partitions of registers that are complete with this message.
        requested: Blobs that are named by tags with their own number of copies, and that number.
    """

    generation: int
    ids: tuple[bytes, ...] = ()
    owners: tuple[str, ...] = ()
    partitions: tuple[int, ...] = ()
    requested: tuple[tuple[bytes, int], ...] = ()


class Ack(Message, frozen=True, array_like=True):
    """The response to Begin and Marks: why it was refused, or empty.

    Attributes:
        knows_versions: In response to Begin, whether the node marks the earlier versions of tags.
    """

    refused: str = ""
    knows_versions: bool = False


class Sweep(Message, frozen=True, array_like=True):
    """Asks a node to judge one page of its blob rows: keep, trash or remove.

    Attributes:
        after: The page starts after this id.
    """

    generation: int
    after: str
    dry_run: bool


class Swept(Message, frozen=True, array_like=True):
    """The response to Sweep, for one page of rows.

    Attributes:
        counts: For each verdict, copies and bytes.
        after: Continue after this id; empty at the end.
        sample: In a dry run: some (id, bytes, verdict, reason).
        refused: Why nothing was swept.
    """

    counts: dict[str, tuple[int, int]]
    after: str = ""
    sample: tuple[tuple[str, int, str, str], ...] = ()
    refused: str = ""


class CollectionResult(Message, frozen=True, array_like=True):
    """How a generation ended.

    Attributes:
        finished: The wall time at which the collection ended.
        counts: For each verdict, copies and bytes, over all nodes.
        failed: Why it swept nothing, or not all nodes; empty when it was complete.
    """

    generation: int
    finished: float
    counts: dict[str, tuple[int, int]]
    failed: str = ""


class CollectionState(Message, frozen=True, array_like=True):
    """The content of the garbage collection's register.

    Attributes:
        generation: The number of the newest collection.
        began: Wall time at which the newest collection began, dry runs excepted.
        collector: The node that runs the newest collection.
        held: Whether an operator has put collections on hold.
        last: The result of the last collection that ended, dry runs excepted.
        dry_run: Whether the newest is a dry run.
    """

    generation: int = 0
    began: float = 0.0
    collector: str = ""
    held: bool = False
    last: CollectionResult | None = None
    dry_run: bool = False


class CollectionProgress(Message, frozen=True, array_like=True):
    """A running collection, or the last one of its collector.

    Attributes:
        generation: The number of the collection; 0 when this node never ran one.
        phase: "begin", "mark", "sweep" or "done".
        partitions: Partitions of registers that were read, of 4096.
        references: How many blobs the registers that were read name.
        nodes: Nodes that were swept.
        participants: Nodes that take part.
        counts: For each verdict, copies and bytes so far.
        failed: Why the collection ended early; empty if it did not.
        sample: In a dry run: some (id, bytes, verdict, reason).
    """

    generation: int = 0
    phase: str = "done"
    dry_run: bool = False
    partitions: int = 0
    registers: int = 0
    references: int = 0
    nodes: int = 0
    participants: int = 0
    counts: dict[str, tuple[int, int]] = msgspec.field(default_factory=dict)
    failed: str = ""
    sample: tuple[tuple[str, int, str, str], ...] = ()


class Rows(Message, frozen=True, array_like=True):
    """Asks a node for one step through its registers' rows, after a storage key."""

    after: bytes = b""


class RowsMarked(Message, frozen=True, array_like=True):
    """The tombstones that a node has found in one step.

    Attributes:
        after: Continue after this key; empty at the end.
        version: The highest of their versions.
    """

    after: bytes
    tombstones: int
    version: int


class RowsDue(Message, frozen=True, array_like=True):
    """The names of tombstones whose marks are old enough, and the key to continue after."""

    after: bytes
    names: tuple[str, ...]


class Erase(Message, frozen=True, array_like=True):
    """Clear, or remove, the rows that are due and have accepted these ballots."""

    ballots: dict[str, Ballot]
    removes: bool = False


class Erased(Message, frozen=True, array_like=True):
    """The names of an Erase of which the node now durably has no value."""

    names: tuple[str, ...]
