"""The newest jobs for the front page, which loads quickly even when most nodes are down.

Listing jobs waits for nodes that do not respond, so it runs in the background. A list that arrives
too late for one page is shown by the next.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass, replace

from aiohttp import web

from peerdisco_webui.ports import Jobs
from peerdisco_webui.progress import StageLoader
from peerdisco_webui.rest.jobs import JobSummary

SHOWN_MAX = 12
NEWEST_TIMEOUT_S = 0.5
"""How long the front page waits before it shows the previous list."""


@dataclass(frozen=True, slots=True)
class Newest:
    """The latest known list of the newest jobs.

    Attributes:
        more: Whether there are older ones.
        incomplete: Whether some may be missing or outdated.
    """

    jobs: Sequence[JobSummary] = ()
    more: bool = False
    incomplete: bool = True


class NewestJobs:
    """Fetches the newest jobs; concurrent pages share one request."""

    def __init__(self, jobs: Jobs, progress: StageLoader) -> None:
        self._jobs = jobs
        self._progress = progress
        self._group: asyncio.TaskGroup | None = None
        self._fetching: asyncio.Task[Exception | None] | None = None
        self._known = Newest()

    async def serve(self, _: web.Application) -> AsyncIterator[None]:
        """Run the background requests while the application serves."""
        async with asyncio.TaskGroup() as self._group:
            yield
            if self._fetching is not None:
                self._fetching.cancel()

    async def get(self) -> Newest:
        """The current jobs, or the last known ones if the cluster is slow. Raises like `list`."""
        assert self._group is not None, "requests come while the application serves"
        fetching = self._fetching
        if fetching is None or fetching.done():
            fetching = self._fetching = self._group.create_task(self._fetch())
        done, _ = await asyncio.wait([fetching], timeout=NEWEST_TIMEOUT_S)
        if not done:
            return replace(self._known, incomplete=True)
        if (error := fetching.result()) is not None:
            raise error
        return self._known

    async def _fetch(self) -> Exception | None:
        try:
            page = await self._jobs.list(prefix="", after="", limit=SHOWN_MAX)
            jobs = await self._progress.of(page.jobs)
        except Exception as error:  # raised in the waiting page; the next page retries
            return error
        self._known = Newest(jobs, bool(page.next), page.incomplete)
        return None
