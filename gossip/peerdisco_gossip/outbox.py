"""`Outbox`: assembles packets, and collects the effects that the core asks its driver to perform.

The driver performs the effects in order after each input. Every packet carries as many queued
updates as fit, so that most news spreads without packets of its own (SWIM, section 4.1).
"""

from collections.abc import Sequence
from typing import NamedTuple

import msgspec

from peerdisco_common.codec import encode
from peerdisco_gossip.broadcast import BroadcastQueue
from peerdisco_gossip.limits import BODY_BYTES_MAX, PAYLOAD_BYTES_MAX, UPDATE_OVERHEAD_BYTES
from peerdisco_gossip.members import Address, MemberChanged, MemberTable
from peerdisco_gossip.messages import Body, Packet, Update


class Send(NamedTuple):
    """An instruction to send one UDP packet, without retrying or waiting for a response."""

    address: Address
    packet: Packet


class PushPull(msgspec.Struct, frozen=True):
    """An instruction to compare member lists over TCP with the node at `address`.

    The code that performs the exchange does not need to report a failure.
    """

    address: Address


type Effect = Send | PushPull | MemberChanged


class Outbox:
    """Collects the effects of handling one gossip event, for the caller to perform afterwards.

    The effects are packets to send, member list exchanges to start, and member changes to report.
    """

    def __init__(self, queue: BroadcastQueue, members: MemberTable) -> None:
        self._queue = queue
        self._members = members
        self._effects: list[Effect] = []

    def send(
        self, address: Address, body: Body, first: Sequence[Update] = (), *, to: str = ""
    ) -> None:
        """Queue a packet that carries `body` and as many piggybacked updates as fit.

        Args:
            address: The address of the receiver.
            body: The probe message, or `Gossip` for a packet that only carries updates.
            first: Updates meant for this receiver, which take priority over queued rumours.
            to: The receiver's node ID, if the broadcast queue should record the delivery.
        """
        free_bytes = PAYLOAD_BYTES_MAX - BODY_BYTES_MAX
        updates: list[bytes] = []
        for update in first:
            encoded = encode(update)
            if len(encoded) + UPDATE_OVERHEAD_BYTES <= free_bytes:
                updates.append(encoded)
                free_bytes -= len(encoded) + UPDATE_OVERHEAD_BYTES
        if self._queue.has_rumours:
            rumours = self._queue.take(free_bytes, self._members.present_count, to)
            updates += [rumour for rumour in rumours if rumour not in updates]
        self._effects.append(Send(address, Packet(body, tuple(updates))))

    def push_pull(self, address: Address) -> None:
        self._effects.append(PushPull(address))

    def report_change(self, change: MemberChanged) -> None:
        self._effects.append(change)

    def drain(self) -> list[Effect]:
        """Remove and return the queued packets, member list exchanges and member change events."""
        effects = self._effects
        self._effects = []
        return effects
