"""Pure bookkeeping of the blobs on this node that have fewer copies than they should.

A record stays until a later check finds enough copies, or finds that the blob is gone. Every node
that has such a blob keeps a record, but only one of them *counts* the blob. The sum of all nodes'
counts is therefore the number of blobs that lack a copy.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import NamedTuple

from peerdisco_dht.ports import NodeId

SHORTAGES_MAX = 100_000


class Shortage(NamedTuple):
    """The other nodes that have a blob, and whether this node is the one that counts the blob.

    `is_reported` is False until the node that must count the blob has been told of these holders.
    """

    holders: tuple[NodeId, ...]
    is_counted: bool
    is_reported: bool


class Shortages:
    """The blobs that lack copies, in the order of their last checks.

    Attributes:
        counted: How many of these blobs this node counts.
    """

    def __init__(self) -> None:
        self.counted = 0
        self._records: dict[str, Shortage] = {}
        self._by_copies: Counter[int] = Counter()

    def __len__(self) -> int:
        return len(self._records)

    def __iter__(self) -> Iterator[str]:
        return iter(self._records)

    def get(self, blob: str) -> Shortage | None:
        return self._records.get(blob)

    def fewest(self) -> int:
        """Return the lowest number of copies among these blobs, or 0 if there are no such blobs."""
        return min(+self._by_copies, default=0)

    def add(self, blob: str, shortage: Shortage) -> bool:
        """Record a blob that is not recorded yet. Return False if there is no room for it."""
        if len(self._records) >= SHORTAGES_MAX:
            return False
        self._records[blob] = shortage
        self._by_copies[1 + len(shortage.holders)] += 1
        self.counted += shortage.is_counted
        return True

    def discard(self, blob: str) -> None:
        if shortage := self._records.pop(blob, None):
            self._by_copies[1 + len(shortage.holders)] -= 1
            self.counted -= shortage.is_counted
