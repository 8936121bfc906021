"""The storage page, which shows disks, missing replicas, garbage collection, scrubs and quotas."""

import asyncio
from collections.abc import Sequence
from functools import partial

from aiohttp import web

from peerdisco_common.rest.messages import MemberState, MemberView
from peerdisco_common.rest.upkeep import QuotaList
from peerdisco_webui.http.routes import Route
from peerdisco_webui.http.wire import query_flag
from peerdisco_webui.pages.frame import REFRESH_HEADER, Frame, Page
from peerdisco_webui.ports import Views
from peerdisco_webui.readings import Reading, Readings

NODES_SHOWN = 12


class StoragePages:
    """The handler of the storage page."""

    def __init__(self, frame: Frame, views: Views, readings: Readings) -> None:
        self._frame = frame
        self._views = views
        self._readings = readings

    def routes(self) -> tuple[Route, ...]:
        return (self._frame.route("/storage", self.storage),)

    async def storage(self, request: web.Request) -> Page:
        """Show the storage page. Its table lists the fullest nodes, or all nodes with `?all=1`."""
        storage = self._views.storage
        is_polled = REFRESH_HEADER in request.headers
        holdings, collection, scrubs, quotas, _ = await asyncio.gather(
            self._readings.get("holdings", storage.holdings, is_polled=is_polled, is_count=True),
            self._readings.get("collection", storage.collection, is_polled=is_polled),
            self._readings.get("scrubs", storage.scrubs, is_polled=is_polled),
            self._load_quotas(is_polled=is_polled),
            self._readings.get("loads", self._views.cluster.refresh, is_polled=is_polled),
        )
        held = {node.id: node for node in holdings.value.nodes} if holdings.value else {}
        _, members = self._frame.get_cluster_snapshot(request)
        nodes = _sort_worst_first(
            [member for member in members if member.storage or member.id in held]
        )
        return Page(
            "storage.html",
            nodes=nodes,
            shown=nodes if query_flag(request, "all") else nodes[:NODES_SHOWN],
            held={key: node for key, node in held.items() if node.answers},
            holdings=holdings,
            collection=collection,
            scrubs=scrubs,
            quotas=quotas,
        )

    async def _load_quotas(self, *, is_polled: bool) -> Reading[QuotaList]:
        """Return the quotas, together with their usage if it has already been counted."""
        read = self._views.storage.quotas
        limits = await self._readings.get("quotas", partial(read, count=False), is_polled=is_polled)
        if limits.value is None or not limits.value.quotas:
            return limits
        # The limits are the cache key, so a changed quota is never shown with the old limits.
        used = await self._readings.get(
            limits.value, read, is_polled=is_polled, is_count=True, wait_s=0.05
        )
        return used if used.value is not None else Reading(limits.value, used.error)


def _sort_worst_first(nodes: Sequence[MemberView]) -> list[MemberView]:
    """Sort nodes so that those that are not alive come first, and then the fullest.

    Free space is compared in whole percent, so that rows seldom swap places between refreshes.
    """

    def key(node: MemberView) -> tuple[bool, int, str]:
        is_known = node.total_bytes > 0 and node.free_bytes >= 0
        free = 100 * node.free_bytes // node.total_bytes if is_known else 100
        return node.state is MemberState.ALIVE, free, node.name

    return sorted(nodes, key=key)
