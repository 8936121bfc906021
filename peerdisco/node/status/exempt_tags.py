"""Tags that the verdict on a cluster excludes from its guarantee.

They have asked for one or two copies, or have lost a blob already. Each node announces a few of
each kind, from among those that it knows.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from heapq import nsmallest
from itertools import count

from peerdisco_common.codec import BadMessage, decode, encode
from peerdisco_dht import Storage
from peerdisco_gossip import Member, Membership

SINGLE, DOUBLE, LOST = "single", "double", "lost"
"""The keys in gossip."""
LOST_MAX = 2
"""Lost blobs that a node announces, each with its tag."""
NAMES_MAX = 4
"""Tags that a node announces: one more than a verdict shows, so it can say there are more."""
NAME_CHARACTERS_MAX = 100
"""Longer names are cut, since a gossip value has half a kilobyte at most."""
INTERVAL_S = 2.0
REFRESH_EVERY = 15
"""Intervals between reads of the announced tags: this node may have missed a change."""


async def announce_exempt_tags(storage: Storage, membership: Membership) -> None:
    """Keep this node's announcements up to date until cancelled."""
    tags = storage.few_copies
    announced: dict[str, list[str]] = {}

    def announce(key: str, names: list[str]) -> None:
        if names != announced.get(key, []):
            announced[key] = names
            membership.set_metadata(key, encode(names))

    for number in count():
        lost = nsmallest(LOST_MAX, storage.lost_blobs.found.items())
        announce(LOST, [f"{blob} in {_shortened(tag)}" for tag, blob in lost])
        for key, copies in ((SINGLE, 1), (DOUBLE, 2)):
            names = nsmallest(NAMES_MAX, (tag for tag, n in tags.found.items() if n == copies))
            announce(key, [*map(_shortened, names)])
            for name in names if number % REFRESH_EVERY == 0 else ():
                await tags.refresh(name)
        await asyncio.sleep(INTERVAL_S)


def exempt_tags(living: Iterable[Member], key: str) -> tuple[str, ...]:
    """The first few names that these members announce under a key."""
    names = {name for member in living for name in _names_in(member.metadata.get(key))}
    return tuple(sorted(names)[:NAMES_MAX])


def _names_in(value: bytes | None) -> tuple[str, ...]:
    try:
        return decode(value, tuple[str, ...]) if value else ()
    except BadMessage:
        return ()


def _shortened(name: str) -> str:
    return name if len(name) <= NAME_CHARACTERS_MAX else f"{name[:NAME_CHARACTERS_MAX]}..."
