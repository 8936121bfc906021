"""The newest jobs for the first page, which answers at once even when most of the cluster is gone.

A list of jobs waits for nodes that do not answer. It is made beside the pages that show it: one
that comes too late for its page is what the next one shows.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass, replace

from aiohttp import web

from peerdisco_webui.ports import Jobs
from peerdisco_webui.progress import Progress
from peerdisco_webui.rest.jobs import JobSummary

SHOWN_MAX = 12
PATIENCE_S = 0.5
"""So long a page waits before it shows what was known before."""


@dataclass(frozen=True, slots=True)
class Newest:
    """What is known of the newest jobs.

    Attributes:
        jobs: Newest first.
        more: Whether there are older ones.
        incomplete: Whether some may be lacking, or may have changed.
    """

    jobs: Sequence[JobSummary] = ()
    more: bool = False
    incomplete: bool = True


class NewestJobs:
    """Asks for them, once at a time however many look."""

    def __init__(self, jobs: Jobs, progress: Progress) -> None:
        self._jobs = jobs
        self._progress = progress
        self._group: asyncio.TaskGroup | None = None
        self._asking: asyncio.Task[Exception | None] | None = None
        self._known = Newest()

    async def serve(self, _: web.Application) -> AsyncIterator[None]:
        """The time in which there are pages."""
        async with asyncio.TaskGroup() as self._group:
            yield
            if self._asking is not None:
                self._asking.cancel()

    async def get(self) -> Newest:
        """The current jobs; the last known ones if the cluster is slow. Raises like the request."""
        assert self._group is not None, "requests come while the application serves"
        asking = self._asking
        if asking is None or asking.done():
            asking = self._asking = self._group.create_task(self._ask())
        done, _ = await asyncio.wait([asking], timeout=PATIENCE_S)
        if not done:
            return replace(self._known, incomplete=True)
        if (error := asking.result()) is not None:
            raise error
        return self._known

    async def _ask(self) -> Exception | None:
        try:
            page = await self._jobs.list(prefix="", after="", limit=SHOWN_MAX)
            jobs = await self._progress.of(page.jobs)
        except Exception as error:  # for the page that waits; the next one asks again
            return error
        self._known = Newest(jobs, bool(page.next), page.incomplete)
        return None
