"""The interfaces through which the Raft driver reaches the application and the network."""

from collections.abc import Awaitable, Callable, Iterable
from typing import Protocol

import msgspec

CHANNEL = 2
"""The datagram channel of the heartbeats between nodes."""

type Address = tuple[str, int]


class StateMachine(Protocol):
    """The application state that a Raft group replicates, by applying the same commands everywhere.

    Its methods must be deterministic, must not read a clock, and must never raise.
    """

    def apply(self, index: int, command: bytes) -> object:
        """Apply the committed command at log position `index`, and return its result.

        The result is passed to the caller that proposed the command.
        """

    def snapshot(self) -> bytes | Iterable[bytes]:
        """Serialise the whole current state, as bytes or as an iterable of pieces.

        The pieces are consumed gradually while further commands are applied. They must still
        describe the state at the time of this call.
        """

    def restore(self, data: bytes) -> None:
        """Replace the whole state with `data`, which an earlier call of `snapshot` produced."""


class Links(Protocol):
    """A transport that keeps one long-lived, ordered connection to each peer."""

    def send(self, peer: str, frame: bytes) -> bool:
        """Queue a batch of messages for `peer`, and return False if it was dropped.

        A result of True does not guarantee delivery.
        """


class Datagrams(Protocol):
    """An encrypted UDP socket that carries several numbered channels."""

    def send(self, address: Address, channel: int, payload: bytes) -> bool:
        """Send a datagram, without guarantee of delivery. Returns False if it was not sent."""

    def subscribe(self, channel: int, handler: Callable[[str, Address, bytes], None]) -> None:
        """Call `handler` with the sender's ID, address and payload of each datagram received."""


class Rpc(Protocol):
    """A request-response transport between nodes, with which a node can also call itself."""

    async def call(self, peer: str, method: str, body: bytes, *, timeout: float) -> bytes:
        """Call `method` on `peer` and return the response. Raises OSError for every failure."""

    def serve(self, method: str, handler: Callable[[str, bytes], Awaitable[bytes]]) -> None:
        """Register `handler` for `method`. It receives the caller's ID and the request body."""


class Network(msgspec.Struct, frozen=True):
    """The transports with which a node's Raft groups reach other nodes.

    Attributes:
        links: Carries all Raft messages.
        datagrams: Carries the heartbeats between nodes. If it is None, they use `links` too.
        address_of: Returns a peer's UDP address, or None if it is unknown.
    """

    links: Links
    datagrams: Datagrams | None = None
    address_of: Callable[[str], Address | None] = lambda _peer: None


class Counters(msgspec.Struct):
    """The numbers of Raft messages that this node has dropped since it started, by reason.

    Attributes:
        bad_frames: Frames and datagrams that could not be decoded.
        unknown_groups: Messages for groups that this node does not have.
        other_recoveries: Messages from members whose count of forced recoveries differs from ours.
        full_inbox: Frames that arrived faster than they could be processed.
        full_links: Frames that a link dropped.
    """

    bad_frames: int = 0
    unknown_groups: int = 0
    other_recoveries: int = 0
    full_inbox: int = 0
    full_links: int = 0
