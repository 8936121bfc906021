"""The table of members, and the order of claims about them. Pure.

Claims are ordered by (generation, incarnation, state). The generation counts the starts of the
node, the incarnation its refutations within one start; with equal numbers the more severe state
wins. Only the node itself raises its numbers, so it can refute every claim.

`ledger.py` decides what changes here.
"""

from __future__ import annotations

import enum
import random
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from types import MappingProxyType

from peerdisco_gossip.limits import BUCKETS, COUNT_MAX, SUM_BYTES
from peerdisco_gossip.messages import Alive, Claim, Dead, Entry, Left, Row, Suspect
from peerdisco_gossip.rosters import Facts, fingerprint
from peerdisco_gossip.suspicion import Suspicion

Address = tuple[str, int]
Precedence = tuple[int, int, int]
SaysEphemeral = Callable[[str, bytes], bool]
"""Whether a key and value of a member's metadata say that it is ephemeral."""


class MemberState(enum.IntEnum):
    """The state of a member; the greater value is the more severe claim."""

    ALIVE = 1
    """The member responds."""
    SUSPECT = 2
    """The member did not respond, and has a while to refute that. It still counts as alive."""
    DEAD = 3
    """The member did not refute the suspicion in time, or said that it stops. It is retried."""
    LEFT = 4
    """The member announced that it leaves permanently."""


@dataclass(frozen=True, slots=True)
class Member:
    """A node as the membership list sees it.

    Attributes:
        address: The host and port for datagrams and for HTTP between nodes.
        generation: How often the node has started.
        incarnation: How often the node has refuted a claim since its start.
        metadata: Small values that the node publishes.
        back_by: When the node expects to be back, in this loop's time; None if not announced.
        is_ephemeral: Whether the node is known to come and go, so that it is forgotten soon.
    """

    id: str
    address: Address
    state: MemberState
    generation: int
    incarnation: int
    metadata: Mapping[str, bytes]
    back_by: float | None = None
    is_ephemeral: bool = False


@dataclass(frozen=True, slots=True)
class MemberChanged:
    """A member is new or has changed; `previous` is its earlier state, None for a new one."""

    member: Member
    previous: MemberState | None


def precedence_of(claim: Claim) -> Precedence:
    """The claim's place in the order: the greatest wins."""
    return (claim.generation, claim.incarnation, claim.state)


@dataclass(slots=True)
class Record:
    """What is known of one member. `suspicion` is set exactly while the state is SUSPECT.

    Call `Members.changed` after writing to it; that updates `fingerprint` and `is_ephemeral`.
    """

    id: str
    address: Address
    generation: int
    incarnation: int
    state: MemberState
    since: float
    metadata: dict[str, tuple[int, bytes]] = field(default_factory=dict)
    suspicion: Suspicion | None = None
    back_by: float | None = None
    accuser: str = ""
    fingerprint: int = 0
    is_ephemeral: bool = False

    @property
    def precedence(self) -> Precedence:
        return (self.generation, self.incarnation, self.state)

    @property
    def life(self) -> tuple[int, int]:
        return (self.generation, self.incarnation)

    @property
    def digest(self) -> int:
        """Sum of the metadata's versions, equal to the member's own if nothing is missing."""
        if not self.metadata:
            return 0
        return sum(version for version, _ in self.metadata.values()) & COUNT_MAX

    @property
    def is_present(self) -> bool:
        return self.state <= MemberState.SUSPECT

    def snapshot(self) -> Member:
        """A frozen copy for subscribers."""
        metadata = {key: value for key, (_, value) in sorted(self.metadata.items())}
        return Member(
            self.id,
            self.address,
            self.state,
            self.generation,
            self.incarnation,
            MappingProxyType(metadata),
            self.back_by,
            self.is_ephemeral,
        )

    def claim(self) -> Claim:
        """The known state, as a claim for others."""
        match self.state:
            case MemberState.ALIVE:
                return Alive(self.id, self.generation, self.incarnation, *self.address)
            case MemberState.SUSPECT:
                return Suspect(self.id, self.generation, self.incarnation, self.accuser)
            case MemberState.DEAD:
                return Dead(self.id, self.generation, self.incarnation, self.accuser)
            case MemberState.LEFT:
                return Left(self.id, self.generation, self.incarnation)

    def accusation(self) -> tuple[Claim, ...]:
        """The claim that this member should refute, if any; sent first to it (Lifeguard, IV.C)."""
        return () if self.state == MemberState.ALIVE else (self.claim(),)

    def row(self, now: float) -> Row:
        """The known state, as a row of a roster."""
        entries = sorted(self.metadata.items())
        return Row(
            self.id,
            self.generation,
            self.incarnation,
            int(self.state),
            *self.address,
            back_in_s=max(0.0, self.back_by - now) if self.back_by is not None else 0.0,
            metadata=tuple(Entry(key, version, value) for key, (version, value) in entries),
            absent_s=0.0 if self.is_present else max(0.0, now - self.since),
        )

    def agrees_with(self, row: Row) -> bool:
        """Whether a row equals this record. Never for a suspect, whose row is a confirmation."""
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

    def facts(self) -> Facts:
        """The parts of the record that both sides of a comparison should agree on."""
        metadata = tuple(sorted(self.metadata.items())) if self.metadata else ()
        state = int(self.state)
        return (self.id, self.generation, self.incarnation, state, *self.address, metadata)


_SCANNED_MAX = 32
_TRIES_PER_MEMBER = 4


class Members:
    """All records by id, with an index of absent members and of suspects."""

    def __init__(self, says_ephemeral: SaysEphemeral | None = None) -> None:
        self._says_ephemeral = says_ephemeral
        self._records: dict[str, Record] = {}
        self._list: list[Record] = []
        self._absent: dict[str, None] = {}
        self._suspects: dict[str, None] = {}
        self._sums = dict.fromkeys(BUCKETS, 0)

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
        """Update indexes and checksums, after every write to a record."""
        before, record.fingerprint = record.fingerprint, fingerprint(record.facts())
        self._sums[record.id[0]] ^= before ^ record.fingerprint
        record.is_ephemeral = self.is_ephemeral(
            (key, value) for key, (_, value) in record.metadata.items()
        )
        _update_index(self._absent, record.id, belongs=not record.is_present)
        _update_index(self._suspects, record.id, belongs=record.state == MemberState.SUSPECT)

    def is_ephemeral(self, metadata: Iterable[tuple[str, bytes]]) -> bool:
        says = self._says_ephemeral
        return says is not None and any(says(key, value) for key, value in metadata)

    def forget(self, node_id: str) -> None:
        record = self._records.pop(node_id)
        self._list.remove(record)
        self._sums[node_id[0]] ^= record.fingerprint
        self._absent.pop(node_id, None)
        self._suspects.pop(node_id, None)

    @property
    def present_count(self) -> int:
        """Number of members that are ALIVE or SUSPECT."""
        return len(self._records) - len(self._absent)

    def all(self) -> list[Record]:
        return list(self._list)

    def present(self) -> list[Record]:
        return [record for record in self._list if record.is_present]

    def sample(
        self, count: int, fits: Callable[[Record], bool], rng: random.Random
    ) -> list[Record]:
        """Choose up to `count` different members for which `fits` is true, in random order.

        In a large cluster a few random tries usually find them without a look at all members.
        """
        chosen: dict[str, Record] = {}
        if len(self._list) > _SCANNED_MAX:
            for _ in range(_TRIES_PER_MEMBER * count):
                record = self._list[rng.randrange(len(self._list))]
                if fits(record):
                    chosen[record.id] = record
                    if len(chosen) == count:
                        return list(chosen.values())
        fitting = [record for record in self._list if fits(record)]
        return rng.sample(fitting, min(count, len(fitting)))

    def absent(self) -> list[Record]:
        """All members that died or left."""
        return [self._records[node_id] for node_id in self._absent]

    def first_absent(self, besides: Record) -> Record | None:
        others = (node_id for node_id in self._absent if node_id != besides.id)
        return self._records.get(next(others, ""))

    def suspects(self) -> list[Record]:
        return [self._records[node_id] for node_id in self._suspects]

    def sums(self) -> bytes:
        """The concatenated checksums of all buckets of members."""
        return b"".join(number.to_bytes(SUM_BYTES, "big") for number in self._sums.values())


def _update_index(index: dict[str, None], node_id: str, *, belongs: bool) -> None:
    if belongs:
        index[node_id] = None
    else:
        index.pop(node_id, None)
