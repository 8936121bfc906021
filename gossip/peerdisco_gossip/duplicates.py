"""Decides which of two nodes with the same ID keeps running.

Copying a data directory creates a second node with the same ID. Both nodes would vote under one
name, and each would be asked for the other's data, so at least one must stop.

A node discovers its duplicate when it hears that its ID is in use at another address (`merger.py`).
It starts a push-pull with that address, in which each side reports how long the cluster has known
it (`StartInfo`). Both sides apply `may_continue` to the same two numbers, so at most one continues.
"""

from typing import Final

import msgspec

from peerdisco_gossip.members import Address
from peerdisco_gossip.messages import StartInfo

KNOWN_S: Final = 5.0
"""A node counts as new until the cluster has known it for this many seconds."""
SUSPENDED_S: Final = 60.0
"""If both duplicates claim to have been known for this long, the older one was suspended.

Running duplicates find each other within seconds. A suspended machine cannot notice its own
absence, because its clock stands still.
"""


class Duplicate(msgspec.Struct, frozen=True):
    """Another running node that has the same node ID as this one.

    Attributes:
        stays: True if the other node keeps running. It is possible that both nodes must stop.
    """

    address: Address
    stays: bool


def may_continue(our_known_s: float, their_known_s: float) -> bool:
    """Return True if this node may keep running although another node has the same ID.

    Each argument is the number of seconds for which the cluster has known that node without
    interruption. Normally the node that has been known longer continues. If both nodes are new,
    both stop. A node that was just unresponsive or is shutting down reports 0, so it stops even if
    the other node is new.
    """
    if min(our_known_s, their_known_s) >= SUSPENDED_S:
        # The older node must have been suspended, and the younger one has taken its place.
        return our_known_s < their_known_s
    return our_known_s > their_known_s and (our_known_s >= KNOWN_S or their_known_s == 0.0)


def known_s(start: StartInfo | None) -> float:
    """Return how many seconds the cluster has known a node that duplicates this node's ID.

    `start` is that node's own report. Without one, `KNOWN_S` is assumed.
    """
    return KNOWN_S if start is None else start.known_s
