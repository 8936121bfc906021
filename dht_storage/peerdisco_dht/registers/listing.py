"""Listing registers by prefix, from all partitions, with the partitions that did not respond.

A name is stored on the replicas of its partition, so every storage node is asked for its page and
the pages are merged; where nodes differ, the higher ballot wins. A partition counts as complete
when a majority of its replicas responded, since any change is on a majority. The listing is not a
snapshot: names that are created or deleted while it runs may or may not be in it.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from itertools import chain
from operator import attrgetter

from msgspec.structs import replace

from peerdisco_common.codec import BadMessage, decode
from peerdisco_dht.calls import complete
from peerdisco_dht.config import StorageConfig
from peerdisco_dht.errors import Unavailable
from peerdisco_dht.fanout import ask_all
from peerdisco_dht.keys import PARTITIONS
from peerdisco_dht.layout.cache import LayoutCache
from peerdisco_dht.layout.epochs import EpochRpc
from peerdisco_dht.ports import NodeId
from peerdisco_dht.registers import quorum
from peerdisco_dht.registers.messages import Ballot, NameEntry, NamesPage, NamesRequest
from peerdisco_dht.registers.service import NAMES

CORRUPT = NameEntry(Ballot(-1), listed=False)
"""Stands for a listing entry that cannot be decoded; any other node's entry outranks it."""
SHARE_SLACK, SHARE_MIN = 2, 10
"""A node is first asked for this multiple of its usual share of a page, plus SHARE_MIN."""


@dataclass(frozen=True, slots=True)
class Page:
    """A page of names.

    Attributes:
        names: In order.
        next: Continue after this name; None at the end.
        missing: Partitions that did not respond: names in them may be missing.
    """

    names: tuple[str, ...]
    next: str | None
    missing: tuple[int, ...]


async def list_names(
    epochs: EpochRpc,
    layouts: LayoutCache,
    config: StorageConfig,
    request: NamesRequest,
    *,
    hidden: bool = False,
) -> Page:
    """List one page of existing registers; raises Unavailable when no node responds at all.

    With `hidden`, lists registers that are deleted for their users but still have a content.
    """
    nodes = dict.fromkeys(
        node.id
        for placement in (layouts.layout.placement, *layouts.layout.previous)
        for node in placement.nodes
        if node.id not in layouts.layout.lost
    )

    async def ask_for(limit: int, some: Sequence[NodeId]) -> dict[NodeId, NamesPage]:
        async def ask(node: NodeId) -> NamesPage:
            wanted = replace(request, limit=limit)
            page = await epochs.call(node, NAMES, wanted, timeout_s=config.call_timeout_s)
            complete(node, page.entries, page.names)
            return page

        responses = await ask_all(some, ask)
        return {node: page for node, page in responses.items() if isinstance(page, NamesPage)}

    replicas = layouts.layout.placement.register_set_size
    share = SHARE_SLACK * request.limit * replicas // max(len(nodes), 1) + SHARE_MIN
    pages = await ask_for(min(share, request.limit), list(nodes))
    if share < request.limit and (cut := _cut_short(pages, request.limit)):
        pages |= await ask_for(request.limit, cut)
    if not pages:
        raise Unavailable("no storage node responds")
    names, following = merge(pages, request.limit, hidden=hidden)
    missing = () if len(pages) == len(nodes) else _without_quorum(layouts, pages)
    return Page(names, following, missing)


def _cut_short(pages: Mapping[NodeId, NamesPage], limit: int) -> list[NodeId]:
    """The nodes that may have more of the first `limit` names than they have sent."""
    ends = {node: page.names[-1] for node, page in pages.items() if page.more and page.names}
    if not ends:
        return []
    names = sorted(dict.fromkeys(chain.from_iterable(page.names for page in pages.values())))
    return [node for node, end in ends.items() if len(names) < limit or end < names[limit - 1]]


def merge(
    pages: Mapping[NodeId, NamesPage], limit: int, *, hidden: bool = False
) -> tuple[tuple[str, ...], str | None]:
    """Merge the nodes' pages as far as all reach; return names, and the name to continue after."""
    best: dict[str, bytes] = {}
    ends: list[str] = []
    read: dict[bytes, NameEntry] = {}

    def entry(data: bytes) -> NameEntry:
        if data not in read:
            try:
                read[data] = decode(data, NameEntry)
            except BadMessage:
                read[data] = CORRUPT
        return read[data]

    for page in pages.values():
        for name, data in zip(page.names, page.entries, strict=True):
            known = best.setdefault(name, data)
            if known != data and entry(data).ballot > entry(known).ballot:
                best[name] = data
        if page.more and page.names:
            ends.append(page.names[-1])
    horizon = min(ends) if ends else None
    wanted = attrgetter("hidden" if hidden else "listed")
    names = [
        name
        for name in sorted(best)
        if (horizon is None or name <= horizon) and wanted(entry(best[name]))
    ]
    if len(names) > limit:
        return tuple(names[:limit]), names[limit - 1]
    return tuple(names), horizon


def _without_quorum(layouts: LayoutCache, pages: Mapping[NodeId, NamesPage]) -> tuple[int, ...]:
    return tuple(
        partition
        for partition in range(PARTITIONS)
        if not quorum.reached(pages, layouts.quorum_sets(partition))
    )
