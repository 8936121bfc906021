"""The routes that show which tags fill the disks, and that set the retention of finished jobs."""

import asyncio
import math
from bisect import bisect_right

from aiohttp import web

from peerdisco.node.api.failures import translate_storage_errors
from peerdisco.node.api.jobs.jobs import PAGE_WAIT_S, WAIT_S_MAX, translate_job_errors
from peerdisco.node.api.storage.tags import TagsApi
from peerdisco.node.coordination.cleanup.retention import Limits, Retention, RetentionState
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
from peerdisco_webui.http.parameters import FIRST, TAG_PREFIX, Query, flag, long_poll, page_limit
from peerdisco_webui.http.routes import Operation
from peerdisco_webui.http.security import Access
from peerdisco_webui.http.wire import json_response, query_int, query_seconds, read_json

ROWS_MAX = 1000
JOBS_MAX = 1 << 53


class SpaceApi:
    """Reports the sizes of tags, and manages the policy that purges old jobs."""

    def __init__(self, tree: TagTree, retention: Retention, tags: TagsApi) -> None:
        self._tags = tags
        self._tree = tree
        self._retention = retention

    @Operation(
        "get_tag_tree",
        "GET /api/v1/usage/tree",
        Access.READ,
        parameters=(
            TAG_PREFIX,
            Query("sort", "The order of the rows.", TreeOrder, TreeOrder.SIZE),
            Query("after", "With `sort=name`, skip the names up to this name."),
            FIRST,
            page_limit(100, ROWS_MAX),
            long_poll("the scan", PAGE_WAIT_S, WAIT_S_MAX),
            flag("refresh", "Start a new scan."),
        ),
        returns=TreePage,
    )
    async def _handle_tree(self, request: web.Request) -> web.Response:
        """List one level of the tag tree, which splits tag names after each colon.

        The node scans all tags under the prefix and caches the result, which also serves the deeper
        levels. `age_s` is the age of that result, or null until the first scan finishes. `changed`
        lists recent changes made through this node that the result may not include.

        A request also starts a new scan if the previous result is older than both two seconds and
        20 times the scan's duration. `tags_read` reports the progress. A scan is abandoned after 30
        seconds without a request.
        """
        sort = request.query.get("sort", TreeOrder.SIZE)
        if sort not in list(TreeOrder):
            raise BadRequest(f"invalid sort {sort[:40]!r}: use size or name")
        return json_response(
            await self.tree(
                request.query.get("prefix", ""),
                sort=TreeOrder(sort),
                after=request.query.get("after", ""),
                first=query_int(request, "first", 0, most=1 << 53),
                limit=query_int(request, "limit", 100, least=1, most=ROWS_MAX),
                wait_s=query_seconds(request, "wait_s", PAGE_WAIT_S, most=WAIT_S_MAX),
                refresh=bool(query_int(request, "refresh", 0, most=1)),
            )
        )

    @Operation("get_retention", "GET /api/v1/retention", Access.READ, returns=RetentionView)
    async def _handle_show_retention(self, _request: web.Request) -> web.Response:
        """Read the policy that purges old jobs, and the result of the latest retention check."""
        return json_response(await self.retention())

    @Operation(
        "set_retention",
        "PUT /api/v1/retention",
        Access.ADMIN,
        body=RetentionPolicy,
        returns=RetentionView,
    )
    async def _handle_set_retention(self, request: web.Request) -> web.Response:
        """Set the policy that purges old jobs.

        The policy `{}` disables automatic purging.
        """
        return json_response(await self.set_retention(await read_json(request, RetentionPolicy)))

    @Operation(
        "find_needed_jobs",
        "POST /api/v1/retention/needed",
        Access.WRITE,
        body=JobNames,
        returns=NeededJobs,
    )
    async def _handle_needed(self, request: web.Request) -> web.Response:
        """Report which of the given jobs are needed by other jobs or tags, and why."""
        names = (await read_json(request, JobNames)).jobs
        with translate_job_errors(), translate_storage_errors():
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
        """Return the tags and folders directly below a prefix, with their sizes at the last scan.

        `after` skips to a name, and applies only when sorting by name. `wait_s`, `refresh` and
        `fresh_factor` are passed to `TagTree.level`.
        """
        with translate_storage_errors():
            scan = await self._tree.level(
                prefix, wait_s=wait_s, refresh=refresh, fresh_factor=fresh_factor
            )
        now = asyncio.get_running_loop().time()
        changed = tuple(
            TagChange(name=name, exists=exists, age_s=now - at)
            for name, (at, exists) in self._tags.changes.items()
            if name.startswith(prefix) and (scan.level is None or now - at <= scan.age_s)
        )
        level = scan.level
        if level is None:
            return TreePage(prefix=prefix, tags_read=scan.tags_read, changed=changed)
        children = level.by_name if sort is TreeOrder.NAME else level.largest_first
        if after and sort is TreeOrder.NAME:
            first += bisect_right(children, after, key=lambda child: child.name)
        return TreePage(
            prefix=prefix,
            rows=tuple(
                TreeRow(
                    name=child.name, is_folder=child.is_folder, tags=child.tags, bytes=child.bytes
                )
                for child in children[first : first + limit]
            ),
            total=len(children),
            next=first + limit if first + limit < len(children) else -1,
            tags=level.total.tags,
            bytes=level.total.bytes,
            unknown=level.total.unknown,
            age_s=scan.age_s,
            tags_read=scan.tags_read,
            problem=scan.problem,
            changed=changed,
        )

    async def retention(self) -> RetentionView:
        """Return the policy for purging old jobs, and the result of its latest application."""
        with translate_storage_errors("the retention of jobs"):
            return _describe_retention(await self._retention.state())

    async def set_retention(self, policy: RetentionPolicy) -> RetentionView:
        """Replace the retention policy. A policy without limits disables automatic purging."""
        if policy.max_age_s is not None and not 0 < policy.max_age_s < math.inf:
            raise BadRequest("invalid max_age_s: use seconds above 0, or null for no limit")
        if policy.max_jobs is not None and not 0 < policy.max_jobs < JOBS_MAX:
            raise BadRequest("invalid max_jobs: use a number above 0, or null for no limit")
        with translate_storage_errors("the retention of jobs"):
            return _describe_retention(
                await self._retention.set(Limits(policy.max_age_s, policy.max_jobs))
            )


def _describe_retention(state: RetentionState) -> RetentionView:
    return RetentionView(
        max_age_s=state.limits.age_s_max,
        max_jobs=state.limits.jobs_max,
        swept_at=state.swept_at,
        purged=state.purged,
        spared=state.spared,
        problem=state.problem,
    )
