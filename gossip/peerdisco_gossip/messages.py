"""The wire format of gossip, and its decoders. Pure.

A packet is one body (a request or a response of the failure detector) and as many updates as fit.
Updates are encoded separately, so that a rumour is encoded only once and its size is known before
it is chosen. A roster is a view of the members, for exchanges over TCP.

Append fields with a default, never reorder them. The only error is `BadMessage`. `ledger.py`
processes the updates, `detector.py` the bodies.
"""

from __future__ import annotations

import functools
import ipaddress
import math
from typing import Annotated, ClassVar, TypeVar

import msgspec

from peerdisco_common.codec import BadMessage, Message, decode
from peerdisco_gossip.limits import (
    ACCEPTED_BYTES_MAX,
    COUNT_MAX,
    EXCHANGE_BYTES_MAX,
    METADATA_KEY_BYTES_MAX,
    METADATA_KEYS_MAX,
    METADATA_VALUE_BYTES_MAX,
    SUMS_BYTES,
)

T = TypeVar("T")

NodeId = Annotated[str, msgspec.Meta(pattern=r"\A[a-z2-7]{32}\Z")]
Count = Annotated[int, msgspec.Meta(ge=0, le=COUNT_MAX)]
PortNumber = Annotated[int, msgspec.Meta(ge=1, le=65535)]
Key = Annotated[str, msgspec.Meta(min_length=1, max_length=METADATA_KEY_BYTES_MAX)]
Value = Annotated[bytes, msgspec.Meta(max_length=METADATA_VALUE_BYTES_MAX)]
Sums = Annotated[bytes, msgspec.Meta(max_length=SUMS_BYTES)]
Buckets = Annotated[str, msgspec.Meta(pattern=r"\A[a-z2-7]{0,32}\Z")]

BACK_IN_S_MAX = 7 * 86400.0
"""Longest absence that a node may announce: a week."""

TIMEOUT_S_MAX = 60.0
"""Longest time that a helper may be asked to wait."""

_HOSTS_CACHED_MAX = 16_384
_UPDATES_CACHED_MAX = 2048


@functools.lru_cache(_HOSTS_CACHED_MAX)  # updates repeat the same few addresses
def _check_host(host: str) -> None:
    # For a host name the socket would query DNS, blocking the loop.
    if "%" in host:
        raise ValueError("a peer's address must not have a scope")
    ipaddress.ip_address(host)


def _check_seconds(seconds: float, limit: float) -> None:
    if not 0.0 <= seconds <= limit:  # also refuses NaN
        raise ValueError(f"invalid duration {seconds}: expected 0 to {limit} seconds")


class Alive(Message, frozen=True, array_like=True, tag=1):
    """The node is alive, at this address. Only the node itself creates this."""

    state: ClassVar[int] = 1
    id: NodeId
    generation: Count
    incarnation: Count
    host: str
    port: PortNumber

    def __post_init__(self) -> None:
        _check_host(self.host)


class Suspect(Message, frozen=True, array_like=True, tag=2):
    """The node did not respond to the member `by`, directly or through helpers."""

    state: ClassVar[int] = 2
    id: NodeId
    generation: Count
    incarnation: Count
    by: NodeId


class Dead(Message, frozen=True, array_like=True, tag=3):
    """The node did not refute a suspicion in time, so `by` declares it dead.

    From the node itself (`by` is `id`) it means that it stops now, and expects to be back in
    `back_in_s` seconds; 0 if unknown.
    """

    state: ClassVar[int] = 3
    id: NodeId
    generation: Count
    incarnation: Count
    by: NodeId
    back_in_s: float = 0.0

    def __post_init__(self) -> None:
        _check_seconds(self.back_in_s, BACK_IN_S_MAX)


class Left(Message, frozen=True, array_like=True, tag=4):
    """The node left the cluster permanently. Only the node itself creates this."""

    state: ClassVar[int] = 4
    id: NodeId
    generation: Count
    incarnation: Count


class Metadata(Message, frozen=True, array_like=True, tag=5):
    """One key of the node's own metadata; the higher version wins."""

    id: NodeId
    generation: Count
    version: Count
    key: Key
    value: Value


Claim = Alive | Suspect | Dead | Left
"""An update about the state of a node; `state` is the value of a `MemberState`."""

Update = Alive | Suspect | Dead | Left | Metadata
"""A claim or a metadata change, which packets carry beside their body."""


class Ping(Message, frozen=True, array_like=True, tag=1):
    """A direct probe.

    Attributes:
        sequence: Repeated in the response.
        target: The node that should respond; another one at the same address stays silent.
        generation: The target's generation, as the sender knows it.
        digest: Sum of the versions of the target's metadata, as the sender knows them. Versions
            only grow, so equal sums mean that nothing is missing.
    """

    sequence: Count
    target: NodeId
    generation: Count
    digest: Count


class Ack(Message, frozen=True, array_like=True, tag=2):
    """The subject is alive. Sent by the subject, or by a helper that got its response."""

    sequence: Count
    subject: NodeId


class PingRequest(Message, frozen=True, array_like=True, tag=3):
    """Ping the target for the sender.

    `timeout_s` is what remains of the sender's probe. The helper responds within a share of it with
    `Ack` or `Nack`, so that its silence means that the *sender* fails to receive.
    """

    sequence: Count
    target: NodeId
    host: str
    port: PortNumber
    timeout_s: float

    def __post_init__(self) -> None:
        _check_host(self.host)
        _check_seconds(self.timeout_s, TIMEOUT_S_MAX)


class Nack(Message, frozen=True, array_like=True, tag=4):
    """The helper has no response from the target so far."""

    sequence: Count


class Gossip(Message, frozen=True, array_like=True, tag=5):
    """A packet that only carries updates."""


Body = Ping | Ack | PingRequest | Nack | Gossip
"""The request or response in a packet."""


class Packet(Message, frozen=True, array_like=True):
    """One datagram: a body, and encoded updates."""

    body: Body
    updates: tuple[bytes, ...] = ()


class Entry(Message, frozen=True, array_like=True):
    """One key of a member's metadata within a roster."""

    key: Key
    version: Count
    value: Value


class Row(Message, frozen=True, array_like=True):
    """One member within a roster; `state` is the value of a `MemberState`.

    `absent_s` is the time since the member died or left, so that all nodes forget it in time.
    """

    id: NodeId
    generation: Count
    incarnation: Count
    state: Annotated[int, msgspec.Meta(ge=1, le=4)]
    host: str
    port: PortNumber
    back_in_s: float = 0.0
    metadata: Annotated[tuple[Entry, ...], msgspec.Meta(max_length=METADATA_KEYS_MAX)] = ()
    absent_s: float = 0.0

    def __post_init__(self) -> None:
        _check_host(self.host)
        _check_seconds(self.back_in_s, BACK_IN_S_MAX)
        _check_seconds(self.absent_s, math.inf)


class Start(Message, frozen=True, array_like=True):
    """A description of the sender's current run, for another node with the same id.

    Attributes:
        claim: The sender's address, generation and incarnation.
        born: When the sender started, by its own clock; shows a node that it contacted itself.
        known_s: How long others have known the sender without interruption; 0 if it was just away.
    """

    claim: Alive
    born: float
    known_s: float

    def __post_init__(self) -> None:
        _check_seconds(self.known_s, math.inf)


class Roster(Message, frozen=True, array_like=True):
    """The sender's view of the members, itself included, or a part of it.

    Attributes:
        sums: The sender's checksums, sent instead of rows to ask which buckets differ.
        buckets: The buckets that the rows belong to, and that the response must cover; None means
            all. In the response to checksums, which has no rows, the buckets that differ.
        start: The sender's start, for a node with the same id.
    """

    sender: NodeId
    rows: tuple[Row, ...]
    sums: Sums = b""
    buckets: Buckets | None = None
    start: Start | None = None


@functools.lru_cache(_UPDATES_CACHED_MAX)  # every update arrives several times
def decode_update(data: bytes) -> Update:
    """Decode one update; raises BadMessage."""
    return decode(data, Update)  # type: ignore[arg-type]  # mypy does not accept a union as type[T]


def decode_packet(data: bytes) -> tuple[Body, tuple[Update, ...]]:
    """Decode a datagram into body and updates; raises BadMessage even if one update is bad."""
    if len(data) > ACCEPTED_BYTES_MAX:
        raise BadMessage(f"packet too long: {len(data)} bytes")
    packet = decode(data, Packet)
    if not packet.updates:
        return packet.body, ()
    return packet.body, tuple(decode_update(update) for update in packet.updates)


def decode_roster(data: bytes) -> Roster:
    """Decode a roster; raises BadMessage, without decoding if the data is too long."""
    if len(data) > EXCHANGE_BYTES_MAX:
        raise BadMessage(f"member list too long: {len(data)} bytes")
    return decode(data, Roster)
