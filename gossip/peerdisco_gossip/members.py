"""`MemberTable`: what this node knows about each member of the cluster.

This module also decides which of two conflicting reports about a member wins.

A claim is a statement about a member's state, such as "C is suspect". Claims are ordered by
(generation, incarnation, state), and the greatest wins. The generation counts the member's starts,
and the incarnation counts its refutations since it last started. If both are equal, the more severe
state wins. Only the member itself raises these numbers, so it can overrule any claim about itself.
It also raises them when it moves or departs, and when others remember higher numbers.

`merger.py` applies claims to the table. This module is pure.
"""

import enum
import random
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from types import MappingProxyType

import msgspec

from peerdisco_gossip.checksums import HashedFields, fingerprint
from peerdisco_gossip.limits import BUCKETS, CHECKSUM_BYTES, COUNT_MAX
from peerdisco_gossip.messages import Alive, Claim, Dead, Entry, Left, Row, Suspect
from peerdisco_gossip.suspicion import Suspicion

type Address = tuple[str, int]
type Precedence = tuple[int, int, int]
type SaysEphemeral = Callable[[str, bytes], bool]
"""A function that returns True if a metadata key and value mark a member as ephemeral."""


class MemberState(enum.IntEnum):
    """Whether a member is alive, suspected, dead or gone, in order of increasing severity."""

    ALIVE = 1
    """The member responds."""
    SUSPECT = 2
    """The member failed a probe. It counts as alive until the suspicion times out."""
    DEAD = 3
    """The member did not refute a suspicion in time, or announced a shutdown. It may return."""
    LEFT = 4
    """The member announced that it leaves permanently."""


@dataclass(frozen=True, slots=True)
class Member:
    """An immutable snapshot of what this node knows about one cluster member.

    Attributes:
        address: The host and port for datagrams and for HTTP between nodes.
        generation: How many times the member has started.
        incarnation: A counter that the member raises to refute a claim, such as that it is dead.
        metadata: Small values that the member publishes.
        back_by: The event loop time by which a stopped member expects to return, if it said so.
        is_ephemeral: True for a short-lived node, which is forgotten soon after it dies or leaves.
    """

    id: str
    address: Address
    state: MemberState
    generation: int
    incarnation: int
    metadata: Mapping[str, bytes]
    back_by: float | None = None
    is_ephemeral: bool = False


class MemberChanged(msgspec.Struct, frozen=True):
    """An event that reports a new member, or a change to a member's state, address or metadata.

    `previous` is the member's state before the change, or None if the member is new.
    """

    member: Member
    previous: MemberState | None


def precedence_of(claim: Claim) -> Precedence:
    """Return a sort key that decides which of two reports about a member's state wins.

    Such a report, called a claim, says for example that the member is alive or suspect.

    Of two claims about the same member, the one with the greater key overrides the other.
    """
    return (claim.generation, claim.incarnation, claim.state)


class Record(msgspec.Struct):
    """The mutable entry for one member in this node's member table.

    Call `MemberTable.changed` after every write, to update the derived fields and the indexes.

    Attributes:
        since: When this node accepted the member's current state.
        metadata: The version and the value of each metadata key.
        suspicion: The suspicion timer, which is set if and only if the state is SUSPECT.
        accuser: The ID of the node that claimed that the member is suspect or dead.
        fingerprint: The record's hash, which is part of a checksum with which two nodes compare
            their member lists.
    """

    id: str
    address: Address
    generation: int
    incarnation: int
    state: MemberState
    since: float
    metadata: dict[str, tuple[int, bytes]] = msgspec.field(default_factory=dict)
    suspicion: Suspicion | None = None
    back_by: float | None = None
    accuser: str = ""
    fingerprint: int = 0
    is_ephemeral: bool = False

    @property
    def precedence(self) -> Precedence:
        return (self.generation, self.incarnation, self.state)

    @property
    def claim_version(self) -> tuple[int, int]:
        return (self.generation, self.incarnation)

    @property
    def digest(self) -> int:
        """The sum of the version numbers of all of this member's metadata keys.

        Pings carry the sum, so that the member can tell whether the sender's copy of its metadata
        is outdated. Versions only grow, so the sums are equal only if no update is missing.
        """
        if not self.metadata:
            return 0
        return sum(version for version, _ in self.metadata.values()) & COUNT_MAX

    @property
    def is_present(self) -> bool:
        """True if the member is alive or merely suspected, and False if it is dead or has left."""
        return self.state <= MemberState.SUSPECT

    def snapshot(self) -> Member:
        """Return an immutable `Member` with this member's current state, for other packages."""
        metadata = {key: value for key, (_, value) in sorted(self.metadata.items())}
        return Member(
            id=self.id,
            address=self.address,
            state=self.state,
            generation=self.generation,
            incarnation=self.incarnation,
            metadata=MappingProxyType(metadata),
            back_by=self.back_by,
            is_ephemeral=self.is_ephemeral,
        )

    def claim(self) -> Claim:
        """Return the member's current state as an Alive, Suspect, Dead or Left message."""
        match self.state:
            case MemberState.ALIVE:
                return Alive(self.id, self.generation, self.incarnation, *self.address)
            case MemberState.SUSPECT:
                return Suspect(self.id, self.generation, self.incarnation, self.accuser)
            case MemberState.DEAD:
                return Dead(self.id, self.generation, self.incarnation, self.accuser)
            case MemberState.LEFT:
                return Left(self.id, self.generation, self.incarnation)

    def claims_to_refute(self) -> tuple[Claim, ...]:
        """Return the message that declares this member suspect, dead or gone, as a tuple.

        The tuple is empty if the member is considered alive.

        Packets to the member carry this message first, so that the member can refute it as early as
        possible (Lifeguard, section IV.C).
        """
        return () if self.state == MemberState.ALIVE else (self.claim(),)

    def row(self, now: float) -> Row:
        """Return this member's address, state and metadata as a `Row`, to be sent or saved."""
        entries = sorted(self.metadata.items())
        return Row(
            id=self.id,
            generation=self.generation,
            incarnation=self.incarnation,
            state=int(self.state),
            host=self.address[0],
            port=self.address[1],
            back_in_s=max(0.0, self.back_by - now) if self.back_by is not None else 0.0,
            metadata=tuple(Entry(key, version, value) for key, (version, value) in entries),
            absent_s=0.0 if self.is_present else max(0.0, now - self.since),
        )

    def agrees_with(self, row: Row) -> bool:
        """Return True if a peer's information about this member, `row`, matches our own.

        Merging it can then be skipped. A row in the SUSPECT state never matches, because it may
        count as a confirmation of the suspicion.
        """
        return (
            self.state == row.state != MemberState.SUSPECT
            and self.generation == row.generation
            and self.incarnation == row.incarnation
            and self.address == (row.host, row.port)
            and len(self.metadata) == len(row.metadata)
            and all(
                self.metadata.get(entry.key) == (entry.version, entry.value)
                for entry in row.metadata
            )
        )

    def hashed_fields(self) -> HashedFields:
        """Return this member's fields that go into the checksums of the member list.

        Local timestamps are excluded, because they differ between nodes.
        """
        metadata = tuple(sorted(self.metadata.items())) if self.metadata else ()
        state = int(self.state)
        return (self.id, self.generation, self.incarnation, state, *self.address, metadata)


_SCANNED_MAX = 32
_TRIES_PER_MEMBER = 4


class MemberTable:
    """The records of all known members by node ID, including this node and dead members.

    The table also maintains indexes of absent and suspected members, and the checksums with which
    two nodes compare their tables.
    """

    def __init__(self, says_ephemeral: SaysEphemeral | None = None) -> None:
        self._says_ephemeral = says_ephemeral
        self._records: dict[str, Record] = {}
        self._list: list[Record] = []
        self._absent: dict[str, None] = {}
        self._suspects: dict[str, None] = {}
        self._checksums = dict.fromkeys(BUCKETS, 0)

    def __len__(self) -> int:
        return len(self._records)

    def get(self, node_id: str) -> Record | None:
        return self._records.get(node_id)

    def add(self, record: Record) -> None:
        assert record.id not in self._records
        self._records[record.id] = record
        self._list.append(record)
        self.changed(record)

    def changed(self, record: Record) -> None:
        """Update the table's indexes and checksums after a member's `record` was modified.

        Call this after every modification.
        """
        old_fingerprint = record.fingerprint
        record.fingerprint = fingerprint(record.hashed_fields())
        # XOR is its own inverse, so this removes the old fingerprint and adds the new one.
        self._checksums[record.id[0]] ^= old_fingerprint ^ record.fingerprint
        record.is_ephemeral = self.is_ephemeral(
            (key, value) for key, (_, value) in record.metadata.items()
        )
        _update_index(self._absent, record.id, belongs=not record.is_present)
        _update_index(self._suspects, record.id, belongs=record.state == MemberState.SUSPECT)

    def is_ephemeral(self, metadata: Iterable[tuple[str, bytes]]) -> bool:
        says_ephemeral = self._says_ephemeral
        return says_ephemeral is not None and any(
            says_ephemeral(key, value) for key, value in metadata
        )

    def forget(self, node_id: str) -> None:
        record = self._records.pop(node_id)
        self._list.remove(record)
        self._checksums[node_id[0]] ^= record.fingerprint
        self._absent.pop(node_id, None)
        self._suspects.pop(node_id, None)

    @property
    def present_count(self) -> int:
        """The number of members that are alive or suspected, including this node."""
        return len(self._records) - len(self._absent)

    def all(self) -> list[Record]:
        return list(self._list)

    def present(self) -> list[Record]:
        return [record for record in self._list if record.is_present]

    def sample(
        self, count: int, predicate: Callable[[Record], bool], rng: random.Random
    ) -> list[Record]:
        """Return up to `count` distinct random members for which `predicate` is true.

        In a large cluster, a few random picks usually find enough members without a scan of the
        whole table.
        """
        chosen: dict[str, Record] = {}
        if len(self._list) > _SCANNED_MAX:
            for _ in range(_TRIES_PER_MEMBER * count):
                record = self._list[rng.randrange(len(self._list))]
                if predicate(record):
                    chosen[record.id] = record
                    if len(chosen) == count:
                        return list(chosen.values())
        candidates = [record for record in self._list if predicate(record)]
        return rng.sample(candidates, min(count, len(candidates)))

    def absent(self) -> list[Record]:
        """Return the records of all members that have died or left."""
        return [self._records[node_id] for node_id in self._absent]

    def first_absent(self, excluding: Record) -> Record | None:
        """Return the member that has been dead or gone for the longest time, or None.

        The order is that in which this node recorded the absences.

        The member `excluding` is skipped.
        """
        others = (node_id for node_id in self._absent if node_id != excluding.id)
        return self._records.get(next(others, ""))

    def suspects(self) -> list[Record]:
        return [self._records[node_id] for node_id in self._suspects]

    def checksums(self) -> bytes:
        """Return checksums of the member list, for finding differences from a peer's list.

        The members are divided into 32 buckets by ID, with one checksum for each bucket.
        """
        return b"".join(
            number.to_bytes(CHECKSUM_BYTES, "big") for number in self._checksums.values()
        )


def _update_index(index: dict[str, None], node_id: str, *, belongs: bool) -> None:
    if belongs:
        index[node_id] = None
    else:
        index.pop(node_id, None)
