"""The Kademlia routing table (Maymounkov and Mazieres 2002, sections 2.2 and 4.2). It is pure.

The buckets come from the `kademlia` package, but its table is not used. That table starts tasks by
itself, splits a bucket by its contents instead of its range, and finds neighbors only
approximately.
"""

import heapq

from kademlia.node import Node
from kademlia.routing import KBucket

from peerdisco_dht.kademlia.messages import Contact
from peerdisco_dht.keys import KEY_BYTES

BUCKET_SIZE = 20
"""The number of contacts in a bucket: Kademlia's k."""
SPLIT_DEPTH = 5
"""Kademlia's b: distant buckets split until their depth is a multiple of this."""
KEY_BITS = 8 * KEY_BYTES


class RoutingTable:
    """A Kademlia routing table, which knows many nodes near the key `me` and few far from it."""

    def __init__(self, me: bytes) -> None:
        self._me = me
        self._my_number = int.from_bytes(me, "big")
        self._buckets = [KBucket(0, 2**KEY_BITS - 1, BUCKET_SIZE)]

    def __len__(self) -> int:
        return sum(len(bucket) for bucket in self._buckets)

    def __contains__(self, key: bytes) -> bool:
        return self._holds(int.from_bytes(key, "big"), key)

    def note_contact(self, contact: Contact) -> Contact | None:
        """Add or refresh a contact from which a message has arrived.

        If its bucket is full, return the bucket's least recently seen contact. The caller should
        ping that contact, and call `remove_contact` if it does not respond. The new contact then
        replaces it.
        """
        if contact.key == self._me:
            return None
        node = Node(contact.key, contact.host, contact.port)
        while True:
            index = self._find_bucket(node.long_id)
            bucket = self._buckets[index]
            if bucket.add_node(node):
                return None
            if not self._may_split(bucket):
                oldest = bucket.head()
                return Contact(oldest.id, oldest.ip, oldest.port)
            # The new contact now waits among the replacements, and the split sorts it in.
            self._buckets[index : index + 1] = bucket.split()
            if self._holds(node.long_id, contact.key):
                return None

    def remove_contact(self, key: bytes) -> None:
        """Remove an unresponsive contact, and fill its place with a waiting replacement, if any."""
        node = Node(key)
        self._buckets[self._find_bucket(node.long_id)].remove_node(node)

    def nearest(self, target: bytes, count: int, exclude: bytes = b"") -> list[Contact]:
        """Return up to `count` contacts that are nearest to `target` by XOR distance, in order."""
        number = int.from_bytes(target, "big")
        known = (node for bucket in self._buckets for node in bucket.nodes.values())
        nodes = heapq.nsmallest(
            count,
            (node for node in known if node.id != exclude),
            key=lambda node: node.long_id ^ number,
        )
        return [Contact(node.id, node.ip, node.port) for node in nodes]

    def ranges(self) -> list[tuple[int, int]]:
        """Return the lowest and highest key of each bucket, as integers."""
        return [(bucket.range[0], bucket.range[1]) for bucket in self._buckets]

    def _find_bucket(self, number: int) -> int:
        return next(i for i, bucket in enumerate(self._buckets) if number <= bucket.range[1])

    def _holds(self, number: int, key: bytes) -> bool:
        return key in self._buckets[self._find_bucket(number)].nodes

    def _may_split(self, bucket: KBucket) -> bool:
        low, high = bucket.range
        depth = KEY_BITS - (high - low + 1).bit_length() + 1
        return bool(low <= self._my_number <= high) or depth % SPLIT_DEPTH != 0
