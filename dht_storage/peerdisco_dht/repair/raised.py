"""`RaisedTags`: remembers which tags have raised their number of copies, until the replicas know.

Every node that stores a tag keeps the tag's *floor*: the lowest number of copies that the tag's
blobs may have recorded. A tag that requests more than its floor is *pending*. The node then sends
the new number for all of the tag's blobs (`requests.py`), and reports that files may lack copies.

    push -n 1          floor 1
    delattr            floor 1, pending    the status no longer promises that a node can be lost
    the replicas know  no floor            repair reports the shortage until the copies exist

Floors are saved, and all of a tag's nodes do this work, so a crash does not lose an increase.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from peerdisco_common.background import loop_time, set_within
from peerdisco_common.backoff import Backoff
from peerdisco_common.codec import BadMessage, decode
from peerdisco_dht.blobs.acknowledgement import Durability
from peerdisco_dht.blobs.replica_sets import (
    RESERVED,
    USUAL,
    ReplicaSets,
    durability_of,
    replicas_of,
)
from peerdisco_dht.context import StorageContext
from peerdisco_dht.errors import StorageError
from peerdisco_dht.ports import NodeId
from peerdisco_dht.registers.router import Router
from peerdisco_dht.registers.rows import AcceptorRows
from peerdisco_dht.registers.watching import Watch
from peerdisco_dht.repair.backlog import RepairProgress
from peerdisco_dht.repair.requests import ReplicaRequests
from peerdisco_dht.repair.rules import is_at_risk
from peerdisco_dht.tags.messages import TagHead
from peerdisco_dht.tags.tags import PREFIX

logger = logging.getLogger(__name__)

FLOORS = b"dht/floor/"
DEFAULT_ROW = b"dht/default-replicas"
"""The cluster's default number of copies when this node last examined it."""
PAGE_ROWS = 1000
RETRY_S_MAX = 30.0
UNCOMMITTED_READS_MAX = 6
"""How often a tag is read again before its increase is regarded as a write that has failed."""
WATCH_S = 1.0
"""How often pending tags are examined, because a dead node may have returned."""


class TagSettings(NamedTuple):
    """What a tag's attributes request.

    Attributes:
        replicas: The number of copies, or USUAL.
        promised: The number of copies that users can rely on, or USUAL if the tag is deleted.
    """

    replicas: int
    promised: int


class _Pending(msgspec.Struct):
    """The progress of one increase.

    Attributes:
        replicas: The number of copies that this node saw the tag request.
        is_uncertain: Whether there may be a blob of which no holder knows the new number.
        unaware: The nodes that have missed the number, or None before the first attempt has ended.
    """

    replicas: int
    backoff: Backoff
    due: float = 0.0
    reads_left: int = UNCOMMITTED_READS_MAX
    is_uncertain: bool = True
    unaware: Sequence[NodeId] | None = None


class RaisedTags:
    """Requests more copies whenever a locally stored tag, or the cluster's default, needs them.

    Args:
        read: Returns a tag's committed number of copies, and all blobs to which it applies.
        on_news: Called when a tag has become pending.

    Attributes:
        settings: The locally stored tags that have storage settings.
    """

    def __init__(
        self,
        context: StorageContext,
        rows: AcceptorRows,
        router: Router,
        requests: ReplicaRequests,
        read: Callable[[str], Awaitable[tuple[int, Sequence[str]]]],
        on_news: Callable[[], None],
    ) -> None:
        self._context = context
        self._requests = requests
        self._read = read
        self._on_news = on_news
        self._count = ReplicaSets(context.layouts).count
        self._default = int(context.index.get(DEFAULT_ROW) or context.layouts.layout.replicas)
        self._floors = self._load_floors()
        self._pending: dict[str, _Pending] = {}
        self._unsaved: dict[str, None] = {}
        self._save_due = asyncio.Event()
        self._send_due = asyncio.Event()
        self.settings = Watch(rows, router, PREFIX, _parse_settings, self._on_tag)
        context.layouts.subscribe(lambda _: self._save_due.set())

    async def run(self) -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(self._save_changes())
            group.create_task(self._send_increases())
            await self.settings.load()
            # A tag may have left this node before its increase was sent.
            for tag in sorted(
                self._floors.keys() - self.settings.found.keys() - self._pending.keys()
            ):
                self._begin(tag, self._floors[tag])

    def report(self, progress: RepairProgress) -> RepairProgress:
        """Add the shortages that the holders of the blobs may not know of yet."""
        layouts = self._context.layouts
        usual = min(layouts.layout.replicas, len(layouts.layout.placement.candidates()))
        floors = [
            self._count(self._floors.get(tag, USUAL))
            for tag, pending in self._pending.items()
            if pending.is_uncertain and self._can_proceed(pending)
        ]
        copies = min(floors, default=usual)
        if is_at_risk(copies, usual, layouts.failures_tolerated):
            progress = replace(progress, fewest=min(copies, progress.fewest or copies))
        return replace(progress, is_counting=progress.is_counting or copies < usual)

    def _on_tag(self, tag: str, settings: TagSettings | None, exists: bool) -> None:
        replicas = settings.replicas if settings else USUAL
        if exists and self._count(replicas) > self._count(self._floors.get(tag, USUAL)):
            pending = self._pending.get(tag)
            if pending is None or replicas != pending.replicas:
                self._begin(tag, replicas)
        elif exists or tag not in self._pending:
            self._pending.pop(tag, None)
            self._set_floor(tag, replicas)

    def _begin(self, tag: str, replicas: int) -> None:
        retry_s = self._context.config.retry_s
        self._pending[tag] = _Pending(replicas, Backoff(retry_s, max(retry_s, RETRY_S_MAX)))
        self._send_due.set()
        self._on_news()

    # Telling the replicas.

    def _can_proceed(self, pending: _Pending) -> bool:
        """Return False if the increase only waits for storage nodes that are dead."""
        if pending.unaware is None:
            return True
        alive = self._context.members.alive()
        layout = self._context.layouts.layout
        return any(node in alive or layout.node(node) is None for node in pending.unaware)

    async def _send_increases(self) -> None:
        await self._context.background.started.wait()
        while True:
            self._send_due.clear()
            for tag, pending in list(self._pending.items()):
                if pending.due <= loop_time() and self._can_proceed(pending):
                    try:
                        await self._send(tag, pending)
                    except (StorageError, OSError, BadMessage) as error:
                        logger.info(f"event=replica_request_failed {tag=} {error=}")
                    pending.due = loop_time() + pending.backoff.next()
            if self._pending:
                await set_within(self._send_due, WATCH_S)
            else:
                await self._send_due.wait()

    async def _send(self, tag: str, pending: _Pending) -> None:
        replicas, blobs = await self._read(tag)
        if self._count(replicas) <= self._count(self._floors.get(tag, USUAL)):
            pending.unaware = ()
        elif pending.unaware is None or pending.is_uncertain:
            pending.unaware, unconfirmed = await self._requests.request(blobs, replicas)
            pending.is_uncertain = bool(unconfirmed)
        else:
            pending.unaware = await self._requests.repeat(blobs, replicas, pending.unaware)
        has_settings = tag in self.settings.found
        if pending.unaware or self._pending.get(tag) is not pending:
            return
        if self._count(replicas) < self._count(pending.replicas) and pending.reads_left:
            # This node has accepted the increase, but the increase is not committed yet.
            pending.reads_left -= 1
            pending.unaware = None
            pending.is_uncertain = True
        else:
            del self._pending[tag]
            self._set_floor(tag, replicas if has_settings else USUAL)

    # Saving the floors, and following the cluster's default.

    def _set_floor(self, tag: str, replicas: int) -> None:
        if replicas == self._floors.get(tag, USUAL):
            return
        if replicas == USUAL:
            del self._floors[tag]
        else:
            self._floors[tag] = replicas
        self._unsaved[tag] = None
        self._save_due.set()

    def _load_floors(self) -> dict[str, int]:
        floors: dict[str, int] = {}
        start = FLOORS
        while rows := self._context.index.scan(start, FLOORS + b"\xff", limit=PAGE_ROWS):
            floors |= {key.removeprefix(FLOORS).decode(): int(value) for key, value in rows}
            start = rows[-1][0] + b"\0"
        return floors

    async def _save_changes(self) -> None:
        while True:
            self._save_due.clear()
            try:
                await self._follow_default()
                await self._save()
            except OSError as error:
                logger.warning(f"event=floors_not_saved {error=}")
                await asyncio.sleep(RETRY_S_MAX)
            else:
                await self._save_due.wait()

    async def _follow_default(self) -> None:
        """Correct the recorded numbers of copies if the cluster's default has changed.

        A blob records only its highest request, and records the default as USUAL.
        """
        default = self._context.layouts.layout.replicas
        if default > self._default:
            await self._requests.adopt_default(self._default)
        elif default < self._default:
            for tag, floor in list(self._floors.items()):
                if floor > default:
                    self._set_floor(tag, USUAL)
                    self._begin(tag, floor)
        self._default = default

    async def _save(self) -> None:
        tags, self._unsaved = self._unsaved, {}
        floors = {FLOORS + tag.encode(): self._floors.get(tag) for tag in tags}
        rows = {**floors, DEFAULT_ROW: self._default}
        writes = [(key, b"%d" % number if number else None) for key, number in rows.items()]
        try:
            if changed := [
                (key, new) for key, new in writes if self._context.index.get(key) != new
            ]:
                await self._context.index.commit(changed)
        except OSError:
            self._unsaved |= tags
            raise


def _parse_settings(data: bytes) -> TagSettings | None:
    """Return a tag's settings, or None if it has none.

    A tag promises only one copy if its uploads are acknowledged after a single copy.
    """
    if RESERVED.encode() not in data:  # most heads need not be decoded
        return None
    head = decode(data, TagHead)
    replicas = replicas_of(head.attributes)
    promised = 1 if durability_of(head.attributes) is Durability.LOCAL else replicas
    return TagSettings(replicas, USUAL if head.deleted else promised) if promised else None
