"""`Compactor`: keeps the heads of tags small, so that appends stay cheap.

A tag's proposer sees every new head. If the head has too many entries, the proposer writes the
oldest of them to a segment blob, and proposes `Compact`. A tag that grows by single entries would
get thousands of small segments this way, so adjacent segments are merged when they can fill one.

Compaction needs no lock. A `Compact` that comes too late finds other items, and changes nothing.
"""

import asyncio
import logging
from collections.abc import Container, Sequence
from itertools import chain

from peerdisco_common.codec import BadMessage, decode, encode
from peerdisco_dht.context import Background
from peerdisco_dht.errors import StorageError, Unavailable
from peerdisco_dht.registers.messages import Operation
from peerdisco_dht.registers.router import Router
from peerdisco_dht.tags.head import SEGMENT_CHARACTERS_MAX, SEGMENT_ENTRIES_MAX, TAIL_MAX
from peerdisco_dht.tags.messages import Compact, Entry, Item, Segment, SegmentContent, TagHead, Urls
from peerdisco_dht.tags.tags import SEGMENT_BYTES_MAX, TAIL_CHARACTERS_MAX, SegmentStore

logger = logging.getLogger(__name__)

READ_S = 10.0
"""Timeout for reading the segments of a merge, during which the tag is not compacted."""
UNREADABLE_S = 3600.0
"""How long compaction skips a segment that it could not read."""
UNREADABLE_MAX = 1000
"""Maximum number of unreadable segments that are remembered; the oldest are forgotten first."""

Run = tuple[int, tuple[Item, ...]]
"""The number of older items, and a run of adjacent items: entries only, or segments only."""


class Compactor:
    """Moves the older entries of growing tags into blobs, in the background."""

    def __init__(self, router: Router, background: Background, segments: SegmentStore) -> None:
        self._router = router
        self._background = background
        self._segments = segments
        self._busy: dict[str, None] = {}
        self._unreadable: dict[str, float] = {}
        """The blobs of unreadable segments, and until when compaction skips each."""

    def observe(self, register: str, head: TagHead) -> None:
        """Start compacting a tag in the background if its newly committed state is too large."""
        if register in self._busy:
            return
        now = asyncio.get_running_loop().time()
        self._unreadable = {blob: end for blob, end in self._unreadable.items() if now < end}
        due = find_entries_to_compact(head) or find_segments_to_merge(head, self._unreadable)
        if due is None:
            return
        try:
            self._background.start(self._replace(register, *due))
        except Unavailable:
            return
        self._busy[register] = None

    async def _replace(self, register: str, behind: int, run: Sequence[Item]) -> None:
        """Store consecutive entries of a tag in one blob, and replace them with a reference."""
        try:
            segments = [item for item in run if isinstance(item, Segment)]
            if segments:
                action = await self._merge(behind, segments)
            else:
                urls = tuple(item.urls for item in run if isinstance(item, Entry))
                action = Compact(behind=behind, run=urls, segment=await self._write(urls))
            response = await self._router.submit(register, Operation(encode(action)))
            logger.debug(f"event=compacted register={register} items={len(run)} {response.result=}")
        except (StorageError, BadMessage) as error:
            logger.info(f"event=compaction_failed register={register} {error=}")
        finally:
            del self._busy[register]

    async def _merge(self, behind: int, run: Sequence[Segment]) -> Compact:
        """Combine several blobs that store a long tag's entries into one blob.

        Returns the action that makes the tag use the new blob. If the entries do not all fit, only
        the oldest blobs are combined.
        """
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
        return Compact(behind=behind, run=(), segment=segment, merged=merged)

    async def _read(self, blob: str, deadline: float) -> tuple[Urls, ...]:
        """Return the tag entries that a blob stores. A failed read is not retried for a while."""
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
        blob = await self._segments.put_bytes(encode(SegmentContent(urls)))
        return Segment(blob=blob, count=len(urls), full=full)


def find_entries_to_compact(head: TagHead) -> Run | None:
    """Choose the entries to move out of a tag's record into a blob, to keep the record small.

    Entries are moved if the record has more than TAIL_MAX of them, or if their URLs are long.
    Returns their position, counted from the tag's oldest item, and the entries. Returns None if
    nothing needs to move.
    """
    tail = [item.urls for item in head.items if isinstance(item, Entry)]
    if len(tail) <= TAIL_MAX and sum(map(len, chain.from_iterable(tail))) <= TAIL_CHARACTERS_MAX:
        return None
    behind = 0
    characters = 0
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


def find_segments_to_merge(head: TagHead, unreadable: Container[str] = ()) -> Run | None:
    """Choose adjacent segments (blobs that store a long tag's entries) to merge into one.

    Segments are merged only once they fill a blob, so that no entry is rewritten twice. Full and
    `unreadable` segments are skipped.

    Returns the position of the segments, counted from the tag's oldest item, and the segments.
    Returns None if nothing needs merging.
    """
    run: list[Item] = []
    entries = 0
    for behind, item in enumerate(reversed(head.items)):
        is_closed = isinstance(item, Segment) and (item.full or item.blob in unreadable)
        # An entry becomes a segment later, which may still join the run.
        if isinstance(item, Entry):
            run = []
            entries = 0
        elif not is_closed and entries + item.count <= SEGMENT_ENTRIES_MAX:
            run.append(item)
            entries += item.count
        elif len(run) > 1:
            return behind - len(run), tuple(reversed(run))
        else:
            run = [] if is_closed else [item]
            entries = 0 if is_closed else item.count
    return None
