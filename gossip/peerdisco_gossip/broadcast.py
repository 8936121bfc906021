"""`BroadcastQueue`: holds the updates that this node is spreading, and picks some per packet.

An update that is being spread is called a rumour. The rumours that were sent least often go first
(SWIM, section 4.1), and among those the newest. A rumour is dropped after a number of transmissions
that grows with the logarithm of the cluster size, or when a newer rumour about the same subject
replaces it.

The queue remembers who has sent or received each rumour, so that gossip can skip members that have
nothing to learn. In a small cluster, this ends most rumours early.

Claims and metadata wait in separate queues of limited size. Part of every packet is reserved for
metadata, so that a burst of membership changes cannot starve it.

This module is pure.
"""

import math
from dataclasses import dataclass, field

from peerdisco_common.codec import encode
from peerdisco_gossip.limits import UPDATE_OVERHEAD_BYTES
from peerdisco_gossip.messages import Metadata, Update

DELIVERIES = 6
"""How many copies of a rumour a member should receive in total. Each node may send at least one."""
METADATA_EXTRA_TRANSMISSIONS = 3
"""How many extra times a node sends a metadata update, to make up for lost packets."""
ALREADY_KNOWS = 1 << 30
"""The delivery count of a member that sent us the rumour. It exceeds any real count."""

_MISSES_MAX = 16
"""A packet is considered full once more than this many rumours have failed to fit."""


@dataclass(slots=True)
class Rumour:
    """A membership or metadata update that is waiting to be gossiped, with its encoded bytes.

    Attributes:
        key: The subject of the rumour. A newer rumour with the same key replaces this one.
        recipients: How many times this node has sent the rumour to each member. The count is
            `ALREADY_KNOWS` for members that have sent the rumour to this node.
    """

    key: str
    encoded: bytes
    update: Update | None = None
    size_bytes: int = field(init=False)
    recipients: dict[str, int] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self.size_bytes = len(self.encoded) + UPDATE_OVERHEAD_BYTES


class RumourQueue:
    """A size-limited queue of updates to gossip, which prefers those that were sent least often.

    The updates are stored in buckets. Bucket i holds those that were sent i times, oldest first.
    """

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._buckets: list[dict[str, Rumour]] = []
        self.transmissions: dict[str, int] = {}
        """How many times each rumour was sent, by key. This is also the index of its bucket."""
        self.size_bytes = 0
        self._taken: list[Rumour] = []
        self.dropped = 0

    def __len__(self) -> int:
        return len(self.transmissions)

    def put(self, rumour: Rumour) -> None:
        """Queue an update for gossip, replacing any older update with the same key.

        If the queue exceeds its size limit, the updates that were sent most often are dropped.
        """
        self.withdraw(rumour.key)
        self._insert(rumour, 0)
        while self.size_bytes > self._bytes_max:
            self.dropped += 1
            self.withdraw(self._most_transmitted())

    def note_known_by(self, key: str, update: Update, by: str) -> None:
        """Record that the member `by` already knows a queued update.

        The update then need not be gossiped to that member.
        """
        bucket_index = self.transmissions.get(key)
        if bucket_index is None:
            return
        rumour = self._buckets[bucket_index][key]
        if rumour.update == update:
            rumour.recipients[by] = ALREADY_KNOWS

    def has_rumours_for(self, member: str, times: int) -> bool:
        """Return True if any queued update was sent to `member` fewer than `times` times."""
        return any(
            rumour.recipients.get(member, 0) < times
            for bucket in self._buckets
            for rumour in bucket.values()
        )

    def clear(self) -> None:
        self._buckets.clear()
        self.transmissions.clear()
        self.size_bytes = 0

    def withdraw(self, key: str) -> None:
        bucket_index = self.transmissions.pop(key, None)
        if bucket_index is not None:
            self.size_bytes -= self._buckets[bucket_index].pop(key).size_bytes

    def take(self, free_bytes: int, transmissions_max: int) -> tuple[list[bytes], int]:
        """Choose the least-sent updates that fit into `free_bytes`, and count them as sent.

        An update leaves the queue once it has been sent `transmissions_max` times. Returns the
        encoded updates and the number of bytes that remain free.
        """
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

    def note_sent_to(self, member: str) -> None:
        """Record that the updates from the last call of `take` were sent to `member`."""
        for rumour in self._taken:
            rumour.recipients[member] = rumour.recipients.get(member, 0) + 1

    def _insert(self, rumour: Rumour, transmissions: int) -> None:
        while len(self._buckets) <= transmissions:
            self._buckets.append({})
        self._buckets[transmissions][rumour.key] = rumour
        self.transmissions[rumour.key] = transmissions
        self.size_bytes += rumour.size_bytes

    def _most_transmitted(self) -> str:
        bucket = next(bucket for bucket in reversed(self._buckets) if bucket)
        return next(iter(bucket))


class BroadcastQueue:
    """The updates that this node is gossiping, in one queue for member states and one for metadata.

    Args:
        bytes_max: The size limit of each of the two queues.
        metadata_share: The fraction of a packet's free space that is reserved for metadata.
        retransmit_mult: Multiplied by the logarithm of the cluster size, this limits how many times
            an update is sent.
    """

    def __init__(self, bytes_max: int, metadata_share: float, retransmit_mult: int) -> None:
        self._membership = RumourQueue(bytes_max)
        self._metadata = RumourQueue(bytes_max)
        self._metadata_share = metadata_share
        self._retransmit_mult = retransmit_mult

    def __len__(self) -> int:
        return len(self._membership) + len(self._metadata)

    @property
    def has_rumours(self) -> bool:
        return bool(self._membership.transmissions or self._metadata.transmissions)

    @property
    def dropped(self) -> int:
        """The number of gossip updates that were dropped because a queue was full."""
        return self._membership.dropped + self._metadata.dropped

    def clear(self) -> None:
        self._membership.clear()
        self._metadata.clear()

    def put(self, update: Update) -> None:
        self._queue_for(update).put(Rumour(_subject_of(update), encode(update), update))

    def note_known_by(self, update: Update, by: str) -> None:
        self._queue_for(update).note_known_by(_subject_of(update), update, by)

    def has_rumours_for(self, member: str, live_count: int) -> bool:
        """Return True if any queued update has not yet been sent to `member` often enough.

        The required number of sends falls as `live_count` grows, because more members then gossip
        the same update.
        """
        times = max(1, DELIVERIES // max(1, live_count - 1))
        queues = (self._membership, self._metadata)
        return any(queue.has_rumours_for(member, times) for queue in queues)

    def _queue_for(self, update: Update) -> RumourQueue:
        return self._metadata if isinstance(update, Metadata) else self._membership

    def take(self, free_bytes: int, live_count: int, to: str = "") -> list[bytes]:
        """Return the encoded updates to piggyback on one packet, and count them as sent.

        Args:
            free_bytes: The space that is left in the packet.
            live_count: The number of live members, which determines how often an update is sent.
            to: The ID of the packet's receiver, or "" if the delivery should not be recorded.
        """
        # An epidemic needs O(log n) rounds to reach everyone (SWIM, section 4.1). We use the
        # natural logarithm, because with log10 one node in ten often misses an update.
        rounds = math.ceil(math.log(live_count + 1))
        transmissions_max = max(1, self._retransmit_mult * rounds)
        # Metadata needs fewer repeats: a member that misses it catches up when it pings the owner.
        metadata_transmissions_max = min(transmissions_max, rounds + METADATA_EXTRA_TRANSMISSIONS)
        # Each queue may use the space that the other does not need.
        share = int(free_bytes * self._metadata_share)
        unclaimed = free_bytes - self._membership.size_bytes
        metadata_bytes = max(share, unclaimed)
        metadata, unused_bytes = self._metadata.take(metadata_bytes, metadata_transmissions_max)
        membership, _ = self._membership.take(
            free_bytes - metadata_bytes + unused_bytes, transmissions_max
        )
        if to:
            self._membership.note_sent_to(to)
            self._metadata.note_sent_to(to)
        return membership + metadata


def _subject_of(update: Update) -> str:
    return f"{update.id}/{update.key}" if isinstance(update, Metadata) else update.id
