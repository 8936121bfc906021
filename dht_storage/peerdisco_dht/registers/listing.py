"""Lists registers by prefix, across all partitions.

Names are spread over the partitions by their hashes, so every storage node is asked for a page and
the pages are merged. Where the nodes disagree about a name, the higher ballot wins. A partition is
complete if a majority of its replicas has responded, because every committed change is on a
majority.

A listing is not a snapshot. It may or may not reflect names that are created or deleted meanwhile.
"""

from collections.abc import Mapping, Sequence
from functools import cache
from itertools import chain
from operator import attrgetter

import msgspec
from msgspec.structs import replace

from peerdisco_common.codec import decode_or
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
SHARE_MIN = 10
SHARE_SLACK = 2
"""A node is first asked for this multiple of its usual share of a page, plus SHARE_MIN."""


class Page(msgspec.Struct, frozen=True):
    """One page of a listing of the names of replicated keys, such as tags.

    Attributes:
        names: The names, in ascending order.
        next: The name after which the next page begins, or None if this is the last page.
        missing: The partitions that had no quorum, and whose names may therefore be missing.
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
    """Return one page of the names of the cluster's replicated keys that match `request`.

    With `hidden`, list the soft-deleted keys instead, such as tags that can still be restored.
    Raises Unavailable if no node responds.
    """
    nodes = dict.fromkeys(
        node.id
        for placement in (layouts.layout.placement, *layouts.layout.previous)
        for node in placement.nodes
        if node.id not in layouts.layout.lost
    )

    async def fetch_pages(limit: int, asked: Sequence[NodeId]) -> dict[NodeId, NamesPage]:
        async def ask(node: NodeId) -> NamesPage:
            wanted = replace(request, limit=limit)
            page = await epochs.call(node, NAMES, wanted, timeout_s=config.call_timeout_s)
            complete(node, page.entries, page.names)
            return page

        responses = await ask_all(asked, ask)
        return {node: page for node, page in responses.items() if isinstance(page, NamesPage)}

    # In a large cluster each node stores a small fraction of the names. Ask for little at first,
    # and request a full page only from the nodes whose first page was too short.
    replicas = layouts.layout.placement.register_set_size
    share = SHARE_SLACK * request.limit * replicas // max(len(nodes), 1) + SHARE_MIN
    pages = await fetch_pages(min(share, request.limit), list(nodes))
    truncated = _find_truncated(pages, request.limit) if share < request.limit else []
    if truncated:
        pages |= await fetch_pages(request.limit, truncated)
    if not pages:
        raise Unavailable("no storage node responds")
    names, following = merge(pages, request.limit, hidden=hidden)
    missing = () if len(pages) == len(nodes) else _find_partitions_without_quorum(layouts, pages)
    return Page(names=names, next=following, missing=missing)


def _find_truncated(pages: Mapping[NodeId, NamesPage], limit: int) -> list[NodeId]:
    """Return the nodes that must be asked for more names before their lists can be merged.

    The merged list consists of the first `limit` names. If a node's list was cut off before the
    last of those names, the node may have more names that belong in the merged list.
    """
    ends = {node: page.names[-1] for node, page in pages.items() if page.more and page.names}
    if not ends:
        return []
    names = sorted(dict.fromkeys(chain.from_iterable(page.names for page in pages.values())))
    return [node for node, end in ends.items() if len(names) < limit or end < names[limit - 1]]


def merge(
    pages: Mapping[NodeId, NamesPage], limit: int, *, hidden: bool = False
) -> tuple[tuple[str, ...], str | None]:
    """Merge the pages of names from several nodes into one sorted page of at most `limit` names.

    Returns the names, and the name after which the next page begins, or None at the end.
    """
    newest: dict[str, bytes] = {}
    page_ends: list[str] = []

    @cache
    def decode_entry(data: bytes) -> NameEntry:
        return decode_or(data, NameEntry, CORRUPT)

    for page in pages.values():
        for name, data in zip(page.names, page.entries, strict=True):
            known = newest.setdefault(name, data)
            if known != data and decode_entry(data).ballot > decode_entry(known).ballot:
                newest[name] = data
        if page.more and page.names:
            page_ends.append(page.names[-1])
    # Beyond the end of the shortest page, some node has not reported its names and deletions yet.
    horizon = min(page_ends) if page_ends else None
    is_wanted = attrgetter("hidden" if hidden else "listed")
    names = [
        name
        for name in sorted(newest)
        if (horizon is None or name <= horizon) and is_wanted(decode_entry(newest[name]))
    ]
    if len(names) > limit:
        return tuple(names[:limit]), names[limit - 1]
    return tuple(names), horizon


def _find_partitions_without_quorum(
    layouts: LayoutCache, pages: Mapping[NodeId, NamesPage]
) -> tuple[int, ...]:
    return tuple(
        partition
        for partition in range(PARTITIONS)
        if not quorum.is_reached(pages, layouts.quorum_sets(partition))
    )
