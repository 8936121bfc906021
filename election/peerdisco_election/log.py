"""`Log`: the entries of one Raft group that have not been compacted into a snapshot.

All entries are kept in memory, and reach the disk a little later. Three indexes track their
progress:

- `submitted`: the last entry that was handed to the driver for writing.
- `stable`: the last entry that is on this node's disk.
- `committed`: the last entry that a majority is known to have. Entries up to it are never replaced.

It always holds that first - 1 <= committed <= last, and that stable <= submitted <= last.
`driver/storage.py` describes the format on disk. This module is pure.
"""

from collections.abc import Sequence

import msgspec

from peerdisco_election.messages import (
    Configuration,
    Entry,
    EntryKind,
    HardState,
    Recovery,
    Snapshot,
)


class Recovered(msgspec.Struct, frozen=True):
    """The state with which a Raft member starts: loaded from disk, or empty for a new member.

    Attributes:
        start: The index and term of the entry just before the first of `entries`.
        entries: The consecutive entries of the log.
        snapshot: The latest snapshot, if any. Its index is not beyond the last entry.
        configuration: The members as of the snapshot, or before entry 1 if there is no snapshot.
        recoveries: How many forced recoveries the group has had.
        floor: The index and term of an entry that was already committed when this node joined.
        recovery: The latest forced recovery that kept this member.
    """

    configuration: Configuration
    hard_state: HardState = msgspec.field(default_factory=HardState)
    start: tuple[int, int] = (0, 0)
    entries: tuple[Entry, ...] = ()
    snapshot: Snapshot | None = None
    recoveries: int = 0
    floor: tuple[int, int] = (0, 0)
    recovery: Recovery | None = None


class Log:
    """The in-memory Raft log of one member, without the entries that were compacted.

    Args:
        start: The index and term of the entry just before the first of `entries`.
        entries: The consecutive entries, all of which are already on disk.
        committed: The index of the last entry that is known to be committed.
        floor: The index and term of an entry that was already committed when this node joined.
    """

    def __init__(
        self,
        start: tuple[int, int],
        entries: Sequence[Entry],
        committed: int,
        floor: tuple[int, int] = (0, 0),
    ) -> None:
        self._start_index, self._start_term = start
        self.floor = floor
        self._entries = list(entries)
        self.committed = committed
        self.stable = self.submitted = self.last
        self._erase: tuple[int, int] | None = None
        self._cut_marker: Entry | None = None

    @property
    def first(self) -> int:
        """The index of the oldest entry in the log, or of the next entry if the log is empty."""
        return self._start_index + 1

    @property
    def last(self) -> int:
        return self._start_index + len(self._entries)

    @property
    def last_term(self) -> int:
        return self._entries[-1].term if self._entries else self._start_term

    def term(self, index: int) -> int | None:
        """Return the term of the entry at `index`, or None if it is compacted or nonexistent."""
        if index == self._start_index:
            return self._start_term
        if self._start_index < index <= self.last:
            return self._entries[index - self.first].term
        return None

    def slice(self, low: int, high: int, bytes_max: int, count_max: int) -> tuple[Entry, ...]:
        """Return the entries from index `low` to `high` inclusive, up to a total size and count.

        The first entry is returned even if it alone exceeds `bytes_max`.
        """
        taken: list[Entry] = []
        size = 0
        end = min(high, low + count_max - 1)
        for entry in self._entries[low - self.first : end - self._start_index]:
            size += len(entry.data)
            if taken and size > bytes_max:
                break
            taken.append(entry)
        return tuple(taken)

    @property
    def reaches_floor(self) -> bool:
        """True if the log contains everything that was committed before this node joined."""
        index, term = self.floor
        return (self.last_term, self.last) >= (term, index)

    def is_up_to_date(self, last_index: int, last_term: int) -> bool:
        """Return True if a candidate's log, which ends at this index and term, is not behind ours.

        The later last term wins, and with equal terms the longer log (Raft paper, section 5.4.1).
        The candidate must also have what was committed when this node joined. This node may be a
        former member that deleted its log, and must not help to undo a commit that relied on it.
        """
        index, term = self.floor
        return (last_term, last_index) >= max((term, index), (self.last_term, self.last))

    def find_conflict(self, entries: Sequence[Entry]) -> Entry | None:
        """Return the first of `entries` that is missing here or has a different term, or None."""
        return next((entry for entry in entries if self.term(entry.index) != entry.term), None)

    def find_possible_match(self, index: int, term: int) -> tuple[int, int]:
        """Find the last entry at which our log could still agree with another member's log.

        The other log's entry at `index` has the term `term`. The result is our last entry up to
        `index` whose term is at most `term`. Returns its index and its term, or 0 as the term if
        the entry was compacted.
        """
        index = min(index, self.last)
        while index > self._start_index and self._entries[index - self.first].term > term:
            index -= 1
        return index, self.term(index) or 0

    def append(self, entries: Sequence[Entry]) -> None:
        """Add consecutive entries, first discarding existing entries at their indexes or later."""
        if not entries:
            return
        first = entries[0].index
        assert self.committed < first <= self.last + 1, "a committed entry would be replaced"
        if first <= self.last:
            self._truncate(first)
        self._entries.extend(entries)

    def compact(self, index: int) -> None:
        """Discard the entries up to and including `index`, remembering only the last one's term."""
        term = self.term(index)
        assert term is not None
        assert index <= self.committed
        if index <= self._start_index:
            return
        assert self._erase is None, "one erasure in one step"
        self._erase = (max(self._start_index, 1), index - 1)
        del self._entries[: index - self._start_index]
        self._start_index = index
        self._start_term = term

    def reset(self, snapshot: Snapshot) -> None:
        """Discard all entries, so that the log continues after the last entry of `snapshot`."""
        self._erase = (max(self._start_index, 1), self.submitted)
        # On disk, the first row records the index and term at which the log was cut.
        self._cut_marker = Entry(snapshot.index, snapshot.term, EntryKind.EMPTY, b"")
        self._entries.clear()
        self._start_index = snapshot.index
        self._start_term = snapshot.term
        self.committed = self.submitted = snapshot.index
        self.stable = 0

    def take_pending_writes(self) -> tuple[tuple[int, int] | None, tuple[Entry, ...]]:
        """Return the log changes since the last call, which must be written to disk.

        The result is a pair: the first and last index of the entries to erase (or None), and the
        entries to write.
        """
        erase = self._erase
        self._erase = None
        unwritten = tuple(self._entries[max(self.submitted - self._start_index, 0) :])
        if self._cut_marker is not None:
            unwritten = (self._cut_marker, *unwritten)
            self._cut_marker = None
        self.submitted = self.last
        return erase, unwritten

    def _truncate(self, first: int) -> None:
        if first <= self.submitted:
            self._erase = (first, self.submitted)
        del self._entries[first - self.first :]
        self.submitted = min(self.submitted, first - 1)
        self.stable = min(self.stable, first - 1)
