"""`AcceptorRows`: the durable state of this node's Paxos acceptors.

Each register has a row in the node's `log` store, under its partition. A second row, under its
name, serves listings. The code never awaits between reading a row and submitting the updated row to
the store, so rows are committed in the order in which the promises were made.

A node that was outside the layout while the others removed tombstones may still have old values of
the deleted registers, and would bring them back. Its rows are *outdated*. It serves none of them
until `wipe_if_outdated` has deleted them all.
"""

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
"""How many rows are read before yielding to the event loop. Some rows have large values."""
UNREADABLE = AcceptorResponse(granted=False, accepted=Ballot(0, "?"))
"""The response for a corrupt row. Its ballot is not ZERO, so the register does not appear new."""
_HEADER = struct.Struct(">IIH")
ROWS_CACHED_MAX = 4096
"""The cache is cleared when it holds this many rows, including blank ones."""
CACHED_BYTES_MAX = 4 << 10
"""Rows with longer values are not cached."""
NAMES_PAGE_MAX = 10_000
ENTRIES_CACHED_MAX = 256
"""How many encoded listing entries are cached. All new registers have the same entry."""
KEYS_CACHED_MAX = 4096
"""How many storage keys are cached. Each operation needs its register's key several times."""
COMMITS, COMMIT_S_MAX, DECAY = 3, 1.5, 0.9
"""An operation may wait for this many commits. A slow commit is forgotten a little at each next."""


class AcceptorRows:
    """Stores the Paxos promises and values of all keys that this node replicates.

    Args:
        store: The node's database, which syncs every commit.
        layouts: The node's view of the storage nodes, which is saved along with the promises.
        me: The node's ID.

    Attributes:
        disk_allowance_s: The time to add to the timeout of a write, because this node's disk has
            been slow. If all disks are slow, a sender that gave up early would only start a second
            proposer, and the two would outbid each other.
    """

    def __init__(self, store: Store, layouts: LayoutCache, me: NodeId = "") -> None:
        self._store = store
        self._layouts = layouts
        self._me = me
        self.disk_allowance_s = 0.0
        self._writes = _PendingWrites(store)
        self._cached: dict[bytes, AcceptorRow] = {}
        self._listeners: list[Callable[[str], None]] = []
        self._saved_epoch = int(store.get(EPOCH_ROW) or 0)
        """The value of EPOCH_ROW on disk."""
        self._written_epoch = self._saved_epoch
        """The latest epoch in which the rows are known to have been current."""
        # Older releases do not write EPOCH_ROW. If no tombstone was ever removed, nothing is stale.
        if not layouts.layout.forgetting.epoch and layouts.layout.is_storage_node(me):
            self._written_epoch = max(self._written_epoch, layouts.epoch)

    @property
    def is_outdated(self) -> bool:
        """True if this node may still store values that the rest of the cluster has erased.

        This happens if the node was away when tombstones (records of deletions) were removed.
        """
        layout = self._layouts.layout
        if self._written_epoch >= layout.forgetting.epoch:
            return False
        if self._me not in layout.forgetting.nodes:
            return True
        # This node took part in the removal, so its disk must have been restored from a snapshot.
        # The other replicas still count on its rows, so deleting them would lose data.
        logger.warning(f"event=registers_set_back to_epoch={self._written_epoch}")
        self._written_epoch = layout.forgetting.epoch
        return False

    def check_current(self) -> None:
        """Raise ConnectionError if this node may still store keys that the cluster has erased."""
        if self.is_outdated:
            raise ConnectionError(
                "this node is still deleting outdated metadata from before it left the cluster"
            )

    def subscribe(self, listener: Callable[[str], None]) -> None:
        """Call the listener with the name of each key whose value is being changed."""
        self._listeners.append(listener)

    def is_blank(self, name: str) -> bool:
        """Return True if this node has neither a Paxos promise nor a value for the key `name`."""
        key = row_key(name)
        try:
            return self._get_row(key) is acceptor.BLANK
        except BadMessage:
            return False

    async def respond(self, requests: Sequence[AcceptorRequest]) -> tuple[AcceptorResponse, ...]:
        """Handle a batch of Paxos requests, and return the responses in the same order.

        Every promise and value in the responses is on disk when this returns.
        """
        self.check_current()
        changed: dict[bytes, AcceptorRow] = {}
        writes: list[Write] = []
        responses = []
        for request in requests:
            key = row_key(request.name)
            try:
                if isinstance(request, Peek):
                    # Read the committed row. A write that is still being synced could be lost in a
                    # crash, after the reader had counted it towards a quorum.
                    responses.append(acceptor.peek(decode_row(key, self._store.get(key))))
                    continue
                row = changed.get(key) or self._get_row(key)
            except BadMessage as error:
                # The row's promise is unknown, so granting any request might break it.
                logger.warning(f"event=corrupt_register name={request.name} {error=}")
                responses.append(UNREADABLE)
                continue
            updated, response = _apply(row, request)
            responses.append(response)
            if updated is row:
                continue
            changed[key] = updated
            writes.append((key, encode_row(key, updated)))
            if isinstance(request, Accept):
                # Ballots of round 0 are listed as ZERO: they differ between proposals, and only the
                # chosen proposal matters.
                ballot = request.ballot if request.ballot.round else ZERO
                entry = _encode_entry(NameEntry(ballot, request.listed, request.hidden))
                writes.append((NAMES + request.name.encode(), entry))
                self._notify(request.name)
        for key, row in changed.items():
            self._cache(key, row)
        if writes:
            began = asyncio.get_running_loop().time()
            await self._commit_with_epoch(writes)
            took_s = min(asyncio.get_running_loop().time() - began, COMMIT_S_MAX)
            self.disk_allowance_s = max(COMMITS * took_s, DECAY * self.disk_allowance_s)
        else:
            await self._commit(writes)
        return tuple(responses)

    def _notify(self, name: str) -> None:
        for listener in self._listeners:
            listener(name)

    def get(self, name: str) -> AcceptorRow:
        """Return the Paxos state of a key, including changes that are not yet on disk.

        Raises BadMessage if the stored state is corrupt.
        """
        return self._get_row(row_key(name))

    def scan(self, after: bytes) -> tuple[list[tuple[str, AcceptorRow | None]], bytes]:
        """Read one page of this node's Paxos states, starting after the database key `after`.

        Returns a list of (name, state) pairs, and the database key at which to continue. That key
        is empty after the last page. A corrupt state is returned as None.
        """
        found = self._store.scan(max(ROWS, after + b"\0"), ROWS_END, limit=SCAN_ROWS)
        rows = []
        for key, data in found:
            if name := _parse_name(key):
                rows.append((name, _decode_or_none(key, data)))
        return rows, found[-1][0] if len(found) == SCAN_ROWS else b""

    async def rewrite(self, rows: Mapping[str, AcceptorRow]) -> None:
        """Durably replace the Paxos state of the named keys. A state given as BLANK is deleted."""
        self.check_current()
        writes: list[Write] = []
        for name, row in rows.items():
            key = row_key(name)
            self._cached.pop(key, None)
            writes.append((key, None if row is acceptor.BLANK else encode_row(key, row)))
            if row.accepted == ZERO:
                writes.append((NAMES + name.encode(), None))
                self._notify(name)
        await self._commit_with_epoch(writes)

    async def wipe_if_outdated(self) -> None:
        """Delete all of this node's Paxos state if the node has missed a cleanup of deleted keys.

        Its old values could otherwise bring those keys back. If the node has missed no erasure,
        that fact is saved on disk instead.
        """
        if not self.is_outdated:
            written_epoch = self._written_epoch
            if self._saved_epoch < written_epoch:
                await self._commit([(EPOCH_ROW, b"%d" % written_epoch)])
                self._saved_epoch = max(self._saved_epoch, written_epoch)
            return
        epoch = self._layouts.layout.forgetting.epoch
        await self._layouts.save()  # Wait for pending writes, which the scans below would miss.
        for start, end in ((ROWS, ROWS_END), (NAMES, NAMES_END)):
            while found := self._store.scan(start, end, limit=SCAN_ROWS):
                await self._commit([(key, None) for key, _ in found])
                self._cached.clear()
                if start == ROWS:
                    for key, _ in found:
                        self._notify(_parse_name(key))
        # The epoch is written last, so that a wipe that is interrupted by a crash starts again.
        await self._commit([(EPOCH_ROW, b"%d" % epoch)])
        self._saved_epoch = epoch
        self._written_epoch = epoch
        self._cached.clear()

    async def _commit_with_epoch(self, writes: list[Write]) -> None:
        epoch = self._layouts.epoch
        if epoch > self._saved_epoch:
            writes.append((EPOCH_ROW, b"%d" % epoch))
        await self._commit(writes)
        self._saved_epoch = max(self._saved_epoch, epoch)
        self._written_epoch = max(self._written_epoch, epoch)

    async def _commit(self, writes: list[Write]) -> None:
        """Commit `writes` to disk, together with the storage layout if that is not saved yet.

        A restarted node could otherwise fall back to an older layout, and accept outdated requests.
        """
        epoch = self._layouts.epoch
        batch = [*self._layouts.list_unsaved_writes(), *writes]
        if batch:
            await self._writes.commit(batch)
            self._layouts.note_saved(epoch)

    async def list_partitions(self, request: PartitionsRequest) -> PartitionsPage:
        """Return one page of the names of this node's keys in the requested partitions.

        The listing includes every key that was written before the storage nodes last changed.
        """
        self.check_current()
        # Saving the layout is a barrier. Writes of older epochs were submitted to the store before
        # it, and no request of an older epoch is accepted after it.
        await self._layouts.save()
        names: list[str] = []
        wanted = dict.fromkeys(request.partitions)
        after = request.after
        while len(names) < PAGE_ROWS:
            start = _find_next_start(request.partitions, after)
            rows = self._store.scan(start, ROWS_END, limit=SCAN_ROWS) if start else []
            keys = [key for key, _ in rows if _parse_partition(key) in wanted]
            names += [name for key in keys if (name := _parse_name(key))]
            if len(rows) < SCAN_ROWS:
                return PartitionsPage(tuple(names))
            after = rows[-1][0]
            await asyncio.sleep(0)
        return PartitionsPage(tuple(names), after)

    def list_names(self, request: NamesRequest) -> NamesPage:
        """List one page of the names of the keys that this node has stored durably."""
        start = NAMES + max(request.prefix, request.after + "\0" if request.after else "").encode()
        end = NAMES + request.prefix.encode() + b"\xff"
        limit = max(1, min(request.limit, NAMES_PAGE_MAX))
        found = self._store.scan(start, end, limit=limit + 1)
        rows = [(_decode_name(key[len(NAMES) :]), data) for key, data in found[:limit]]
        return NamesPage(
            names=tuple(name for name, _ in rows if name),
            entries=tuple(entry for name, entry in rows if name),
            more=len(found) > limit,
        )

    def _get_row(self, key: bytes) -> AcceptorRow:
        known = self._cached.get(key)
        if known is not None:
            return known
        row = decode_row(key, self._writes.get(key))
        self._cache(key, row)
        return row

    def _cache(self, key: bytes, row: AcceptorRow) -> None:
        """Cache the newest version of a row, unless its value is large."""
        if len(self._cached) >= ROWS_CACHED_MAX:
            self._cached.clear()
        if len(row.value) <= CACHED_BYTES_MAX:
            self._cached[key] = row
        else:
            self._cached.pop(key, None)


class _PendingWrites:
    """A view of a store that also shows the writes that are still being synced to disk.

    An acceptor must see its own latest promise, even before that promise is durable. A write stays
    buffered if its caller is cancelled, because cancelling does not withdraw it from the store.
    """

    def __init__(self, store: Store) -> None:
        self._store = store
        self._pending: dict[bytes, tuple[int, bytes | None]] = {}
        self._batch_count = 0

    def get(self, key: bytes) -> bytes | None:
        """Return the value that was last written for `key`, even if it is not yet on disk."""
        pending = self._pending.get(key)
        return pending[1] if pending is not None else self._store.get(key)

    async def commit(self, writes: Sequence[Write]) -> None:
        """Write a batch to the store, and wait until it is durable. `get` sees it immediately."""
        self._batch_count += 1
        batch = self._batch_count
        for key, value in writes:
            self._pending[key] = batch, value
        await self._store.commit(writes)
        for key, _ in writes:
            # A later batch may have overwritten the key, and is not durable yet.
            if self._pending.get(key, (0,))[0] == batch:
                del self._pending[key]


@lru_cache(ENTRIES_CACHED_MAX)
def _encode_entry(entry: NameEntry) -> bytes:
    return encode(entry)


def encode_row(key: bytes, row: AcceptorRow) -> bytes:
    """Serialize an acceptor's state, with separate CRC-32 checksums for its ballots and value.

    The first checksum also covers `key`, so that the state is never mistaken for another key's.
    """
    ballots = encode((row.promised, row.accepted))
    header = _HEADER.pack(crc32(ballots, crc32(key)), crc32(row.value), len(ballots))
    return b"".join((header, ballots, row.value))


def decode_row(key: bytes, data: bytes | None) -> AcceptorRow:
    """Deserialize a Paxos acceptor's state for one key, and verify its checksums.

    Missing data yields a blank state. Raises BadMessage if the ballots are corrupt, because one
    wrong bit could break a promise. If only the value is corrupt, it is returned as CORRUPT, and
    the next write replaces it.
    """
    if data is None:
        return acceptor.BLANK
    if len(data) < _HEADER.size:
        raise BadMessage("the stored register record is truncated")
    ballots_check, value_check, size = _HEADER.unpack_from(data)
    ballots = data[_HEADER.size : _HEADER.size + size]
    value = data[_HEADER.size + size :]
    if crc32(ballots, crc32(key)) != ballots_check:
        raise BadMessage("the stored ballot numbers have a wrong checksum")
    promised, accepted = decode(ballots, tuple[Ballot, Ballot])
    return AcceptorRow(promised, accepted, value if crc32(value) == value_check else CORRUPT)


def _decode_or_none(key: bytes, data: bytes) -> AcceptorRow | None:
    try:
        return decode_row(key, data)
    except BadMessage:
        return None


def _apply(row: AcceptorRow, request: Prepare | Accept) -> tuple[AcceptorRow, AcceptorResponse]:
    if isinstance(request, Prepare):
        return acceptor.prepare(row, request)
    return acceptor.accept(row, request)


def _partition_prefix(partition: int) -> bytes:
    return ROWS + partition.to_bytes(2, "big") + b"/"


def _parse_partition(key: bytes) -> int:
    """Return the partition number in a row's storage key."""
    return int.from_bytes(key[len(ROWS) : len(ROWS) + 2], "big")


def _parse_name(key: bytes) -> str:
    """Return the name that is part of a storage key, or an empty string if the key is corrupt."""
    name = _decode_name(key[len(_partition_prefix(0)) :])
    return name if partition_of_name(name) == _parse_partition(key) else ""


def _decode_name(name: bytes) -> str:
    try:
        return name.decode()
    except UnicodeDecodeError:
        return ""


def _find_next_start(partitions: Sequence[int], after: bytes) -> bytes:
    """Return the database key at which a scan of `partitions` continues after the key `after`.

    The result is empty if `after` is beyond the last of these partitions.
    """
    index = bisect.bisect_left(partitions, _parse_partition(after))
    return (
        max(_partition_prefix(partitions[index]), after + b"\0") if index < len(partitions) else b""
    )


@lru_cache(KEYS_CACHED_MAX)
def row_key(name: str) -> bytes:
    """Return the database key for the Paxos state of `name`. Raises BadMessage if it is invalid."""
    encoded = name.encode()
    if not 0 < len(encoded) <= NAME_BYTES_MAX:
        raise BadMessage(f"invalid register name: expected 1 to {NAME_BYTES_MAX} bytes")
    return _partition_prefix(partition_of_name(name)) + encoded
