"""Compaction: old entries of a tag move from its head into segments, small segments into large.

The proposer of a tag sees every new head; when one has too many entries, it writes the oldest run
of them as a blob and proposes `Compact`. A tag that grows by single entries gets thousands of small
segments this way, so neighbours that fill one together are merged. The timing does not matter: a
`Compact` that comes too late finds other items and changes nothing.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Container, Sequence
from itertools import chain

from peerdisco_common.codec import BadMessage, decode, encode
from peerdisco_dht.context import Background
from peerdisco_dht.errors import StorageError, Unavailable
from peerdisco_dht.registers.messages import Operation
from peerdisco_dht.registers.router import Router
from peerdisco_dht.tags.head import (
    SEGMENT_CHARACTERS_MAX,
    SEGMENT_ENTRIES_MAX,
    TAIL_MAX,
    Compact,
    Entry,
    Item,
    Segment,
    SegmentContent,
    TagHead,
    Urls,
)
from peerdisco_dht.tags.tags import SEGMENT_BYTES_MAX, TAIL_CHARACTERS_MAX, SegmentStore

logger = logging.getLogger(__name__)

READ_S = 10.0
"""Timeout for reading the segments of a merge, during which the tag is not compacted."""
UNREADABLE_S = 3600.0
"""How long a segment that could not be read is left as it is."""
UNREADABLE_MAX = 1000
"""Maximum number of unreadable segments that are remembered; the oldest are forgotten first."""

Run = tuple[int, tuple[Item, ...]]
"""The number of older items, and a run of adjacent items: entries only, or segments only."""


class Compactor:
    """Compacts tags in the background, one run of a tag at a time."""

    def __init__(self, router: Router, background: Background, segments: SegmentStore) -> None:
        self._router = router
        self._background = background
        self._segments = segments
        self._busy: dict[str, None] = {}
        self._unreadable: dict[str, float] = {}
        """The blobs of unreadable segments, and until when compaction skips each."""

    def observe(self, register: str, head: TagHead) -> None:
        """Start a compaction in the background if a tag's new head needs one."""
        if register in self._busy:
            return
        now = asyncio.get_running_loop().time()
        self._unreadable = {blob: end for blob, end in self._unreadable.items() if now < end}
        due = run_to_compact(head) or run_to_merge(head, self._unreadable)
        if due is None:
            return
        try:
            self._background.start(self._replace(register, *due))
        except Unavailable:
            return
        self._busy[register] = None

    async def _replace(self, register: str, behind: int, run: Sequence[Item]) -> None:
        """Replace a run by a segment."""
        try:
            segments = [item for item in run if isinstance(item, Segment)]
            if segments:
                action = await self._merge(behind, segments)
            else:
                urls = tuple(item.urls for item in run if isinstance(item, Entry))
                action = Compact(behind, urls, await self._write(urls))
            response = await self._router.submit(register, Operation(encode(action)))
            logger.debug(f"event=compacted register={register} items={len(run)} {response.result=}")
        except (StorageError, BadMessage) as error:
            logger.info(f"event=compaction_failed register={register} {error=}")
        finally:
            del self._busy[register]

    async def _merge(self, behind: int, run: Sequence[Segment]) -> Compact:
        """Merge segments into one; only the oldest of them, when the URLs of all are too long."""
        contents: list[tuple[Urls, ...]] = []
        characters = 0
        deadline = asyncio.get_running_loop().time() + READ_S
        for segment in reversed(run):
            entries = await self._read(segment.blob, deadline)
            characters += sum(len(url) for urls in entries for url in urls)
            if contents and characters > SEGMENT_CHARACTERS_MAX:
                break
            contents.append(entries)
        merged = tuple(run[len(run) - len(contents) :])
        urls = tuple(urls for entries in reversed(contents) for urls in entries)
        segment = await self._write(urls, full=len(merged) < len(run))
        return Compact(behind, (), segment, merged)

    async def _read(self, blob: str, deadline: float) -> tuple[Urls, ...]:
        """Read the entries of a segment; one that cannot be read is skipped for a while."""
        try:
            async with asyncio.timeout_at(deadline):
                data = await self._segments.read(blob, limit_bytes=SEGMENT_BYTES_MAX)
            return decode(data, SegmentContent).entries
        except (StorageError, BadMessage, TimeoutError) as error:
            self._unreadable[blob] = asyncio.get_running_loop().time() + UNREADABLE_S
            if len(self._unreadable) > UNREADABLE_MAX:
                del self._unreadable[next(iter(self._unreadable))]
            raise Unavailable(f"cannot read segment {blob}: {error!r}") from error

    async def _write(self, urls: tuple[Urls, ...], *, full: bool = False) -> Segment:
        return Segment(
            await self._segments.put_bytes(encode(SegmentContent(urls))), len(urls), full
        )


def run_to_compact(head: TagHead) -> Run | None:
    """The oldest run of entries that is due for compaction.

    A run is due when the head has more than TAIL_MAX entries, or few with long URLs.
    """
    tail = [item.urls for item in head.items if isinstance(item, Entry)]
    if len(tail) <= TAIL_MAX and sum(map(len, chain.from_iterable(tail))) <= TAIL_CHARACTERS_MAX:
        return None
    behind = characters = 0
    run: list[Item] = []
    for item in reversed(head.items):
        fits = len(run) < SEGMENT_ENTRIES_MAX and characters < SEGMENT_CHARACTERS_MAX
        if isinstance(item, Entry) and fits:
            run.append(item)
            characters += sum(map(len, item.urls))
        elif run:
            break
        else:
            behind += 1
    return behind, tuple(reversed(run))


def run_to_merge(head: TagHead, unreadable: Container[str] = ()) -> Run | None:
    """The oldest run of segments that is due to become one.

    A run is due when the next segment would not fit into it: so no entry is merged twice. Those
    whose blobs are unreadable stay as they are, like full ones.
    """
    run: list[Item] = []
    entries = 0
    for behind, item in enumerate(reversed(head.items)):
        is_closed = isinstance(item, Segment) and (item.full or item.blob in unreadable)
        # An entry becomes a segment later, which may still join the run.
        if isinstance(item, Entry):
            run, entries = [], 0
        elif not is_closed and entries + item.count <= SEGMENT_ENTRIES_MAX:
            run.append(item)
            entries += item.count
        elif len(run) > 1:
            return behind - len(run), tuple(reversed(run))
        else:
            run, entries = ([], 0) if is_closed else ([item], item.count)
    return None
