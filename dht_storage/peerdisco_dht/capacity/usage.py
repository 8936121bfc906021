"""`Usage`: counts the disk space that the tags with one prefix or one owner use.

The count is made by reading those tags.

A blob counts once per query, however many tags reference it and however many copies it has. The
segments of long tags count too. References from one tag to another are not followed.
"""

import asyncio
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from itertools import batched

import msgspec

from peerdisco_common.prefixes import common_prefix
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
MANY_NODES = 20
LARGE_PAGE = 5000
"""The page size for display in clusters of MANY_NODES or more, because each page asks all nodes."""
PAGE_BLOBS = 100_000
"""A page of tags ends early once they name more blobs than this."""


class UsageQuery(msgspec.Struct, frozen=True):
    """Selects the tags whose storage usage is counted.

    Attributes:
        prefix: Count only tags whose names begin with this.
        owner: Count only this owner's tags, or everyone's if None.
    """

    prefix: str = ""
    owner: str | None = None

    def covers(self, name: str, owner: str) -> bool:
        return name.startswith(self.prefix) and self.owner in (None, owner)


@dataclass(slots=True)
class Used:
    """The storage that a set of tags uses.

    Attributes:
        tags: The number of tags.
        blobs: The number of distinct blobs that they reference.
        bytes: The total size of those blobs, not counting replicas.
        unknown: The number of blobs whose size no replica has reported.
        ids: A Bloom filter of the blobs' digests.
    """

    tags: int = 0
    blobs: int = 0
    bytes: int = 0
    unknown: int = 0
    ids: BloomFilter = field(default_factory=BloomFilter, compare=False, repr=False)


class _UsageTally(msgspec.Struct):
    query: UsageQuery
    tags: int = 0
    blobs: dict[str, None] = msgspec.field(default_factory=dict)

    async def used(self, sizes: Mapping[str, int]) -> Used:
        used = Used(self.tags, len(self.blobs), ids=BloomFilter(len(self.blobs)))
        async for blob in in_steps(self.blobs):
            used.ids.add(digest_of(blob))
            used.bytes += sizes.get(blob, 0)
            used.unknown += blob not in sizes
        return used


class Usage:
    """Counts the blobs and bytes that tags reference."""

    def __init__(self, context: StorageContext, tags: Tags) -> None:
        self._context = context
        self._tags = tags

    async def count(self, queries: Sequence[UsageQuery]) -> list[Used]:
        """Return the storage used by the tags that match each query, reading every tag once.

        Raises Unavailable if some tags cannot be read, and Limit if they reference more than
        BLOBS_MAX blobs.
        """
        tallies = [_UsageTally(query) for query in queries]
        prefix = common_prefix([query.prefix for query in queries])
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
        """Read one page of the tags that begin with `prefix` and follow the name `after`.

        Returns each tag's owner and blob IDs by name, and the name at which to continue, or
        None at the end. `is_for_display` allows a faster read that may include uncommitted
        writes. Raises Unavailable if a tag cannot be read.
        """
        is_large = is_for_display and len(self._context.layouts.layout.nodes) >= MANY_NODES
        page = await self._tags.list(prefix, after=after, limit=LARGE_PAGE if is_large else PAGE)
        if page.missing:
            raise Unavailable(
                f"the tags in storage partition {page.missing[0]} are not readable at the moment"
            )

        async def read(name: str) -> tuple[str, Sequence[str]] | None:
            try:
                return await self._tags.contents(name)
            except StorageError as error:
                raise ConnectionError(f"tag {name}: {error}") from error

        tags: dict[str, tuple[str, Sequence[str]]] = {}
        unconfirmed = await self._tags.read_unconfirmed(page.names) if is_for_display else {}
        named = 0
        for batch in batched(page.names, TAGS_AT_A_TIME, strict=False):
            others = await ask_all([name for name in batch if name not in unconfirmed], read)
            for name in batch:
                contents = unconfirmed.get(name) or others[name]
                if isinstance(contents, Exception):
                    raise Unavailable(str(contents))
                if contents is not None:
                    tags[name] = contents
                    named += len(contents[1])
            if named > PAGE_BLOBS:
                return tags, batch[-1]
        return tags, page.next

    async def sizes(self, blobs: Sequence[str]) -> dict[str, int]:
        """Return the size of each blob by ID. Blobs that no live replica has are omitted."""
        sizes: dict[str, int] = {}
        alive = dict.fromkeys(self._context.members.alive())
        usable = dict.fromkeys(self._context.members.usable())
        for turn in range(self._context.layouts.layout.replicas):
            blobs_by_node: dict[NodeId, list[str]] = {}
            async for blob in in_steps(blobs):
                if blob in sizes:
                    continue
                replicas = self._context.layouts.replica_set(partition_of_blob(blob))
                replica_set = [node for node in replicas if node in alive]
                replica_set.sort(key=lambda node: node not in usable)
                if turn < len(replica_set):
                    blobs_by_node.setdefault(replica_set[turn], []).append(blob)
            responses = await ask_all(
                list(blobs_by_node),
                lambda node: self._fetch_sizes(node, blobs_by_node[node]),  # noqa: B023 - awaited in this turn
            )
            for response in responses.values():
                if not isinstance(response, Exception):
                    sizes |= response
        return sizes

    async def _fetch_sizes(self, node: NodeId, blobs: Sequence[str]) -> dict[str, int]:
        sizes: dict[str, int] = {}
        for batch in batched(blobs, BATCH_MAX, strict=False):
            response = await self._context.call(node, SIZES, Ids(batch))
            found = zip(batch, complete(node, response.sizes, batch), strict=True)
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
