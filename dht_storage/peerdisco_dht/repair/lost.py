"""`LostBlobs`: reports the blobs that tags reference, but that no responding node has.

Repair starts from existing copies, so it cannot notice a blob that has none. The first usable
storage node therefore reads all tags, and counts the copies of their blobs. It does so when several
nodes are down at once, when a node is given up, and when a node finds no replacement for a copy. A
register stores the results, and whether a search is unfinished, so that another node can take over.
"""

import asyncio
import logging
from collections.abc import Callable, Sequence
from contextlib import suppress
from heapq import nsmallest
from itertools import batched

import msgspec
from msgspec.structs import replace

from peerdisco_common.background import each, loop_time, set_within
from peerdisco_common.backoff import Backoff
from peerdisco_common.codec import BadMessage, Message, decode, encode
from peerdisco_dht.blobs.messages import BATCH_MAX
from peerdisco_dht.calls import NOTHING, Nothing
from peerdisco_dht.context import StorageContext
from peerdisco_dht.errors import StorageError, Unavailable
from peerdisco_dht.ports import NodeId
from peerdisco_dht.registers.registers import Registers
from peerdisco_dht.repair.census import count_copies
from peerdisco_dht.repair.missing import SEARCH, request_search
from peerdisco_dht.tags.tags import Tags

logger = logging.getLogger(__name__)

INTERVAL_S = 2.0
RECHECK_S = 10.0
"""The pause before tags with lost blobs are read again: a copy may be back, or the tag changed."""
RECHECK_PAUSE = 10
"""The least pause after a long search, as a multiple of its duration."""
TAGS_MAX = 100
"""Maximum number of affected tags that are remembered. With more, all tags are read each time."""
RETRY_S_MAX = 60.0
"""The longest pause between short searches, while tags cannot be read or nodes do not respond."""
WARNING_FAILURES = 5
"""A search may fail while nodes come and go. This many failures in a row cause one warning."""
TAGS_AT_A_TIME = 256
CHECKS_AT_ONCE = 8
REGISTER = "lost-blobs"


class Findings(Message, frozen=True, array_like=True):
    """The result of the latest search for lost blobs.

    Attributes:
        found: The first few affected tags, each with the ID of its first lost blob.
        is_searching: True until a search has checked every tag.
        tags: The number of affected tags.
        blobs: The number of lost blobs. A blob counts once for each tag that references it.
        given_up: How many nodes had been given up when the search began.
    """

    found: tuple[tuple[str, str], ...] = ()
    is_searching: bool = False
    tags: int = 0
    blobs: int = 0
    given_up: int = 0


class Loss(msgspec.Struct, frozen=True):
    """The lost blobs of one tag: their number, the first ID, and the number of all its blobs."""

    count: int
    first: str
    total: int


class CheckedTags(msgspec.Struct):
    """The result of checking some tags.

    Attributes:
        losses: The affected tags.
        is_complete: False if a tag could not be listed or read, or if a node did not respond.
        next: The name after which the next page begins, or None after the last page.
    """

    losses: dict[str, Loss] = msgspec.field(default_factory=dict)
    is_complete: bool = True
    next: str | None = None


class LostBlobs:
    """Searches all tags for blobs that have no copy left.

    Attributes:
        findings: The latest result, or None unless this node is responsible for the search.
    """

    def __init__(
        self,
        context: StorageContext,
        tags: Tags,
        registers: Registers,
        is_first: Callable[[], bool],
    ) -> None:
        self.findings: Findings | None = None
        self._context = context
        self._tags = tags
        self._registers = registers
        self._is_first = is_first
        self._due = asyncio.Event()
        self._failures = 0
        context.serve(SEARCH, self._serve_search)

    async def check_page(self, prefix: str, after: str, limit: int) -> CheckedTags:
        """Check up to `limit` tags whose names start with `prefix` and sort after `after`."""
        checked = await self._check_page(prefix, after, limit)
        await self._report(checked)
        return checked

    def check_soon(self, tag: str) -> None:
        """Check a tag in the background, because its earlier entries have been restored."""

        async def check() -> None:
            await self._report(await self._check([tag]))

        with suppress(Unavailable):
            self._context.background.start(check())

    async def _report(self, checked: CheckedTags) -> None:
        """Start a search if a check has found losses, because the status may not include them."""
        if checked.losses:
            await request_search(self._context)

    async def _check_page(self, prefix: str, after: str, limit: int) -> CheckedTags:
        page = await self._tags.list(prefix, after=after, limit=limit)
        checked = await self._check(page.names)
        checked.is_complete &= not page.missing
        checked.next = page.next
        return checked

    async def run(self) -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(self._watch_members())
            while True:
                await asyncio.sleep(INTERVAL_S)
                if not self._is_first():
                    self.findings = None
                    self._failures = 0
                    continue
                try:
                    await self._search_while_first()
                except (StorageError, BadMessage) as error:
                    self._failures += 1
                    log = logger.warning if self._failures == WARNING_FAILURES else logger.debug
                    log(f"event=lost_blob_search_failed attempts={self._failures} {error=}")

    async def _serve_search(self, _peer: NodeId, _request: Nothing) -> Nothing:
        self._due.set()
        return NOTHING

    async def _watch_members(self) -> None:
        layouts = self._context.layouts
        before: list[NodeId] = []
        while True:
            await asyncio.sleep(INTERVAL_S)
            down = (
                layouts.list_down_nodes(self._context.members.alive()) if self._is_first() else []
            )
            is_news = len(down) > 1 and down != before
            if is_news and layouts.layout.placement.survives(down):  # else tags are unreadable
                self._due.set()
            if self.findings and self.findings.given_up != len(layouts.layout.lost):
                self._due.set()
            before = down

    async def _search_while_first(self) -> None:
        stored = await self._registers.read(REGISTER)
        findings = self.findings = decode(stored.value, Findings) if stored else Findings()
        backoff = Backoff(INTERVAL_S, RETRY_S_MAX)
        while self._is_first():
            began = loop_time()
            given_up = len(self._context.layouts.layout.lost)
            if self._due.is_set() or findings.given_up != given_up:
                findings = await self._save(replace(findings, is_searching=True, given_up=given_up))
                self._due.clear()
            findings = await self._save(await self._search(findings))
            self._failures = 0
            if not findings.is_searching:
                backoff.reset()
            pause_s = backoff.next() if findings.is_searching else RECHECK_S
            await set_within(self._due, max(pause_s, RECHECK_PAUSE * (loop_time() - began)))

    async def _save(self, findings: Findings) -> Findings:
        if findings != self.findings:
            stored = await self._registers.read(REGISTER)
            version = stored.version if stored else 0
            if not await self._registers.compare_and_set(REGISTER, version, encode(findings)):
                raise Unavailable("another node is already searching for lost blobs")
            self.findings = findings
        return findings

    async def _search(self, earlier: Findings) -> Findings:
        """Check every tag, or only the affected tags if they are all known."""
        known = dict(earlier.found)
        is_full = earlier.is_searching or earlier.tags > len(known)
        result = Findings(given_up=earlier.given_up)
        after: str | None = ""
        while after is not None:
            checked = await (
                self._check_page("", after, TAGS_AT_A_TIME) if is_full else self._check([*known])
            )
            for tag, loss in checked.losses.items():
                if tag not in known and earlier.is_searching:
                    logger.warning(f"event=blob_lost {tag=} blob={loss.first} blobs={loss.count}")
            firsts = ((tag, loss.first) for tag, loss in checked.losses.items())
            result = replace(
                result,
                found=tuple(nsmallest(TAGS_MAX, (*result.found, *firsts))),
                is_searching=result.is_searching or not checked.is_complete,
                tags=result.tags + len(checked.losses),
                blobs=result.blobs + sum(loss.count for loss in checked.losses.values()),
            )
            after = checked.next
        # An incomplete search must not withdraw a loss that it could not check.
        if result.is_searching and result.blobs < earlier.blobs:
            return replace(earlier, is_searching=True)
        return result

    async def _check(self, tags: Sequence[str]) -> CheckedTags:
        checked = CheckedTags()

        async def check(tag: str) -> None:
            try:
                loss = await self._find_loss(tag)
            except (StorageError, BadMessage, OSError) as error:
                logger.info(f"event=tag_not_checked {tag=} {error=}")
                checked.is_complete = False
                return
            if loss is not None:
                checked.losses[tag] = loss

        await each(tags, check, CHECKS_AT_ONCE)
        return checked

    async def _find_loss(self, tag: str) -> Loss | None:
        try:
            blobs = await self._list_blobs(tag)
        except Unavailable:
            # The entries of a long tag are in blobs too, and may themselves be lost.
            segments = await self._tags.list_segments(tag)
            if lost := await self._select_lost(segments):
                return Loss(len(lost), lost[0], len(segments))
            raise
        if lost := await self._select_lost(blobs):
            # A purge may have deleted the tag and its blobs in the meantime.
            current = set(await self._list_blobs(tag))
            lost = [blob for blob in lost if blob in current]
        return Loss(len(lost), lost[0], len(blobs)) if lost else None

    async def _list_blobs(self, tag: str) -> list[str]:
        contents = await self._tags.contents(tag)
        return list(dict.fromkeys(contents[1])) if contents else []

    async def _select_lost(self, blobs: Sequence[str]) -> list[str]:
        lost: list[str] = []
        for some in batched(blobs, BATCH_MAX, strict=False):
            copies = await count_copies(self._context, some, {}, enough=1, checks_files=True)
            lost += [blob for blob, count in zip(some, copies.found, strict=True) if not count]
            if lost and copies.silent:
                raise ConnectionError(
                    "cannot confirm that blobs are lost, because a node that is listed as alive "
                    "does not respond"
                )
        return lost
