"""Loads lists of jobs for the web UI, without stalling when most nodes are down.

Listing jobs waits for nodes that do not respond, so `NewestJobs` does it in the background for the
front page. A list that arrives too late for one request is shown by the next request.
"""

import asyncio
import math
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass, replace

from aiohttp import web

from peerdisco_common.rest.jobs import JobSummary
from peerdisco_webui.ports import Jobs

SHOWN_MAX = 12
NEWEST_TIMEOUT_S = 0.15
"""How long the front page waits for a new list of jobs before it shows the previous list."""
OUTDATED_S = 3.0
"""The front page marks its list of jobs as outdated once the list is older than this."""


@dataclass(frozen=True, slots=True)
class Newest:
    """The latest known list of the newest jobs.

    Attributes:
        more: Whether there are older jobs.
        incomplete: Whether some jobs may be missing or outdated.
    """

    jobs: Sequence[JobSummary] = ()
    more: bool = False
    incomplete: bool = True


class NewestJobs:
    """Fetches the newest jobs in the background. Concurrent page loads share one request."""

    def __init__(self, jobs: Jobs) -> None:
        self._jobs = jobs
        self._group: asyncio.TaskGroup | None = None
        self._fetching: asyncio.Task[Exception | None] | None = None
        self._latest = Newest()
        self._fetched_at = -math.inf

    async def serve(self, _: web.Application) -> AsyncIterator[None]:
        """Run the background requests while the application serves."""
        async with asyncio.TaskGroup() as self._group:
            yield
            if self._fetching is not None:
                self._fetching.cancel()

    async def get(self) -> Newest:
        """Return the newest jobs, or the last known ones if the cluster is slow."""
        assert self._group is not None, "the application is not serving"
        fetching = self._fetching
        if fetching is None or fetching.done():
            fetching = self._fetching = self._group.create_task(self._fetch())
        done, _ = await asyncio.wait([fetching], timeout=NEWEST_TIMEOUT_S)
        if not done:
            is_outdated = asyncio.get_running_loop().time() > self._fetched_at + OUTDATED_S
            return replace(self._latest, incomplete=self._latest.incomplete or is_outdated)
        if (error := fetching.result()) is not None:
            raise error
        return self._latest

    async def _fetch(self) -> Exception | None:
        """Fetch and cache the newest jobs.

        An error is returned instead of raised, so that it does not end the task group.
        """
        try:
            page = await self._jobs.list(limit=SHOWN_MAX, with_stages=True, is_periodic=True)
            jobs = page.jobs
        except Exception as error:  # raised in the waiting page; the next page retries
            return error
        self._latest = Newest(jobs, bool(page.next), page.incomplete)
        self._fetched_at = asyncio.get_running_loop().time()
        return None
