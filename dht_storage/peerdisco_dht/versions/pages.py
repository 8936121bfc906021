"""`Pages`: moves a tag's earlier versions from its register into blobs, and reads them back.

Each such blob is a *page*. A new page absorbs the newest pages that are not much larger than
itself. So a tag has few pages, and each version is rewritten only a logarithmic number of times.
"""

import asyncio
import logging
from collections.abc import Sequence
from contextlib import suppress

from peerdisco_common.codec import BadMessage, Message, decode, encode
from peerdisco_dht.context import Background
from peerdisco_dht.errors import StorageError, Unavailable
from peerdisco_dht.registers.messages import Operation
from peerdisco_dht.registers.router import Router
from peerdisco_dht.tags.compaction import READ_S
from peerdisco_dht.tags.messages import KeptVersion, LogPage, TagHead, VersionLog
from peerdisco_dht.tags.tags import SEGMENT_BYTES_MAX, SegmentStore
from peerdisco_dht.versions.rules import AddPage, estimate_bytes, is_kept

logger = logging.getLogger(__name__)

RECENT_BYTES = 16 << 10
"""The versions in a head move into a page when they exceed this size."""
MERGED_BYTES_MAX = 512 << 10


class PageContent(Message, frozen=True, array_like=True):
    """The contents of a blob that stores earlier versions of a tag, newest first."""

    versions: tuple[KeptVersion, ...]


class Pages:
    """Stores the earlier versions of tags in blobs, called pages, and reads them back.

    Reads raise Unavailable if a page cannot be fetched or decoded.
    """

    def __init__(self, router: Router, background: Background, store: SegmentStore) -> None:
        self._router = router
        self._background = background
        self._store = store
        self._busy: dict[str, None] = {}

    async def read(self, log: VersionLog, page: LogPage) -> list[KeptVersion]:
        """Read one blob of a tag's version history.

        Returns the versions in the blob that are still retained, newest first.
        """
        try:
            data = await self._store.read(page.blob, limit_bytes=SEGMENT_BYTES_MAX)
            content = decode(data, PageContent)
        except (StorageError, BadMessage) as error:
            raise Unavailable(f"cannot read the earlier versions in {page.blob}: {error}") from None
        return [kept for kept in content.versions if is_kept(log, kept)]

    async def versions(self, log: VersionLog | None, since: int = 0) -> list[KeptVersion]:
        """Return a tag's retained earlier versions numbered `since` or higher, newest first."""
        if log is None:
            return []
        versions = list(log.recent)
        for page in log.pages:
            if page.newest >= since:
                versions += await self.read(log, page)
                await asyncio.sleep(0)
        return [kept for kept in versions if kept.event.version >= since]

    def observe(self, register: str, head: TagHead) -> None:
        """Start moving a tag's recent versions into a blob if they make its record too large."""
        if head.log is None or head.log.recent_bytes <= RECENT_BYTES or register in self._busy:
            return
        with suppress(Unavailable):
            self._background.start(self._add_page(register, head.log))
            self._busy[register] = None

    async def _add_page(self, register: str, log: VersionLog) -> None:
        try:
            versions, merged = await self._merge(log)
            action = AddPage(page=await self._write(versions), pages=log.pages, merged=merged)
            await self._router.submit(register, Operation(encode(action)))
        except StorageError as error:
            logger.info(f"event=version_page_failed register={register} {error=}")
        finally:
            del self._busy[register]

    async def _merge(self, log: VersionLog) -> tuple[list[KeptVersion], int]:
        """Choose the versions to write to a new blob of a tag's version history.

        The new blob may absorb some small existing ones. Returns the versions, and the number of
        blobs that are absorbed.
        """
        versions = list(log.recent)
        size = log.recent_bytes
        merged = 0
        with suppress(Unavailable, TimeoutError):  # an unreadable page stays as it is
            async with asyncio.timeout(READ_S):
                for page in log.pages:
                    if page.size >= 2 * size or size + page.size > MERGED_BYTES_MAX:
                        break
                    versions += await self.read(log, page)
                    size += page.size
                    merged += 1
        return versions, merged

    async def _write(self, versions: Sequence[KeptVersion]) -> LogPage:
        deleted = (kept.event.version for kept in versions if kept.deleted is not None)
        return LogPage(
            await self._store.put_bytes(encode(PageContent(tuple(versions)))),
            newest=versions[0].event.version,
            newest_deleted=max(deleted, default=0),
            until=max(kept.until for kept in versions),
            size=estimate_bytes(versions),
        )
