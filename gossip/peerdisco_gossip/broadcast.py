"""The queue of rumours, and which of them go into the next packet. Pure.

Fresh rumours go first (SWIM, section 4.1): those sent least often, and among them the newest. A
rumour is sent a logarithmic number of times and then dropped; a newer one about the same subject
replaces it. Gossip skips members that know all rumours, because they sent them or got them from
this node. In a small cluster that ends most rumours early.

Queues are bounded in bytes, and metadata has a share of every packet, so that many membership
changes cannot starve it.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, field

from peerdisco_common.codec import encode
from peerdisco_gossip.limits import UPDATE_OVERHEAD_BYTES
from peerdisco_gossip.messages import Metadata, Update

DELIVERIES = 6
"""How often a member gets a rumour from all others together; at least once from each of them."""
METADATA_EXTRA_TRANSMISSIONS = 3
"""Transmissions of metadata by each node beyond those that reach all members without losses."""
KNOWN = 1 << 30
"""Marks a member that a rumour was received from; larger than any count of transmissions."""

_MISSES_MAX = 16
"""A packet is full after this many rumours that do not fit."""


@dataclass(slots=True)
class Rumour:
    """An update to spread, encoded once.

    Attributes:
        key: The subject of the rumour; a newer rumour with this key replaces it.
        recipients: How often this node has sent it to each member; `KNOWN` for its senders.
    """

    key: str
    encoded: bytes
    update: Update | None = None
    size_bytes: int = field(init=False)
    recipients: dict[str, int] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self.size_bytes = len(self.encoded) + UPDATE_OVERHEAD_BYTES


class Rumours:
    """A queue of rumours. Bucket i holds the rumours that were sent i times, oldest first."""

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._buckets: list[dict[str, Rumour]] = []
        self.transmissions: dict[str, int] = {}
        """How often each subject's rumour was sent, which is its bucket."""
        self._bytes = 0
        self._taken: list[Rumour] = []
        self.dropped = 0

    def __len__(self) -> int:
        return len(self.transmissions)

    def put(self, rumour: Rumour) -> None:
        """Add a rumour, replacing an older one about the same subject."""
        self.withdraw(rumour.key)
        self._insert(rumour, 0)
        while self._bytes > self._bytes_max:
            self.dropped += 1
            self.withdraw(self._most_transmitted())

    def heard(self, key: str, update: Update, by: str) -> None:
        """Note that the member `by` knows this update already, if the update is queued."""
        place = self.transmissions.get(key)
        if place is not None and (rumour := self._buckets[place][key]).update == update:
            rumour.recipients[by] = KNOWN

    def has_news_for(self, member: str, times: int) -> bool:
        """Whether there is a rumour that this member got fewer than `times` times."""
        return any(
            rumour.recipients.get(member, 0) < times
            for bucket in self._buckets
            for rumour in bucket.values()
        )

    def clear(self) -> None:
        self._buckets.clear()
        self.transmissions.clear()
        self._bytes = 0

    def withdraw(self, key: str) -> None:
        place = self.transmissions.pop(key, None)
        if place is not None:
            self._bytes -= self._buckets[place].pop(key).size_bytes

    @property
    def size_bytes(self) -> int:
        return self._bytes

    def take(self, free_bytes: int, transmissions_max: int) -> tuple[list[bytes], int]:
        """Take the freshest rumours that fit, counting them as sent; also return the free bytes."""
        chosen: list[Rumour] = []
        misses = 0
        for bucket in self._buckets:
            for rumour in reversed(bucket.values()):
                if rumour.size_bytes <= free_bytes:
                    chosen.append(rumour)
                    free_bytes -= rumour.size_bytes
                else:
                    misses += 1
                if misses > _MISSES_MAX:
                    break
            if misses > _MISSES_MAX:
                break
        for rumour in reversed(chosen):  # so that the newest stays the newest in its new bucket
            transmissions = self.transmissions[rumour.key] + 1
            self.withdraw(rumour.key)
            if transmissions < transmissions_max:
                self._insert(rumour, transmissions)
        self._taken = chosen
        return [rumour.encoded for rumour in chosen], free_bytes

    def sent_to(self, member: str) -> None:
        """Note that the rumours taken last go to this member."""
        for rumour in self._taken:
            rumour.recipients[member] = rumour.recipients.get(member, 0) + 1

    def _insert(self, rumour: Rumour, transmissions: int) -> None:
        while len(self._buckets) <= transmissions:
            self._buckets.append({})
        self._buckets[transmissions][rumour.key] = rumour
        self.transmissions[rumour.key] = transmissions
        self._bytes += rumour.size_bytes

    def _most_transmitted(self) -> str:
        bucket = next(bucket for bucket in reversed(self._buckets) if bucket)
        return next(iter(bucket))


class BroadcastQueue:
    """All rumours, in two classes: membership and metadata."""

    def __init__(self, bytes_max: int, metadata_share: float, retransmit_mult: int) -> None:
        self._membership = Rumours(bytes_max)
        self._metadata = Rumours(bytes_max)
        self._metadata_share = metadata_share
        self._retransmit_mult = retransmit_mult

    def __len__(self) -> int:
        return len(self._membership) + len(self._metadata)

    @property
    def has_news(self) -> bool:
        return bool(self._membership.transmissions or self._metadata.transmissions)

    @property
    def dropped(self) -> int:
        """The number of rumours dropped because of the size limits."""
        return self._membership.dropped + self._metadata.dropped

    def clear(self) -> None:
        self._membership.clear()
        self._metadata.clear()

    def put(self, update: Update) -> None:
        self._class_of(update).put(Rumour(_key(update), encode(update), update))

    def heard(self, update: Update, by: str) -> None:
        self._class_of(update).heard(_key(update), update, by)

    def has_news_for(self, member: str, present: int) -> bool:
        """Whether there is a rumour that the member may lack, with `present` live members."""
        times = max(1, DELIVERIES // max(1, present - 1))
        queues = (self._membership, self._metadata)
        return any(queue.has_news_for(member, times) for queue in queues)

    def _class_of(self, update: Update) -> Rumours:
        return self._metadata if isinstance(update, Metadata) else self._membership

    def take(self, free_bytes: int, present: int, to: str = "") -> list[bytes]:
        """Choose the rumours for one packet to the member `to`, with `present` live members."""
        # The natural logarithm (SWIM, 4.1): with log10, one of ten nodes often stays uninformed.
        rounds = math.ceil(math.log(present + 1))
        transmissions_max = max(1, self._retransmit_mult * rounds)
        # A member that missed metadata gets it with its next ping of the owner.
        metadata_transmissions_max = min(transmissions_max, rounds + METADATA_EXTRA_TRANSMISSIONS)
        # Metadata gets its share, and what membership does not need.
        share = int(free_bytes * self._metadata_share)
        unclaimed = free_bytes - self._membership.size_bytes
        metadata_bytes = max(share, unclaimed)
        metadata, left = self._metadata.take(metadata_bytes, metadata_transmissions_max)
        membership, _ = self._membership.take(free_bytes - metadata_bytes + left, transmissions_max)
        if to:
            self._membership.sent_to(to)
            self._metadata.sent_to(to)
        return membership + metadata


def _key(update: Update) -> str:
    return f"{update.id}/{update.key}" if isinstance(update, Metadata) else update.id
