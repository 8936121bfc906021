"""The effects that the core requests from its driver, and how packets are composed.

The driver performs them in this order after each input. Every packet carries as many rumours as
fit.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

from peerdisco_common.codec import encode
from peerdisco_gossip.broadcast import BroadcastQueue
from peerdisco_gossip.limits import BODY_BYTES_MAX, PAYLOAD_BYTES_MAX, UPDATE_OVERHEAD_BYTES
from peerdisco_gossip.members import Address, MemberChanged, Members
from peerdisco_gossip.messages import Body, Packet, Update


class Send(NamedTuple):
    """Send a packet once, without waiting for a response."""

    address: Address
    packet: Packet


@dataclass(frozen=True, slots=True)
class PushPull:
    """Compare views with the node at this address, over TCP. A failure needs no report."""

    address: Address


Effect = Send | PushPull | MemberChanged


class Outbox:
    """Effects in the order in which they arose."""

    def __init__(self, queue: BroadcastQueue, members: Members) -> None:
        self._queue = queue
        self._members = members
        self._effects: list[Effect] = []

    def send(
        self, address: Address, body: Body, first: Sequence[Update] = (), *, to: str = ""
    ) -> None:
        """Send a body, with updates for this receiver first and then as many rumours as fit.

        `to` is the receiver's id, if the queue should record who got the rumours.
        """
        free_bytes = PAYLOAD_BYTES_MAX - BODY_BYTES_MAX
        updates: list[bytes] = []
        for update in first:
            encoded = encode(update)
            if len(encoded) + UPDATE_OVERHEAD_BYTES <= free_bytes:
                updates.append(encoded)
                free_bytes -= len(encoded) + UPDATE_OVERHEAD_BYTES
        if self._queue.has_news:
            rumours = self._queue.take(free_bytes, self._members.present_count, to)
            updates += [rumour for rumour in rumours if rumour not in updates]
        self._effects.append(Send(address, Packet(body, tuple(updates))))

    def push_pull(self, address: Address) -> None:
        self._effects.append(PushPull(address))

    def changed(self, change: MemberChanged) -> None:
        self._effects.append(change)

    def drain(self) -> list[Effect]:
        """Remove and return the effects collected so far."""
        effects, self._effects = self._effects, []
        return effects
