"""Announces the tags that are less fault tolerant than the rest of the cluster's data.

Such a tag has asked for fewer replicas, or has already lost a blob. Each node announces a
few tags of each kind by gossip, so that `peerdisco status` can name them.
"""

import asyncio
from collections.abc import Iterable
from heapq import nsmallest
from itertools import count

from msgspec.structs import replace

from peerdisco_common.codec import Message, decode_or, encode
from peerdisco_dht import Layout, Storage
from peerdisco_gossip import Member, Membership

# These are keys in the gossip metadata, for tags with one replica, with more than one but
# fewer than the default, and with a lost blob.
SINGLE = "single"
DOUBLE = "double"
LOST = "lost"
LOSSES = "losses"
LOST_MAX = 2
"""How many lost blobs a node announces, each with the name of its tag."""
NAMES_MAX = 4
"""A node announces one more tag than the status shows, so the status can say "and more"."""
NAME_CHARACTERS_MAX = 100
"""Longer names are shortened, because a gossip value can take at most 512 bytes."""
INTERVAL_S = 2.0
REFRESH_EVERY = 15
"""The announced tags are read again after this many intervals, in case a change was missed."""


class Losses(Message, frozen=True, array_like=True):
    """How many blobs have no copy, and in how many tags; see `Findings` in `repair/lost.py`."""

    blobs: int = 0
    tags: int = 0
    is_searching: bool = False
    given_up: int = 0


async def announce_exempt_tags(storage: Storage, membership: Membership) -> None:
    """Keep gossiping the names of a few tags that lack the usual fault tolerance, until cancelled.

    Such a tag has requested fewer replicas than the default, or has already lost a blob.
    """
    tags = storage.tag_settings
    announced: dict[str, list[str] | Losses] = {}

    def announce(key: str, value: list[str] | Losses) -> None:
        if value != announced.get(key, []):
            announced[key] = value
            membership.set_metadata(key, encode(value))

    for number in count():
        losses = Losses()
        lost: list[str] = []
        if findings := storage.lost_blobs.findings:
            losses = Losses(findings.blobs, findings.tags, findings.is_searching, findings.given_up)
            lost = [f"{blob} in {_shorten(tag)}" for tag, blob in findings.found[:LOST_MAX]]
        announce(LOSSES, [] if losses == Losses() else losses)
        announce(LOST, lost)
        for key, copies in ((SINGLE, range(1, 2)), (DOUBLE, range(2, storage.layout.replicas))):
            matching = (tag for tag, settings in tags.found.items() if settings.promised in copies)
            names = nsmallest(NAMES_MAX, matching)
            announce(key, [*map(_shorten, names)])
            if number % REFRESH_EVERY == 0:
                for name in names:
                    await tags.refresh(name)
        await asyncio.sleep(INTERVAL_S)


def exempt_tags(living: Iterable[Member], key: str) -> tuple[str, ...]:
    """Return the names of a few tags that lack the usual fault tolerance, according to gossip.

    `key` is the metadata key under which the members in `living` announce those names.
    """
    names = {
        name
        for member in living
        for name in decode_or(member.metadata.get(key), tuple[str, ...], ())
    }
    return tuple(sorted(names)[:NAMES_MAX])


def find_losses(living: Iterable[Member], layout: Layout) -> Losses:
    """Return the result of the search for lost blobs, according to gossip.

    The search counts as unfinished until it has covered every node that was given up.
    """
    announced = [
        Losses(),
        *(decode_or(member.metadata.get(LOSSES), Losses, Losses()) for member in living),
    ]
    losses = max(announced, key=lambda losses: (losses.given_up, losses.blobs, losses.is_searching))
    return replace(losses, is_searching=losses.is_searching or losses.given_up < len(layout.lost))


def _shorten(name: str) -> str:
    return name if len(name) <= NAME_CHARACTERS_MAX else f"{name[:NAME_CHARACTERS_MAX]}..."
