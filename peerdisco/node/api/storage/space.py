"""REST of what fills the disks: the tree of tags with sizes, and the retention of ended jobs."""

from __future__ import annotations

import asyncio
import math
from bisect import bisect_right

from aiohttp import web

from peerdisco.node.api.failures import translated
from peerdisco.node.api.jobs.jobs import PAGE_WAIT_S, WAIT_S_MAX, translated_jobs
from peerdisco.node.api.storage.tags import TagsApi
from peerdisco.node.coordination.retention import Limits, Retention, RetentionState
from peerdisco_common.rest.errors import BadRequest
from peerdisco_common.rest.space import (
    JobNames,
    NeededJobs,
    RetentionPolicy,
    RetentionView,
    TagChange,
    TreeOrder,
    TreePage,
    TreeRow,
)
from peerdisco_dht import TagTree
from peerdisco_webui.http.routes import Route
from peerdisco_webui.http.security import Access
from peerdisco_webui.http.wire import json_response, query_int, query_seconds, read_json

ROWS_MAX = 1000
JOBS_MAX = 1 << 53


class SpaceApi:
    """The handlers for the sizes of tags, and for the retention of ended jobs."""

    def __init__(self, tree: TagTree, retention: Retention, tags: TagsApi) -> None:
        self._tags = tags
        self._tree = tree
        self._retention = retention

    def routes(self) -> tuple[Route, ...]:
        return (
            Route("GET", "/api/v1/usage/tree", self._show_tree, Access.READ),
            Route("GET", "/api/v1/retention", self._show_retention, Access.READ),
            Route("PUT", "/api/v1/retention", self._set_retention, Access.ADMIN),
            Route("POST", "/api/v1/retention/needed", self._needed, Access.WRITE),
        )

    async def _show_tree(self, request: web.Request) -> web.Response:
        sort = request.query.get("sort", TreeOrder.SIZE)
        if sort not in list(TreeOrder):
            raise BadRequest(f"invalid sort {sort[:40]!r}: use size or name")
        page = await self.tree(
            request.query.get("prefix", ""),
            sort=TreeOrder(sort),
            after=request.query.get("after", ""),
            first=query_int(request, "first", 0, most=1 << 53),
            limit=query_int(request, "limit", 100, least=1, most=ROWS_MAX),
            wait_s=query_seconds(request, "wait_s", PAGE_WAIT_S, most=WAIT_S_MAX),
            refresh=bool(query_int(request, "refresh", 0, most=1)),
        )
        return json_response(page)

    async def _show_retention(self, request: web.Request) -> web.Response:
        del request
        return json_response(await self.retention())

    async def _set_retention(self, request: web.Request) -> web.Response:
        return json_response(await self.set_retention(await read_json(request, RetentionPolicy)))

    async def _needed(self, request: web.Request) -> web.Response:
        """List which of the given jobs a bulk purge should spare."""
        names = (await read_json(request, JobNames)).jobs
        with translated_jobs(), translated():
            return json_response(NeededJobs(reasons=await self._retention.needed(names)))

    async def tree(
        self,
        prefix: str = "",
        *,
        sort: TreeOrder = TreeOrder.SIZE,
        after: str = "",
        first: int = 0,
        limit: int = 100,
        wait_s: float = PAGE_WAIT_S,
        refresh: bool = False,
        fresh_factor: float = 1.0,
    ) -> TreePage:
        """The tags and folders directly below a prefix, as of the latest count.

        `after` applies only when sorting by name; `fresh_factor` is passed to `TagTree.level`.
        """
        with translated():
            counted = await self._tree.level(
                prefix, wait_s=wait_s, refresh=refresh, fresh_factor=fresh_factor
            )
        now = asyncio.get_running_loop().time()
        changed = tuple(
            TagChange(name=name, exists=exists, age_s=now - at)
            for name, (at, exists) in self._tags.changes.items()
            if name.startswith(prefix) and (counted.level is None or now - at <= counted.age_s)
        )
        if (level := counted.level) is None:
            return TreePage(prefix=prefix, tags_read=counted.tags_read, changed=changed)
        children = level.by_name if sort is TreeOrder.NAME else level.largest_first
        if after and sort is TreeOrder.NAME:
            first += bisect_right(children, after, key=lambda child: child.name)
        return TreePage(
            prefix=prefix,
            rows=tuple(
                TreeRow(name=one.name, is_folder=one.is_folder, tags=one.tags, bytes=one.bytes)
                for one in children[first : first + limit]
            ),
            total=len(children),
            next=first + limit if first + limit < len(children) else -1,
            tags=level.total.tags,
            bytes=level.total.bytes,
            unknown=level.total.unknown,
            age_s=counted.age_s,
            tags_read=counted.tags_read,
            problem=counted.problem,
            changed=changed,
        )

    async def retention(self) -> RetentionView:
        """The retention policy for ended jobs, and what the latest sweep did."""
        with translated("the retention of jobs"):
            return _view(await self._retention.state())

    async def set_retention(self, policy: RetentionPolicy) -> RetentionView:
        """Replace the policy; one without limits turns retention off."""
        if policy.max_age_s is not None and not 0 < policy.max_age_s < math.inf:
            raise BadRequest("invalid max_age_s: use seconds above 0, or null for no limit")
        if policy.max_jobs is not None and not 0 < policy.max_jobs < JOBS_MAX:
            raise BadRequest("invalid max_jobs: use a number above 0, or null for no limit")
        with translated("the retention of jobs"):
            return _view(await self._retention.set(Limits(policy.max_age_s, policy.max_jobs)))


def _view(state: RetentionState) -> RetentionView:
    return RetentionView(
        max_age_s=state.limits.age_s_max,
        max_jobs=state.limits.jobs_max,
        swept_at=state.swept_at,
        purged=state.purged,
        spared=state.spared,
        problem=state.problem,
    )
