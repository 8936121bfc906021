"""The wire format of the gossip protocol, and the functions that decode it.

A UDP packet holds one body, which `detector.py` handles, and as many updates as fit, which
`merger.py` handles. Updates are encoded separately, so that each is encoded only once and its size
is known before it is chosen for a packet. Over TCP, nodes exchange a `MemberList`.

Messages are CBOR arrays, so never reorder fields. Add new fields at the end, with a default.
Decoding raises only `BadMessage`.

This module is pure.
"""

import functools
import ipaddress
import math
from typing import Annotated, ClassVar

import msgspec

from peerdisco_common.codec import BadMessage, Message, decode
from peerdisco_gossip.limits import (
    ACCEPTED_BYTES_MAX,
    ALL_CHECKSUMS_BYTES,
    COUNT_MAX,
    EXCHANGE_BYTES_MAX,
    METADATA_KEY_BYTES_MAX,
    METADATA_KEYS_MAX,
    METADATA_VALUE_BYTES_MAX,
)

NodeId = Annotated[str, msgspec.Meta(pattern=r"\A[a-z2-7]{32}\Z")]
Count = Annotated[int, msgspec.Meta(ge=0, le=COUNT_MAX)]
PortNumber = Annotated[int, msgspec.Meta(ge=1, le=65535)]
Key = Annotated[str, msgspec.Meta(min_length=1, max_length=METADATA_KEY_BYTES_MAX)]
Value = Annotated[bytes, msgspec.Meta(max_length=METADATA_VALUE_BYTES_MAX)]
Checksums = Annotated[bytes, msgspec.Meta(max_length=ALL_CHECKSUMS_BYTES)]
Buckets = Annotated[str, msgspec.Meta(pattern=r"\A[a-z2-7]{0,32}\Z")]

BACK_IN_S_MAX = 7 * 86400.0
"""The longest downtime that a stopping node may announce, which is one week."""

TIMEOUT_S_MAX = 60.0
"""The longest timeout that a request for an indirect probe may specify."""

_HOSTS_CACHED_MAX = 16_384
_UPDATES_CACHED_MAX = 2048


@functools.lru_cache(_HOSTS_CACHED_MAX)  # updates repeat the same few addresses
def _check_host(host: str) -> None:
    # For a host name the socket would query DNS, blocking the loop.
    if "%" in host:
        raise ValueError("a peer's IPv6 address must not have a scope ID")
    ipaddress.ip_address(host)


def _check_seconds(seconds: float, limit: float) -> None:
    if not 0.0 <= seconds <= limit:  # also refuses NaN
        raise ValueError(f"invalid duration {seconds}: expected 0 to {limit} seconds")


class Alive(Message, frozen=True, array_like=True, tag=1):
    """A claim that the node `id` is running at this address. Only that node can make it."""

    state: ClassVar[int] = 1
    id: NodeId
    generation: Count
    incarnation: Count
    host: str
    port: PortNumber

    def __post_init__(self) -> None:
        _check_host(self.host)


class Suspect(Message, frozen=True, array_like=True, tag=2):
    """A claim that the node `id` may have failed, because it did not answer a probe from `by`."""

    state: ClassVar[int] = 2
    id: NodeId
    generation: Count
    incarnation: Count
    by: NodeId


class Dead(Message, frozen=True, array_like=True, tag=3):
    """A claim by the node `by` that the node `id` is dead, because its suspicion timed out.

    If `by` equals `id`, the node is announcing its own shutdown. It then expects to be back in
    `back_in_s` seconds, where 0 means unknown.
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
    """A claim that the node `id` has left the cluster for good. Only that node can make it."""

    state: ClassVar[int] = 4
    id: NodeId
    generation: Count
    incarnation: Count


class Metadata(Message, frozen=True, array_like=True, tag=5):
    """An update to one key of a node's metadata.

    Among the updates since that node's last restart, the one with the highest version wins.
    """

    id: NodeId
    generation: Count
    version: Count
    key: Key
    value: Value


type Claim = Alive | Suspect | Dead | Left
"""An update about the state of a node; `state` is the value of a `MemberState`."""

Update = Alive | Suspect | Dead | Left | Metadata
"""A claim or a metadata change. Updates are piggybacked on packets of every kind."""


class Ping(Message, frozen=True, array_like=True, tag=1):
    """A request that the target node prove it is alive by replying with an `Ack`.

    Attributes:
        sequence: A number that the Ack repeats, to identify the probe.
        target: The node that should respond. Any other node at the same address stays silent.
        generation: The target's generation, as the sender knows it.
        digest: The sum of the target's metadata versions, as the sender knows them. If the target's
            own sum differs, it attaches its metadata to the Ack.
    """

    sequence: Count
    target: NodeId
    generation: Count
    digest: Count


class Ack(Message, frozen=True, array_like=True, tag=2):
    """The reply to a ping, which confirms that the node `subject` is alive.

    It comes from that node itself, or is forwarded by a member that pinged it on request.
    """

    sequence: Count
    subject: NodeId


class PingRequest(Message, frozen=True, array_like=True, tag=3):
    """A request to ping `target` on the sender's behalf (SWIM's indirect probe).

    `timeout_s` is the time left in the sender's probe. The receiver replies within that time with
    an `Ack` or a `Nack`. If neither arrives, the sender has reason to doubt its own network.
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
    """A negative reply to a `PingRequest`: the target has not answered the ping yet."""

    sequence: Count


class Gossip(Message, frozen=True, array_like=True, tag=5):
    """An empty message, for a packet whose only purpose is to carry piggybacked updates."""


Body = Ping | Ack | PingRequest | Nack | Gossip
"""The request or response in a packet."""


class Packet(Message, frozen=True, array_like=True):
    """The payload of a gossip datagram: one protocol message and any piggybacked updates."""

    body: Body
    updates: tuple[bytes, ...] = ()


class Entry(Message, frozen=True, array_like=True):
    """One metadata key of a member, with its version and value, as stored in a member list."""

    key: Key
    version: Count
    value: Value


class Row(Message, frozen=True, array_like=True):
    """One member's address, state and metadata, as stored in a member list.

    Attributes:
        state: The value of a `MemberState`.
        back_in_s: The seconds until a stopped member expects to return, or 0 if unknown.
        absent_s: The seconds since the member died or left. It lets all nodes forget the member at
            about the same time.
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


class StartInfo(Message, frozen=True, array_like=True):
    """When a node started, and how long the cluster has known it.

    If two nodes have the same ID, they compare these facts to decide which must stop.

    Attributes:
        claim: The sender's address, generation and incarnation.
        started_at: When the sender started, by its own clock. A node that receives its own value
            knows that it has merely contacted itself.
        known_s: How long the cluster has known the sender without interruption. It is 0 if the
            sender has just been away or is stopping.
    """

    claim: Alive
    started_at: float
    known_s: float

    def __post_init__(self) -> None:
        _check_seconds(self.known_s, math.inf)


class MemberList(Message, frozen=True, array_like=True):
    """All or part of a node's list of cluster members, as exchanged over TCP or saved to disk.

    Attributes:
        checksums: One checksum for each bucket, which is a group of members with similar IDs. They
            are sent instead of rows, to ask which buckets differ.
        buckets: The buckets that the rows belong to and that the response must cover, or None for
            all. In the response to checksums, it names the buckets that differ.
        start: Facts about the sender's process, in case the receiver has the same node ID.
    """

    sender: NodeId
    rows: tuple[Row, ...]
    checksums: Checksums = b""
    buckets: Buckets | None = None
    start: StartInfo | None = None


@functools.lru_cache(_UPDATES_CACHED_MAX)  # every update arrives several times
def decode_update(data: bytes) -> Update:
    """Decode one gossiped update of a member's state or metadata. Raises BadMessage if invalid."""
    return decode(data, Update)  # type: ignore[arg-type]  # mypy does not accept a union as type[T]


def decode_packet(data: bytes) -> tuple[Body, tuple[Update, ...]]:
    """Decode a datagram into its body and its updates. Raises BadMessage if any part is invalid."""
    if len(data) > ACCEPTED_BYTES_MAX:
        raise BadMessage(f"packet too long: {len(data)} bytes")
    packet = decode(data, Packet)
    if not packet.updates:
        return packet.body, ()
    return packet.body, tuple(decode_update(update) for update in packet.updates)


def decode_member_list(data: bytes) -> MemberList:
    """Decode a member list. Raises BadMessage if the data is invalid or too long."""
    if len(data) > EXCHANGE_BYTES_MAX:
        raise BadMessage(f"member list too long: {len(data)} bytes")
    return decode(data, MemberList)
