"""Two nodes with the same id, made by copying a data directory: which of them continues.

Both would vote under one name and be asked for each other's data. They find each other when one
hears that its id is in use at another address (`ledger.py`), and compare what `Start` says of each.
Both see the same two numbers, so at most one of them continues.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from peerdisco_gossip.members import Address
from peerdisco_gossip.messages import Start

KNOWN_S: Final = 5.0
"""A node that others have known for less than this is new."""
UNMET_S: Final = 60.0
"""Duplicates find each other within seconds. If both have been known for this long, the older one
was away when the other started, without noticing: a suspended machine's clock stands still."""


@dataclass(frozen=True, slots=True)
class Duplicate:
    """Another node with the same id.

    Attributes:
        stays: Whether the other node continues. Both nodes may have to stop.
    """

    address: Address
    stays: bool


def continues(mine_s: float, theirs_s: float) -> bool:
    """Whether the node that others have known for `mine_s` without interruption continues.

    A node that was away or is about to stop reports 0, and yields even to a new one. If both nodes
    are new, both stop.
    """
    if min(mine_s, theirs_s) >= UNMET_S:
        return mine_s < theirs_s
    return mine_s > theirs_s and (mine_s >= KNOWN_S or theirs_s == 0.0)


def known_s(start: Start | None) -> float:
    """How many seconds a duplicate has been known; `KNOWN_S` for releases that do not say."""
    return KNOWN_S if start is None else start.known_s
