"""How a Raft group is laid out in the node's key-value store, and how it is loaded after a restart.

All groups share one store. The keys of a group begin with `raft/<quoted name>/`:

    descriptor     the group's name and its first configuration
    hard           the term, the vote and the commit index
    log/<index>    one Entry each, with the index as eight big-endian bytes
    snapshot       the latest Snapshot
    recovery       the latest forced Recovery

Every value begins with a CRC-32 of its key and its content. If there is a snapshot, the first row
of the log only records the index and term at which the log was cut.

The functions here return writes, which `writer.py` commits. Damaged data raises `CorruptLog` and is
never repaired, because a member that forgets entries or votes can break Raft's guarantees.
"""

import urllib.parse
import zlib
from collections.abc import Iterator, Sequence
from typing import Protocol

from peerdisco_common.codec import BadMessage, decode, encode
from peerdisco_election.effects import Persist
from peerdisco_election.errors import CorruptLog
from peerdisco_election.log import Recovered
from peerdisco_election.messages import (
    Configuration,
    Descriptor,
    Entry,
    HardState,
    Recovery,
    Snapshot,
)

type Write = tuple[bytes, bytes | None]

ROOT = b"raft/"
SCAN_ROWS = 1000


class Store(Protocol):
    """The transactional key-value store in which Raft keeps its logs.

    Reads see only committed batches. Once a commit has failed, all later commits raise OSError too.
    """

    def get(self, key: bytes) -> bytes | None:
        """Return the value of `key`, or None if it does not exist."""

    def scan(
        self, start: bytes, end: bytes, *, limit: int = 1000, reverse: bool = False
    ) -> list[tuple[bytes, bytes]]:
        """Return up to `limit` key-value pairs with start <= key < end, sorted by key."""

    async def commit(self, writes: Sequence[Write]) -> None:
        """Apply all writes atomically, and return once they are on disk. None deletes a key."""


def prefix(group: str) -> bytes:
    """Return the prefix that all of a group's keys in the store begin with."""
    return ROOT + urllib.parse.quote(group, safe="").encode() + b"/"


def encode_descriptor(
    group: str, configuration: Configuration, recoveries: int = 0, floor: tuple[int, int] = (0, 0)
) -> list[Write]:
    """Return the key and value that record on disk that a Raft group exists, and its members."""
    key = prefix(group) + b"descriptor"
    return [(key, _encode_row(key, Descriptor(group, configuration, recoveries, floor)))]


def encode_recovery(group: str, recovery: Recovery) -> list[Write]:
    """Return the disk write that records a group's forced recovery.

    A forced recovery continues a group that has lost its majority.
    """
    key = prefix(group) + b"recovery"
    return [(key, _encode_row(key, recovery))]


def encode_persist(group: str, persist: Persist) -> list[Write]:
    """Convert a Raft group's changed term, vote, log and snapshot into key-value writes.

    The writes must be applied in the returned order.
    """
    start = prefix(group)
    writes: list[Write] = []
    if persist.erase is not None:
        first, last = persist.erase
        writes += [(_log_key(start, index), None) for index in range(first, last + 1)]
    for entry in persist.entries:
        key = _log_key(start, entry.index)
        writes.append((key, _encode_row(key, entry)))
    if persist.snapshot is not None:
        key = start + b"snapshot"
        writes.append((key, _encode_row(key, persist.snapshot)))
    key = start + b"hard"
    writes.append((key, _encode_row(key, persist.hard_state)))
    return writes


def list_groups(store: Store) -> list[str]:
    """Return the names of all Raft groups that have data in the store, in key order."""
    names: list[str] = []
    position = ROOT
    while found := store.scan(position, ROOT[:-1] + b"0", limit=1):
        quoted = found[0][0].removeprefix(ROOT).split(b"/", 1)[0]
        names.append(urllib.parse.unquote(quoted.decode()))
        # The byte after "/" skips all other rows of this group.
        position = ROOT + quoted + b"0"
    return names


def list_deletions(store: Store, group: str) -> list[Write]:
    """Return the store writes that delete all of a group's stored keys."""
    return [(key, None) for key, _ in _scan(store, prefix(group))]


def load(store: Store, group: str) -> Recovered | None:
    """Load this node's state of a Raft group from the store, or return None if there is none.

    Raises CorruptLog if the data is damaged or inconsistent.
    """
    start = prefix(group)
    descriptor = _read(store, group, start + b"descriptor", Descriptor)
    if descriptor is None:
        if store.scan(start, _prefix_end(start), limit=1):
            raise CorruptLog(group, "the Raft group's descriptor is missing")
        return None
    hard_state = _read(store, group, start + b"hard", HardState) or HardState()
    snapshot = _read(store, group, start + b"snapshot", Snapshot)
    recovery = _read(store, group, start + b"recovery", Recovery)
    entries = [
        _decode_row(group, key, value, Entry) for key, value in _scan(store, start + b"log/")
    ]
    cut = (0, 0)
    if snapshot is not None:
        if not entries:
            raise CorruptLog(group, "the group's log is missing")
        cut = (entries[0].index, entries[0].term)
        del entries[0]
    _check_consistency(group, hard_state, snapshot, cut, entries)
    return Recovered(
        configuration=snapshot.configuration if snapshot else descriptor.configuration,
        hard_state=hard_state,
        start=cut,
        entries=tuple(entries),
        snapshot=snapshot,
        recoveries=descriptor.recoveries,
        floor=descriptor.floor,
        recovery=recovery,
    )


def is_outdated(store: Store, group: str, recoveries: int) -> bool:
    """Return True if this node's stored copy of a Raft group predates a forced recovery.

    `recoveries` is how often the group has been forced to continue without its majority. The Raft
    log is not read, so this works even if the log is damaged.
    """
    try:
        descriptor = _read(store, group, prefix(group) + b"descriptor", Descriptor)
    except CorruptLog:
        return False
    return descriptor is not None and descriptor.recoveries < recoveries


def is_damaged(store: Store, group: str) -> bool:
    """Return True if the store holds data of this Raft group that is corrupt or inconsistent."""
    try:
        load(store, group)
    except CorruptLog:
        return True
    return False


def _check_consistency(
    group: str,
    hard_state: HardState,
    snapshot: Snapshot | None,
    cut: tuple[int, int],
    entries: list[Entry],
) -> None:
    last, term = cut
    for entry in entries:
        if entry.index != last + 1 or entry.term < term:
            raise CorruptLog(group, f"entry {entry.index} follows entry {last}")
        last = entry.index
        term = entry.term
    if term > hard_state.term:
        raise CorruptLog(
            group, f"log entry {last} has term {term}, newer than any seen by this node"
        )
    snapshot_index = snapshot.index if snapshot else 0
    if not cut[0] <= snapshot_index <= hard_state.commit <= last:
        reason = f"cut {cut[0]}, snapshot {snapshot_index}, commit {hard_state.commit}, last {last}"
        raise CorruptLog(group, f"inconsistent log: {reason}")


def _scan(store: Store, start: bytes) -> Iterator[tuple[bytes, bytes]]:
    position = start
    end = _prefix_end(start)
    while page := store.scan(position, end, limit=SCAN_ROWS):
        yield from page
        position = page[-1][0] + b"\0"


def _prefix_end(start: bytes) -> bytes:
    """Return the smallest key above all keys that begin with `start`, which must end in a slash."""
    return start[:-1] + b"0"


def _log_key(start: bytes, index: int) -> bytes:
    return start + b"log/" + index.to_bytes(8)


def _encode_row(key: bytes, value: object) -> bytes:
    content = encode(value)
    # The checksum covers the key too, so that a valid value under the wrong key is detected.
    return zlib.crc32(content, zlib.crc32(key)).to_bytes(4) + content


def _read[T](store: Store, group: str, key: bytes, kind: type[T]) -> T | None:
    value = store.get(key)
    return None if value is None else _decode_row(group, key, value, kind)


def _decode_row[T](group: str, key: bytes, value: bytes, kind: type[T]) -> T:
    content = value[4:]
    if zlib.crc32(content, zlib.crc32(key)).to_bytes(4) != value[:4]:
        raise CorruptLog(group, f"wrong checksum of {key!r}")
    try:
        return decode(content, kind)
    except BadMessage as error:
        raise CorruptLog(group, f"{key!r}: {error}") from None
