"""`LostBlobs`: reports the blobs that tags reference, but that no responding node has.

Repair starts from existing copies, so it cannot notice a blob whose only two copies were lost
before the third was made. When several nodes are down at once, or one is given up, the first live
node of the layout therefore reads all tags, and counts the copies of their blobs. A register stores
the results, and whether a search is unfinished, so that another node can take over.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable

from peerdisco_common.background import set_within
from peerdisco_common.backoff import Backoff
from peerdisco_common.codec import BadMessage, Message, decode, encode
from peerdisco_dht.blobs.messages import BATCH_MAX
from peerdisco_dht.context import StorageContext
from peerdisco_dht.errors import StorageError, Unavailable
from peerdisco_dht.ports import NodeId
from peerdisco_dht.registers.registers import Registers
from peerdisco_dht.repair.census import count_copies
from peerdisco_dht.tags.tags import Tags

logger = logging.getLogger(__name__)

INTERVAL_S = 2.0
RECHECK_S = 30.0
"""The pause before tags with lost blobs are read again: a copy may be back, or the tag changed."""
TAGS_MAX = 100
"""Maximum number of tags with lost blobs that are remembered. All of them are logged."""
RETRY_S_MAX = 3600.0
"""The longest pause between searches, while some tags cannot be read or nodes do not respond."""
TAGS_AT_A_TIME = 256
REGISTER = "lost-blobs"


class _Findings(Message, frozen=True, array_like=True):
    found: tuple[tuple[str, str], ...] = ()
    is_searching: bool = False


class LostBlobs:
    """Searches all tags for blobs that have no copy left, after several nodes have failed.

    Attributes:
        found: Maps each affected tag to the ID of its first lost blob.
    """

    def __init__(
        self,
        context: StorageContext,
        tags: Tags,
        registers: Registers,
        is_first: Callable[[], bool],
    ) -> None:
        self.found: dict[str, str] = {}
        self._context = context
        self._tags = tags
        self._registers = registers
        self._is_first = is_first
        self._due = asyncio.Event()

    async def run(self) -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(self._watch_members())
            while True:
                await asyncio.sleep(INTERVAL_S)
                if not self._is_first():
                    self.found = {}
                    continue
                try:
                    await self._search_while_first()
                except (StorageError, BadMessage) as error:
                    logger.debug(f"event=findings_unavailable {error=}")

    async def _watch_members(self) -> None:
        layouts = self._context.layouts
        before: list[NodeId] = []
        while True:
            given_up = layouts.layout.lost
            await asyncio.sleep(INTERVAL_S)
            down = (
                layouts.list_down_nodes(self._context.members.alive()) if self._is_first() else []
            )
            is_news = len(down) > 1 and down != before
            if is_news and layouts.layout.placement.survives(down):  # else tags are unreadable
                self._due.set()
            if layouts.layout.lost != given_up and self._is_first():
                self._due.set()
            before = down

    async def _search_while_first(self) -> None:
        stored = await self._registers.read(REGISTER)
        saved = decode(stored.value, _Findings) if stored else _Findings()
        self.found = dict(saved.found)
        backoff = Backoff(INTERVAL_S, RETRY_S_MAX)
        while self._is_first():
            is_searching = saved.is_searching or self._due.is_set()
            if is_searching:
                saved = await self._save(saved, is_searching=True)
                self._due.clear()
                is_searching = not await self._search()
            else:
                backoff.reset()
                await self._check(list(self.found))
            saved = await self._save(saved, is_searching=is_searching)
            await set_within(self._due, backoff.next() if is_searching else RECHECK_S)

    async def _save(self, saved: _Findings, *, is_searching: bool) -> _Findings:
        findings = _Findings(tuple(sorted(self.found.items())), is_searching)
        if findings != saved:
            stored = await self._registers.read(REGISTER)
            version = stored.version if stored else 0
            if not await self._registers.compare_and_set(REGISTER, version, encode(findings)):
                raise Unavailable("another node is already searching for lost blobs")
        return findings

    async def _search(self) -> bool:
        """Check every tag for lost blobs. Return False if some tags could not be checked."""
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
        """Check `tags` for lost blobs and update `found`. Return False if any check failed."""
        is_complete = True
        for tag in tags:
            try:
                lost = await self._find_lost_blobs(tag)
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

    async def _find_lost_blobs(self, tag: str) -> list[str]:
        contents = await self._tags.contents(tag)
        blobs = list(dict.fromkeys(contents[1])) if contents else []
        lost: list[str] = []
        for start in range(0, len(blobs), BATCH_MAX):
            some = blobs[start : start + BATCH_MAX]
            copies = await count_copies(self._context, some, {}, enough=1)
            lost += [blob for blob, count in zip(some, copies.found, strict=True) if not count]
            if lost and copies.silent:
                raise ConnectionError(
                    "cannot confirm that blobs are lost, because a node that is listed as alive "
                    "does not respond"
                )
        return lost
