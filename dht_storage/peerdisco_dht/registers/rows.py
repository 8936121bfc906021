"""The acceptor rows of one node: read, changed and made durable before a response leaves.

Rows are in the node's `log` store under their partition, and a second row for each name serves
listings. There is no await between reading a row and submitting its successor to the store, so the
order of commits is the order of promises.

A node that was not in the layout when the others forgot registers may have their old values. Its
rows are *outdated*: it serves none of them, and `wipe` makes it a new acceptor.
"""

from __future__ import annotations

import asyncio
import bisect
import logging
import struct
from collections.abc import Callable, Mapping, Sequence
from functools import lru_cache
from zlib import crc32

from peerdisco_common.codec import BadMessage, decode, encode
from peerdisco_dht.keys import partition_of_name
from peerdisco_dht.layout.cache import LayoutCache
from peerdisco_dht.ports import NodeId, Store, Write
from peerdisco_dht.registers import acceptor
from peerdisco_dht.registers.messages import (
    CORRUPT,
    NAME_BYTES_MAX,
    ZERO,
    Accept,
    AcceptorRequest,
    AcceptorResponse,
    AcceptorRow,
    Ballot,
    NameEntry,
    NamesPage,
    NamesRequest,
    PartitionsPage,
    PartitionsRequest,
    Peek,
    Prepare,
)

logger = logging.getLogger(__name__)

ROWS = b"dht/register/"
ROWS_END = b"dht/register0"
NAMES = b"dht/name/"
NAMES_END = b"dht/name0"
EPOCH_ROW = b"dht/rows/epoch"
"""The latest epoch in which this node has written rows."""
PAGE_ROWS = 500
SCAN_ROWS = 50
"""Rows that are read before other tasks get a turn: some of their values are large."""
UNREADABLE = AcceptorResponse(granted=False, accepted=Ballot(0, "?"))
"""The response for a corrupt row, with an unused ballot so that the register does not seem new."""
_HEAD = struct.Struct(">IIH")
ROWS_CACHED_MAX = 4096
"""Maximum number of cached rows, including missing ones; then the cache is cleared."""
CACHED_BYTES_MAX = 4 << 10
"""Rows with longer values are not cached."""
NAMES_PAGE_MAX = 10_000
ENTRIES_CACHED_MAX = 256
"""Listing entries whose encoding is cached: those of all new names are equal."""
KEYS_CACHED_MAX = 4096
"""Cached storage keys of names: each operation needs that of its register several times."""


class AcceptorRows:
    """All registers of which this node is an acceptor.

    Args:
        store: The node's log store.
        layouts: The node's layout, which is committed before anything is promised under it.
        me: The node's id.
    """

    def __init__(self, store: Store, layouts: LayoutCache, me: NodeId = "") -> None:
        self._store = store
        self._layouts = layouts
        self._me = me
        self._rows = _PendingWrites(store)
        self._cached: dict[bytes, AcceptorRow] = {}
        self._listeners: list[Callable[[str], None]] = []
        self._saved_in = self._written_in = int(store.get(EPOCH_ROW) or 0)
        if not layouts.layout.forgetting.epoch and self._stores():
            self._written_in = max(self._written_in, layouts.epoch)  # earlier releases do not say

    @property
    def is_outdated(self) -> bool:
        """Whether the storing nodes have marked their tombstones without this one."""
        layout = self._layouts.layout
        if self._written_in >= layout.forgetting.epoch:
            return False
        if self._me not in layout.forgetting.nodes:
            return True
        # It has taken part, so its disk was set back. The others still count on its rows.
        logger.warning(f"event=registers_set_back to_epoch={self._written_in}")
        self._written_in = layout.forgetting.epoch
        return False

    def _stores(self) -> bool:
        return any(one.id == self._me for one in self._layouts.layout.placement.candidates())

    def check(self) -> None:
        """Raise ConnectionError while the rows must not be served."""
        if self.is_outdated:
            raise ConnectionError("this node is deleting the registers that it had before it left")

    def subscribe(self, listener: Callable[[str], None]) -> None:
        """Call the listener with the name of each register whose value is being changed."""
        self._listeners.append(listener)

    def value(self, name: str) -> bytes:
        """The value that was accepted last; raises BadMessage for a corrupt row."""
        return self._row(row_key(name)).value

    def is_blank(self, name: str) -> bool:
        """Whether this node has never heard of a register; raises BadMessage for a bad name."""
        key = row_key(name)
        try:
            return self._row(key) is acceptor.BLANK
        except BadMessage:
            return False

    async def respond(self, asks: Sequence[AcceptorRequest]) -> tuple[AcceptorResponse, ...]:
        """Handle requests; what the responses promise and contain is durable when this returns.

        A peek returns the committed row, as if it had come before writes that are still being
        synced: these may fail, and a crash would lose what was returned.
        """
        self.check()
        changed: dict[bytes, AcceptorRow] = {}
        writes: list[Write] = []
        held = []
        for ask in asks:
            key = row_key(ask.name)
            try:
                if isinstance(ask, Peek):
                    held.append(acceptor.peek(decode_row(key, self._store.get(key))))
                    continue
                row = changed.get(key) or self._row(key)
            except BadMessage as error:  # the promises of a corrupt row are unknown
                logger.warning(f"event=corrupt_register name={ask.name} {error=}")
                held.append(UNREADABLE)
                continue
            after, response = _apply(row, ask)
            held.append(response)
            if after is not row:
                changed[key] = after
                writes.append((key, encode_row(key, after)))
                if isinstance(ask, Accept):
                    # Ballots of round 0 are listed as ZERO: they differ between proposals, and only
                    # the chosen proposal matters.
                    ballot = ask.ballot if ask.ballot.round else ZERO
                    entry = _encoded(NameEntry(ballot, ask.listed, ask.hidden))
                    writes.append((NAMES + ask.name.encode(), entry))
                    for listener in self._listeners:
                        listener(ask.name)
        for key, row in changed.items():
            self._cache(key, row)
        await (self._commit_with_epoch(writes) if writes else self._commit(writes))
        return tuple(held)

    def row(self, name: str) -> AcceptorRow:
        """A register's newest row; raises BadMessage for a corrupt one."""
        return self._row(row_key(name))

    def scan(self, after: bytes) -> tuple[list[tuple[str, AcceptorRow | None]], bytes]:
        """Some committed rows, None for a corrupt one, and the key to go on after, if any."""
        found = self._store.scan(max(ROWS, after + b"\0"), ROWS_END, limit=SCAN_ROWS)
        rows = [(name, _readable(key, data)) for key, data in found if (name := _name_in(key))]
        return rows, found[-1][0] if len(found) == SCAN_ROWS else b""

    async def rewrite(self, rows: Mapping[str, AcceptorRow]) -> None:
        """Replace rows durably, and remove those that become blank."""
        self.check()
        writes: list[Write] = []
        for name, row in rows.items():
            key = row_key(name)
            self._cached.pop(key, None)
            writes.append((key, None if row is acceptor.BLANK else encode_row(key, row)))
            if row.accepted == ZERO:
                writes.append((NAMES + name.encode(), None))
                for listener in self._listeners:
                    listener(name)
        await self._commit_with_epoch(writes)

    async def wipe(self) -> None:
        """Delete all rows if they are outdated."""
        if not self.is_outdated:
            if self._saved_in < (written_in := self._written_in):
                await self._commit([(EPOCH_ROW, b"%d" % written_in)])
                self._saved_in = max(self._saved_in, written_in)
            return
        epoch = self._layouts.layout.forgetting.epoch
        await self._layouts.save()  # a barrier, as in `partitions`
        for start, end in ((ROWS, ROWS_END), (NAMES, NAMES_END)):
            while found := self._store.scan(start, end, limit=SCAN_ROWS):
                await self._commit([(key, None) for key, _ in found])
                self._cached.clear()
                for key, _ in found if start == ROWS else ():
                    for listener in self._listeners:
                        listener(_name_in(key))
        await self._commit([(EPOCH_ROW, b"%d" % epoch)])
        self._saved_in = self._written_in = epoch
        self._cached.clear()

    async def _commit_with_epoch(self, writes: list[Write]) -> None:
        epoch = self._layouts.epoch
        if epoch > self._saved_in:
            writes.append((EPOCH_ROW, b"%d" % epoch))
        await self._commit(writes)
        self._saved_in = max(self._saved_in, epoch)
        self._written_in = max(self._written_in, epoch)

    async def _commit(self, writes: list[Write]) -> None:
        """Commit rows after the layout under which they were made; a peek needs no commit."""
        epoch = self._layouts.epoch
        batch = [*self._layouts.unsaved(), *writes]
        if batch:
            await self._rows.commit(batch)
            self._layouts.saved(epoch)

    async def partitions(self, request: PartitionsRequest) -> PartitionsPage:
        """Names of registers in partitions, complete as of the current epoch.

        Saving the layout is a barrier: what older epochs accepted was handed to the store before,
        and nothing of an older epoch is accepted after.
        """
        self.check()
        await self._layouts.save()
        names: list[str] = []
        wanted, after = dict.fromkeys(request.partitions), request.after
        while len(names) < PAGE_ROWS:
            start = _next_start(request.partitions, after)
            rows = self._store.scan(start, ROWS_END, limit=SCAN_ROWS) if start else []
            keys = [key for key, _ in rows if _number(key) in wanted]
            names += [name for key in keys if (name := _name_in(key))]
            if len(rows) < SCAN_ROWS:
                return PartitionsPage(tuple(names))
            after = rows[-1][0]
            await asyncio.sleep(0)
        return PartitionsPage(tuple(names), after)

    def names(self, request: NamesRequest) -> NamesPage:
        """List one page of register names from the committed rows."""
        start = NAMES + max(request.prefix, request.after + "\0" if request.after else "").encode()
        end = NAMES + request.prefix.encode() + b"\xff"
        limit = max(1, min(request.limit, NAMES_PAGE_MAX))
        found = self._store.scan(start, end, limit=limit + 1)
        rows = [(_text(key[len(NAMES) :]), data) for key, data in found[:limit]]
        names, entries = tuple(n for n, _ in rows if n), tuple(data for n, data in rows if n)
        return NamesPage(names, entries, more=len(found) > limit)

    def _row(self, key: bytes) -> AcceptorRow:
        known = self._cached.get(key)
        if known is not None:
            return known
        row = decode_row(key, self._rows.get(key))
        self._cache(key, row)
        return row

    def _cache(self, key: bytes, row: AcceptorRow) -> None:
        """Keep the newest row that was handed to the store, unless it is a large one."""
        if len(self._cached) >= ROWS_CACHED_MAX:
            self._cached.clear()
        if len(row.value) <= CACHED_BYTES_MAX:
            self._cached[key] = row
        else:
            self._cached.pop(key, None)


class _PendingWrites:
    """The store as it will be when all submitted batches are durable.

    A row must be read with the changes that are still being synced. A value leaves this buffer when
    its batch is durable, unless a newer one replaced it; that of a cancelled caller stays until
    then, since cancelling does not withdraw a batch.
    """

    def __init__(self, store: Store) -> None:
        self._store = store
        self._ahead: dict[bytes, tuple[int, bytes | None]] = {}
        self._batches = 0

    def get(self, key: bytes) -> bytes | None:
        """The newest value that was submitted, durable or not yet."""
        ahead = self._ahead.get(key)
        return ahead[1] if ahead is not None else self._store.get(key)

    async def commit(self, writes: Sequence[Write]) -> None:
        """Submit a batch to the store; visible here at once, durable when this returns."""
        self._batches = batch = self._batches + 1
        for key, value in writes:
            self._ahead[key] = batch, value
        await self._store.commit(writes)
        for key, _ in writes:
            if self._ahead.get(key, (0,))[0] == batch:
                del self._ahead[key]


@lru_cache(ENTRIES_CACHED_MAX)
def _encoded(entry: NameEntry) -> bytes:
    return encode(entry)


def encode_row(key: bytes, row: AcceptorRow) -> bytes:
    """Encode a row for the store: the CRC-32s of its ballots and value, then ballots and value."""
    ballots = encode((row.promised, row.accepted))
    head = _HEAD.pack(crc32(ballots, crc32(key)), crc32(row.value), len(ballots))
    return b"".join((head, ballots, row.value))


def decode_row(key: bytes, data: bytes | None) -> AcceptorRow:
    """Decode and verify the row that was stored under a key.

    Raises BadMessage when the ballots are corrupt: one wrong bit could break a promise. A corrupt
    value is replaced by one that cannot be decoded, so that the next agreed value replaces it.
    """
    if data is None:
        return acceptor.BLANK
    if len(data) < _HEAD.size:
        raise BadMessage("the row is truncated")
    ballots_check, value_check, size = _HEAD.unpack_from(data)
    ballots, value = data[_HEAD.size : _HEAD.size + size], data[_HEAD.size + size :]
    if crc32(ballots, crc32(key)) != ballots_check:
        raise BadMessage("wrong checksum of the ballots")
    promised, accepted = decode(ballots, tuple[Ballot, Ballot])
    return AcceptorRow(promised, accepted, value if crc32(value) == value_check else CORRUPT)


def _readable(key: bytes, data: bytes) -> AcceptorRow | None:
    try:
        return decode_row(key, data)
    except BadMessage:
        return None


def _apply(row: AcceptorRow, ask: Prepare | Accept) -> tuple[AcceptorRow, AcceptorResponse]:
    if isinstance(ask, Prepare):
        return acceptor.prepare(row, ask)
    return acceptor.accept(row, ask)


def start_of(partition: int) -> bytes:
    """The beginning of the storage keys of a partition."""
    return ROWS + partition.to_bytes(2, "big") + b"/"


def _number(key: bytes) -> int:
    """The partition of a row, by its storage key."""
    return int.from_bytes(key[len(ROWS) : len(ROWS) + 2], "big")


def _name_in(key: bytes) -> str:
    """The register's name in a row's storage key; empty when the key is corrupt."""
    name = _text(key[len(start_of(0)) :])
    return name if partition_of_name(name) == _number(key) else ""


def _text(name: bytes) -> str:
    try:
        return name.decode()
    except UnicodeDecodeError:
        return ""


def _next_start(partitions: Sequence[int], after: bytes) -> bytes:
    """Where the rows of partitions continue after a storage key; empty at the end.

    Other partitions in between are skipped, except for the rest of a page.
    """
    place = bisect.bisect_left(partitions, _number(after))
    return max(start_of(partitions[place]), after + b"\0") if place < len(partitions) else b""


@lru_cache(KEYS_CACHED_MAX)
def row_key(name: str) -> bytes:
    """The storage key of a register; raises BadMessage for an invalid name."""
    encoded = name.encode()
    if not 0 < len(encoded) <= NAME_BYTES_MAX:
        raise BadMessage(f"invalid register name: expected 1 to {NAME_BYTES_MAX} bytes")
    return start_of(partition_of_name(name)) + encoded
