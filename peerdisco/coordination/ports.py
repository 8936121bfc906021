"""What coordination needs from other components, as Protocols; `node.py` passes them in.

`Ports` bundles them. Nothing here has behaviour.
"""

from __future__ import annotations

import random
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Protocol, TypeVar

from peerdisco.messages import Assignment, JobSpec, Outcome

NodeId = str
T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)


class Rpc(Protocol):
    """Calls between nodes, this one included; every failure of `call` is an OSError."""

    async def call(self, peer: NodeId, method: str, body: bytes, *, timeout: float) -> bytes:
        """One request, one answer. ConnectionError: not delivered; other OSErrors: unknown."""

    def serve(self, method: str, handler: Callable[[NodeId, bytes], Awaitable[bytes]]) -> None:
        """Answer calls of a method."""


class Members(Protocol):
    """The membership list, maintained by gossip."""

    def alive(self) -> list[NodeId]:
        """Sorted ids of the nodes that are alive or only suspected, this one included."""

    def known(self) -> list[NodeId]:
        """Sorted ids of all nodes that have not left, dead ones included."""

    def recent(self, absent_s: float) -> list[NodeId]:
        """Nodes that are alive, or were no longer ago than this."""

    def removed(self) -> list[NodeId]:
        """Nodes that have left, or that an operator has removed or given up."""

    def name_of(self, node: NodeId) -> str:
        """The display name of a node."""

    def zones(self) -> Mapping[NodeId, str]:
        """The zone of each node that stores data; a node without a zone is one of its own."""

    def unfit(self, python: str) -> list[NodeId]:
        """Living nodes whose workers run another `major.minor` of Python; none when all do."""

    def paused(self) -> list[NodeId]:
        """Live nodes that get no new tasks."""

    def wires(self) -> Mapping[NodeId, tuple[int, int]]:
        """The lowest and the highest wire version of each node that has announced them.

        Nodes that are down for a short while, as for an upgrade, are included.
        """

    def subscribe(self, callback: Callable[[object], None]) -> None:
        """Call back whenever a node joins, is suspected, dies or leaves."""


class StateMachine(Protocol):
    """What a group replicates."""

    def apply(self, index: int, command: bytes) -> object:
        """Apply a committed entry."""

    def snapshot(self) -> bytes:
        """All state."""

    def restore(self, data: bytes) -> None:
        """Replace all state."""


class Group(Protocol):
    """One Raft group on this node. Failures are `Failures.election`."""

    @property
    def leader(self) -> NodeId | None:
        """The leader, as far as this node knows."""

    @property
    def term(self) -> int:
        """The current term."""

    @property
    def is_leader(self) -> bool:
        """Whether this node leads."""

    @property
    def voters(self) -> tuple[NodeId, ...]:
        """The members."""

    @property
    def electorate(self) -> tuple[NodeId, ...]:
        """All nodes whose votes count: during a change of voters, the old and the new ones."""

    @property
    def followers(self) -> tuple[NodeId, ...]:
        """While this node leads, the other members that have acknowledged its log."""

    @property
    def recoveries(self) -> int:
        """How often the group was recovered by force."""

    @property
    def known_commit(self) -> tuple[int, int]:
        """Index and term of a committed entry, which a joining node must not undo."""

    @property
    def superseded(self) -> bool:
        """The group was force-recovered without this node, which may join it again."""

    async def propose(self, command: bytes, *, timeout: float) -> object:
        """Commit an entry and return what applying it here returned."""

    async def read_index(self, *, timeout: float) -> None:
        """Return once everything is applied here that had been committed when this was called."""

    async def change_voters(self, voters: Sequence[NodeId], *, timeout: float) -> None:
        """Replace the members by joint consensus."""

    def subscribe(self, callback: Callable[[object], None]) -> None:
        """Call back on every change of leader or term."""


class Groups(Protocol):
    """All Raft groups of this node."""

    async def create(
        self,
        name: str,
        voters: Sequence[NodeId],
        machine: StateMachine,
        *,
        campaign: bool = False,
        candidate: str = "",
        recoveries: int = 0,
        floor: tuple[int, int] = (0, 0),
    ) -> Group:
        """Join a group, durably; `campaign` makes this node a candidate at once.

        In a new group this node votes for the `candidate` at once, if there is one.

        An existing group is joined with no voters, and with the `recoveries` and `known_commit` of
        one of its members.
        """

    def open(self, name: str, machine: StateMachine) -> Group:
        """Resume a group that is in the store."""

    def names(self) -> list[str]:
        """All groups in the store."""

    async def dissolve(self, name: str) -> None:
        """Delete a group from this node, durably."""


class Versioned(Protocol):
    """A register's value and the version to change it by."""

    @property
    def version(self) -> int:
        """Grows with each change."""

    @property
    def value(self) -> bytes:
        """The value."""


class Watch(Protocol[T_co]):
    """Some of the registers that this node has a replica of; these may be outdated."""

    @property
    def found(self) -> Mapping[str, T_co]:
        """What was selected of each, by its key without the prefix."""

    @property
    def is_complete(self) -> bool:
        """Whether `load` has returned."""

    async def load(self) -> None:
        """Read the registers from before this node's start."""

    async def refresh(self, key: str) -> None:
        """Replace what was found by the newest value, if that can be read."""


class Registers(Protocol):
    """Linearizable registers. Failures are `Failures.storage`."""

    def watch(self, prefix: str, select: Callable[[bytes], T | None]) -> Watch[T]:
        """Follow the registers with a prefix, except those for which `select` returns None."""

    async def create(self, key: str, value: bytes) -> bytes:
        """Create a register if it is absent; returns the value that it has now."""

    async def read(self, key: str) -> Versioned | None:
        """The register, or None."""

    async def compare_and_set(self, key: str, expected_version: int, value: bytes) -> bool:
        """Write if the version still is the expected one."""


class BlobInfo(Protocol):
    """A stored blob."""

    @property
    def id(self) -> str:
        """Its name, `b3-...`."""


class Blobs(Protocol):
    """Immutable blobs. Failures are `Failures.storage`; a missing blob is a LookupError."""

    async def put_bytes(self, data: bytes, *, owner: str, vital: bool = False) -> BlobInfo:
        """Store bytes for an owner; returns when a quorum of replicas is durable."""

    async def admit(self, data: bytes) -> str:
        """The id of bytes that are stored elsewhere or later, if this node may store any now."""

    async def delete(self, blob_id: str, /, *, owner: str) -> None:
        """Release the owner's claim; without another owner the blob is deleted."""

    async def read(self, blob_id: str, /, *, limit_bytes: int) -> bytes:
        """A whole blob."""

    def replica_set(self, blob_id: str, /) -> tuple[NodeId, ...]:
        """The nodes that should hold a blob; no I/O."""


class Tag(Protocol):
    """A tag's contents."""

    @property
    def urls(self) -> Sequence[Sequence[str]]:
        """One list of replicas for each blob."""

    @property
    def owner(self) -> str:
        """Who created it."""


class TagPage(Protocol):
    """A page of tag names."""

    @property
    def names(self) -> Sequence[str]:
        """Sorted names."""

    @property
    def next(self) -> str | None:
        """The name after which the next page begins; None on the last one."""

    @property
    def missing(self) -> Sequence[int]:
        """Partitions that did not respond: their names are missing."""


class Tags(Protocol):
    """Named lists of URLs. Failures are `Failures.storage`; a missing tag is a LookupError."""

    async def get(self, name: str) -> Tag:
        """A tag."""

    async def replace(self, name: str, urls: Sequence[Sequence[str]]) -> object:
        """Set a tag's whole contents, creating it if necessary; all blobs must exist."""

    async def record(self, name: str, urls: Sequence[Sequence[str]], *, owner: str) -> object:
        """Like `replace`, but blobs may be missing, and the tag belongs to the owner."""

    async def delete(self, name: str, *, now: bool = False) -> object:
        """Delete a tag; a missing one may raise LookupError.

        With `now` it cannot be restored; otherwise it may keep its blobs for a while.
        """

    async def list(self, prefix: str, *, after: str = "", limit: int = 1000) -> TagPage:
        """Names that begin with a prefix and sort after `after`."""


class Execution(Protocol):
    """Runs attempts on this node."""

    @property
    def slots(self) -> int:
        """How many attempts may run at the same time."""

    async def run(self, assignment: Assignment) -> Outcome:
        """Run an attempt until it ends. Cancelling kills it."""

    def printed(self, job: str) -> dict[int, tuple[str, ...]]:
        """What running attempts of a job have printed since the last call, by their numbers.

        Bounded: a last line says how many were omitted. An `Outcome.log` holds only lines that were
        not returned here.
        """

    async def jobs(self) -> list[str]:
        """Jobs that may have files on this node. Raises OSError."""

    async def forget(self, job: str) -> None:
        """The job is over: delete its files on this node.

        Raises OSError when some remain; `jobs` then still lists the job.
        """


class Pauses(Protocol):
    """Whether this node takes tasks."""

    @property
    def own(self) -> object | None:
        """Why it takes no tasks; None while it does."""

    def subscribe(self, callback: Callable[[], None]) -> None:
        """Call back at each change."""

    def did_well(self) -> None:
        """Record that a task has succeeded here."""


@dataclass(frozen=True, slots=True)
class Failures:
    """The exceptions of other components, in tuples for `except`.

    Attributes:
        election: Of a Group: not leader, dropped, or unknown; and OSError.
        storage: Of Registers, Blobs and Tags: unavailable, missing, or conflicting; and OSError.
        damaged: Of Groups, among those of `election`: what is stored of a group cannot be read.
    """

    election: tuple[type[Exception], ...]
    storage: tuple[type[Exception], ...]
    damaged: type[Exception]

    @property
    def any(self) -> tuple[type[Exception], ...]:
        """Either."""
        return self.election + self.storage


@dataclass(frozen=True, slots=True)
class Ports:
    """Everything that coordination needs from other components.

    Attributes:
        me: This node.
        wall_time: Seconds since the epoch, for display.
        rng: Coordination's random stream.
        read_spec: Reads the plain header of a job pack; raises ValueError for anything else.
    """

    me: NodeId
    rpc: Rpc
    members: Members
    groups: Groups
    registers: Registers
    blobs: Blobs
    tags: Tags
    execution: Execution
    pauses: Pauses
    failures: Failures
    wall_time: Callable[[], float]
    rng: random.Random
    read_spec: Callable[[bytes], Awaitable[JobSpec]]
