"""How much the tags of a prefix or of an owner use, counted by reading them.

A blob counts once for each query, however many tags name it and however many copies it has; so
do the segments of long tags. Tags that a tag names are not followed. Memory is limited by the
number of distinct blobs.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from itertools import takewhile

from peerdisco_dht.blobs.bloom_filter import BloomFilter
from peerdisco_dht.blobs.identity import digest_of, partition_of_blob
from peerdisco_dht.blobs.messages import BATCH_MAX, Ids
from peerdisco_dht.blobs.service import SIZES
from peerdisco_dht.calls import complete
from peerdisco_dht.context import StorageContext
from peerdisco_dht.errors import Limit, StorageError, Unavailable
from peerdisco_dht.fanout import ask_all
from peerdisco_dht.pacing import in_steps
from peerdisco_dht.ports import NodeId
from peerdisco_dht.tags.tags import Tags

BLOBS_MAX = 2_000_000
TAGS_AT_A_TIME = 32
PAGE = 1000
"""Maximum number of names in a request."""
MANY_NODES, LARGE_PAGE = 20, 5000
"""Every page asks all nodes, so from MANY_NODES on a count for display uses LARGE_PAGE."""
PAGE_BLOBS = 100_000
"""A page of tags ends early once they name more blobs than this."""


@dataclass(frozen=True, slots=True)
class UsageQuery:
    """Selects the tags to count.

    Attributes:
        prefix: Only tags whose names begin with this.
        owner: Only tags of this owner; None for all.
    """

    prefix: str = ""
    owner: str | None = None

    def covers(self, name: str, owner: str) -> bool:
        return name.startswith(self.prefix) and self.owner in (None, owner)


@dataclass(slots=True)
class Used:
    """The usage of the tags that a UsageQuery selects.

    Attributes:
        blobs: How many distinct blobs they reference.
        bytes: The size of these blobs, without replicas.
        unknown: Blobs whose size is unknown, since too few nodes responded.
        ids: The ids of the blobs; false positives are possible.
    """

    tags: int = 0
    blobs: int = 0
    bytes: int = 0
    unknown: int = 0
    ids: BloomFilter = field(default_factory=BloomFilter, compare=False, repr=False)


@dataclass(slots=True)
class _UsageTally:
    query: UsageQuery
    tags: int = 0
    blobs: dict[str, None] = field(default_factory=dict)

    async def used(self, sizes: Mapping[str, int]) -> Used:
        used = Used(self.tags, len(self.blobs), ids=BloomFilter(len(self.blobs)))
        async for blob in in_steps(self.blobs):
            used.ids.add(digest_of(blob))
            used.bytes += sizes.get(blob, 0)
            used.unknown += blob not in sizes
        return used


class Usage:
    """Counts the usage of tags."""

    def __init__(self, context: StorageContext, tags: Tags) -> None:
        self._context = context
        self._tags = tags

    async def count(self, queries: Sequence[UsageQuery]) -> list[Used]:
        """The usage for each query, in order, counted in one pass.

        Raises Unavailable when a part of the tags cannot be read, and Limit when there are more
        than BLOBS_MAX blobs.
        """
        tallies = [_UsageTally(query) for query in queries]
        prefix = _common_prefix([each.prefix for each in queries])
        seen: dict[str, None] = {}
        after: str | None = ""
        while after is not None:
            tags, after = await self.page(prefix, after)
            await _tally(tags, tallies, seen)
        sizes = await self.sizes(list(seen))
        return [await tally.used(sizes) for tally in tallies]

    async def page(
        self, prefix: str, after: str, *, is_for_display: bool = False
    ) -> tuple[dict[str, tuple[str, Sequence[str]]], str | None]:
        """Read the next tags; return each one's owner and blobs, and the name to continue after.

        Raises Unavailable when a tag cannot be read.
        """
        is_large = is_for_display and len(self._context.layouts.layout.nodes) >= MANY_NODES
        page = await self._tags.list(prefix, after=after, limit=LARGE_PAGE if is_large else PAGE)
        if page.missing:
            raise Unavailable(
                f"partition {page.missing[0]} of the tags is not readable at the moment"
            )

        async def read(name: str) -> tuple[str, Sequence[str]] | None:
            try:
                return await self._tags.contents(name)
            except StorageError as error:
                raise ConnectionError(f"tag {name}: {error}") from error

        tags: dict[str, tuple[str, Sequence[str]]] = {}
        unconfirmed = await self._tags.read_unconfirmed(page.names) if is_for_display else {}
        named = 0
        for start in range(0, len(page.names), TAGS_AT_A_TIME):
            some = page.names[start : start + TAGS_AT_A_TIME]
            others = await ask_all([name for name in some if name not in unconfirmed], read)
            for name in some:
                contents = unconfirmed.get(name) or others[name]
                if isinstance(contents, Exception):
                    raise Unavailable(str(contents))
                if contents is not None:
                    tags[name] = contents
                    named += len(contents[1])
            if named > PAGE_BLOBS:
                return tags, some[-1]
        return tags, page.next

    async def sizes(self, blobs: Sequence[str]) -> dict[str, int]:
        """Ask the live replicas in turn for the sizes of blobs; unknown ones are left out."""
        sizes: dict[str, int] = {}
        alive = dict.fromkeys(self._context.members.alive())
        for turn in range(self._context.layouts.layout.replicas):
            asks: dict[NodeId, list[str]] = {}
            async for blob in in_steps(blobs):
                if blob in sizes:
                    continue
                replica_set = [
                    h
                    for h in self._context.layouts.replica_set(partition_of_blob(blob))
                    if h in alive
                ]
                if turn < len(replica_set):
                    asks.setdefault(replica_set[turn], []).append(blob)
            responses = await ask_all(list(asks), lambda node: self._ask(node, asks[node]))  # noqa: B023 - awaited in this turn
            for response in responses.values():
                if not isinstance(response, Exception):
                    sizes |= response
        return sizes

    async def _ask(self, node: NodeId, blobs: Sequence[str]) -> dict[str, int]:
        sizes: dict[str, int] = {}
        for start in range(0, len(blobs), BATCH_MAX):
            some = blobs[start : start + BATCH_MAX]
            response = await self._context.call(node, SIZES, Ids(tuple(some)))
            found = zip(some, complete(node, response.sizes, some), strict=True)
            sizes |= {blob: size for blob, size in found if size >= 0}
        return sizes


async def _tally(
    tags: Mapping[str, tuple[str, Sequence[str]]],
    tallies: Sequence[_UsageTally],
    seen: dict[str, None],
) -> None:
    for name, (owner, blobs) in tags.items():
        covering = [tally for tally in tallies if tally.query.covers(name, owner)]
        for tally in covering:
            tally.tags += 1
        async for blob in in_steps(blobs if covering else ()):
            seen[blob] = None
            for tally in covering:
                tally.blobs[blob] = None
        await asyncio.sleep(0)
    if len(seen) > BLOBS_MAX:
        raise Limit(f"too many blobs to count (more than {BLOBS_MAX}): use a narrower prefix")


def _common_prefix(texts: Sequence[str]) -> str:
    letters = zip(*texts, strict=False)
    return "".join(each[0] for each in takewhile(lambda each: min(each) == max(each), letters))
