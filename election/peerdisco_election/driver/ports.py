"""What this package needs from the node, beside the store, as Protocols."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass
from typing import Protocol

CHANNEL = 2
"""The datagram channel of the heartbeats between nodes."""

Address = tuple[str, int]


class StateMachine(Protocol):
    """What a group replicates. It must be deterministic, read no clock, and never raise."""

    def apply(self, index: int, command: bytes) -> object:
        """Apply a committed command; the proposer gets the result."""

    def snapshot(self) -> bytes | Iterable[bytes]:
        """Serialise the whole state as it is now. Pieces are taken while more is applied."""

    def restore(self, data: bytes) -> None:
        """Replace the whole state by an earlier `snapshot`."""


class Links(Protocol):
    """One long-lived ordered stream to each peer."""

    def send(self, peer: str, frame: bytes) -> bool:
        """Queue a frame. False when it was dropped; it may be lost later too."""


class Datagrams(Protocol):
    """Encrypted datagrams, each on a numbered channel."""

    def send(self, address: Address, channel: int, payload: bytes) -> bool:
        """Send a datagram. False when it was dropped; it may be lost later too."""

    def subscribe(self, channel: int, handler: Callable[[str, Address, bytes], None]) -> None:
        """Call back with the authenticated sender, its address and the payload."""


class Rpc(Protocol):
    """Calls between nodes, this one included."""

    async def call(self, peer: str, method: str, body: bytes, *, timeout: float) -> bytes:
        """Send a request and return the response; every failure is an OSError."""

    def serve(self, method: str, handler: Callable[[str, bytes], Awaitable[bytes]]) -> None:
        """Serve calls of a method."""


@dataclass(frozen=True, slots=True)
class Network:
    """How a node reaches the others.

    Attributes:
        datagrams: For heartbeats; without them, heartbeats use the links.
        address_of: Where a peer's datagrams go; None while unknown.
    """

    links: Links
    datagrams: Datagrams | None = None
    address_of: Callable[[str], Address | None] = lambda _peer: None


@dataclass(slots=True)
class Counters:
    """What was dropped, and why, since the node started.

    Attributes:
        bad_frames: Frames and datagrams that could not be decoded.
        unknown_groups: Messages for groups that this node does not have.
        other_recoveries: Messages from members of another recovery generation.
        full_inbox: Frames that arrived faster than they could be processed.
        full_links: Frames that a link dropped.
    """

    bad_frames: int = 0
    unknown_groups: int = 0
    other_recoveries: int = 0
    full_inbox: int = 0
    full_links: int = 0
