"""Tags that asked for one copy, which the verdict on a cluster excludes from its guarantee.

Each node announces a few such tags, from among those whose registers it stores.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from heapq import nsmallest
from itertools import count

from peerdisco_common.codec import BadMessage, decode, encode
from peerdisco_dht import Storage
from peerdisco_gossip import Member, Membership

KEY = "single"
NAMES_MAX = 4
"""Tags that a node announces: one more than a verdict shows, so it can say there are more."""
NAME_CHARACTERS_MAX = 100
"""Longer names are cut, since a gossip value has half a kilobyte at most."""
INTERVAL_S = 2.0
REFRESH_EVERY = 15
"""Intervals between reads of the announced tags: this node may have missed a change."""


async def announce_single_copies(storage: Storage, membership: Membership) -> None:
    """Keep this node's announcement up to date until cancelled."""
    tags = storage.single_copies
    announced: list[str] = []
    for number in count():
        names = nsmallest(NAMES_MAX, tags.found)
        if names != announced:
            announced = names
            membership.set_metadata(KEY, encode(tuple(map(_shortened, names))))
        for name in names if number % REFRESH_EVERY == 0 else ():
            await tags.refresh(name)
        await asyncio.sleep(INTERVAL_S)


def single_copies(living: Iterable[Member]) -> tuple[str, ...]:
    """The first few names of the single-copy tags that these members announce."""
    names = {name for member in living for name in _names_in(member.metadata.get(KEY))}
    return tuple(sorted(names)[:NAMES_MAX])


def _names_in(value: bytes | None) -> tuple[str, ...]:
    try:
        return decode(value, tuple[str, ...]) if value else ()
    except BadMessage:
        return ()


def _shortened(name: str) -> str:
    return name if len(name) <= NAME_CHARACTERS_MAX else f"{name[:NAME_CHARACTERS_MAX]}..."
