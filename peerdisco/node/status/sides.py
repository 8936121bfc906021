"""Tells the sides of a split cluster apart.

Pure: it does no I/O and reads no clock.

If an operator gives up each side of an outage on the other side, both sides continue, and accept
different writes. When they meet again, gossip joins them, because they still share the secret.

A cluster only ever adds to its list of given-up nodes, and every node announces that list. If each
of two lists has a node that the other list lacks, the two nodes are therefore on different sides.
This also covers the nodes that have joined since the outage. A node shares no data, vote or task
with another side, and only an operator decides which side stays.
"""

import functools
from collections.abc import Iterable

from peerdisco.node.status.facts import FACTS_KEY
from peerdisco.node.status.outdated import is_outdated
from peerdisco_common.codec import Message, decode_or
from peerdisco_dht import Layout
from peerdisco_gossip import Member

KEY = "side"
NODES_MAX = 48
ID_CHARACTERS = 8
"""With these two limits, the list fits into a gossip value."""
CACHED_MAX = 64


class Side(Message, frozen=True, array_like=True):
    """The beginnings of the IDs of the most recently given-up nodes, and how many precede them."""

    given_up: tuple[str, ...] = ()
    omitted: int = 0


def describe_side(layout: Layout) -> Side:
    """Return what a node with this layout announces."""
    recent = layout.lost[-NODES_MAX:]
    return Side(_shorten(recent), len(layout.lost) - len(recent))


def is_other_side(side: Side, layout: Layout) -> bool:
    """Return True if the node that has announced `side` has split from the nodes with `layout`."""
    theirs = set(side.given_up)
    ours = _shorten(layout.lost)
    return not theirs.issubset(ours) and not theirs.issuperset(ours[side.omitted :])


def has_split_off(member: Member | None, layout: Layout) -> bool:
    """Return True if a member is known to be on another side than the nodes with `layout`."""
    value = member.metadata.get(KEY) if member and layout.lost else None
    return value is not None and is_other_side(_decode_side(value), layout)


def is_excluded(member: Member, layout: Layout) -> bool:
    """Return True if a member is on another side, or if its release is too old to work with."""
    return has_split_off(member, layout) or is_outdated(member.metadata.get(FACTS_KEY))


@functools.lru_cache(CACHED_MAX)
def _decode_side(value: bytes) -> Side:
    return decode_or(value, Side, Side())


def _shorten(nodes: Iterable[str]) -> tuple[str, ...]:
    return tuple(node[:ID_CHARACTERS] for node in nodes)
