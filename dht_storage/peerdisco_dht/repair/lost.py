"""Finds the blobs that tags name, and that no responding node has. It repairs nothing.

Repair starts from copies, so it cannot know of a blob whose only two copies died before the third
was made. When several nodes are down at once, the first node of the layout therefore reads all
tags, and counts the copies of their blobs. What it finds is in its memory only.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable

from peerdisco_common.background import set_within
from peerdisco_common.backoff import Backoff
from peerdisco_common.codec import BadMessage
from peerdisco_dht.blobs.messages import BATCH_MAX
from peerdisco_dht.errors import StorageError
from peerdisco_dht.ports import NodeId
from peerdisco_dht.repair.census import count_copies
from peerdisco_dht.site import Site
from peerdisco_dht.tags.tags import Tags

logger = logging.getLogger(__name__)

INTERVAL_S = 2.0
RECHECK_S = 30.0
"""The pause before tags with lost blobs are read again: a copy may be back, or the tag changed."""
TAGS_MAX = 1000
"""Tags with lost blobs that are remembered; the log names all."""
SEARCHES_MAX = 5
"""Searches after one failure, while some tags cannot be read or some nodes do not respond."""
TAGS_AT_A_TIME = 256


class LostBlobs:
    """This node's search for lost blobs.

    Attributes:
        found: For each tag that names lost blobs, the first of them.
    """

    def __init__(self, site: Site, tags: Tags, is_first: Callable[[], bool]) -> None:
        self.found: dict[str, str] = {}
        self._site = site
        self._tags = tags
        self._is_first = is_first
        self._due = asyncio.Event()

    async def run(self) -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(self._watch_members())
            group.create_task(self._search_when_due())

    async def _watch_members(self) -> None:
        before: list[NodeId] = []
        while True:
            await asyncio.sleep(INTERVAL_S)
            layouts = self._site.layouts
            down = layouts.down(self._site.members.alive()) if self._is_first() else []
            is_news = len(down) > 1 and down != before
            if is_news and layouts.layout.placement.survives(down):  # else tags are unreadable
                self._due.set()
            before = down

    async def _search_when_due(self) -> None:
        while True:
            await set_within(self._due, RECHECK_S)
            if not self._due.is_set():
                await self._check(list(self.found))
                continue
            backoff = Backoff(INTERVAL_S, RECHECK_S)
            for _ in range(SEARCHES_MAX):
                self._due.clear()
                if await self._search():
                    break
                await asyncio.sleep(backoff.next())

    async def _search(self) -> bool:
        """Check all tags; False if some were left out."""
        is_complete = True
        after: str | None = ""
        while after is not None:
            try:
                page = await self._tags.list(after=after, limit=TAGS_AT_A_TIME)
            except StorageError:
                return False
            is_complete &= await self._check(list(page.names)) and not page.missing
            after = page.next
        return is_complete

    async def _check(self, tags: list[str]) -> bool:
        """Update what is known of some tags; False if that failed for any of them."""
        is_complete = True
        for tag in tags:
            try:
                lost = await self._lost_in(tag)
            except (StorageError, BadMessage, OSError) as error:
                logger.info(f"event=tag_not_checked {tag=} {error=}")
                is_complete = False
                continue
            is_known = self.found.pop(tag, None) is not None
            for blob in () if is_known else lost:
                logger.warning(f"event=blob_lost {tag=} {blob=}")
            if lost and len(self.found) < TAGS_MAX:
                self.found[tag] = lost[0]
        return is_complete

    async def _lost_in(self, tag: str) -> list[str]:
        contents = await self._tags.contents(tag)
        blobs = list(dict.fromkeys(contents[1])) if contents else []
        lost: list[str] = []
        for start in range(0, len(blobs), BATCH_MAX):
            some = blobs[start : start + BATCH_MAX]
            copies = await count_copies(self._site, some, {})
            lost += [blob for blob, count in zip(some, copies.found, strict=True) if not count]
            if lost and copies.silent:
                raise ConnectionError("a node that seems alive does not respond")
        return lost
