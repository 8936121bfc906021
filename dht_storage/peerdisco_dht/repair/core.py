"""`RepairCore`: one record for each local blob that lacks copies, or that awaits a check.

This module is pure. A record holds the result of the blob's last check, and the next action. The
counts and risks that the node reports, and its queues of checks, are all derived from the records.

Suppose that x belongs on a, b and c, and that c dies. On node a, the record of x changes like this:

    a scan finds x on a and b       2 copies, WAIT       asking b again would reveal nothing
    c returns                       2 copies, CHECK      the record belongs to an older view
    c lacks x, and b must send it   2 copies, TAKE_OVER
    a poll finds x on c             no record

Nothing is saved to disk, because a restarted node simply scans again.
"""

import math
from collections import Counter
from collections.abc import Container, Iterator
from itertools import chain, islice, zip_longest

from msgspec import Struct
from msgspec.structs import replace

from peerdisco_dht.blobs.identity import partition_of_blob
from peerdisco_dht.keys import PARTITIONS
from peerdisco_dht.ports import NodeId
from peerdisco_dht.repair.backlog import RepairProgress
from peerdisco_dht.repair.rules import (
    UNKNOWN,
    Action,
    Check,
    Priority,
    Redundancy,
    Remedy,
    View,
    is_at_risk,
)

RECORDS_MAX = 100_000
"""Maximum number of records of blobs that need repair. A greater risk displaces a lesser one."""
PENDING_MAX = 10_000
"""Maximum number of records of complete blobs, and also of blobs that have not been checked."""
ABSENCE_S = 10.0
"""A node that is down for less than this, as for an upgrade, causes no scan on the other nodes."""
NAMED_MAX = 3


class Start(Struct, frozen=True):
    """The time and the number of the view at which a check began."""

    time: float
    view_number: int


# With gc=False, Python's collector skips these objects. Walking a full table would block the loop.
class Group(Struct, frozen=True, gc=False):
    """The part of a record that many blobs share. The records are indexed by it."""

    redundancy: Redundancy
    action: Action
    view_number: int
    """The view in which `action` was chosen. In any later view, the next action is CHECK."""


class Record(Struct, frozen=True, gc=False):
    """What this node knows about one of its blobs."""

    group: Group
    checked_at: float = -math.inf
    """When the last check began. The result of an earlier check never replaces this record."""
    holders: tuple[NodeId, ...] = ()
    """The other nodes that have a copy."""
    is_announced: bool = False
    """Whether the node that counts the blob has been told since `holders` last changed."""


class RepairCore:
    """Keeps the records of a node's blobs, and the progress of the scan that finds such blobs."""

    def __init__(self, view: View) -> None:
        self.view = view
        self._view_number = 0
        """Increases whenever `view` changes."""
        self._scan_at: dict[NodeId, float | None] = {}
        """For each node that is down or faulty, when that causes a scan, or None once it has."""

        # Only `_put` and `_remove` change the next three fields, so the fields always agree.
        self._records: dict[str, Record] = {}
        self._groups: dict[Group, dict[str, None]] = {}
        """The blobs of each group, least recently updated first. No group is empty."""
        self._sizes: Counter[Priority] = Counter()

        # A blob that finds no room leaves only its redundancy behind. That risk is reported until
        # a later scan has ended, because only a whole scan is sure to have met the blob again.
        self._dropped: dict[Redundancy, None] = {}
        """What was dropped since the latest scan began."""
        self._dropped_earlier: dict[Redundancy, None] = {}
        """What was dropped before the running scan began. This is empty between scans."""

        self._scan: tuple[float, int] | None = None
        """The start time and the placement of the running scan."""
        self._scanned_blobs = 0
        self._scanned_fraction = 0.0
        self._scanned_placement = 0
        """The placement at the start of the latest scan that has ended."""

    def __contains__(self, blob: str) -> bool:
        return blob in self._records

    # Events.

    def observe(self, view: View, now: float) -> bool:
        """Adopt the current view of the cluster. Return True if all blobs must be scanned."""
        needs_scan = view.since != self.view.since
        if view.survives_several and len(view.down) > 1 and view.down != self.view.down:
            needs_scan = True
        if view.me in self.view.faulty and view.me not in view.faulty:
            needs_scan = True  # A node whose fault has ended scans, like one that has restarted.
        if view != self.view:
            self.view = view
            self._view_number += 1
        # A node that stays down may have been the only one to know that a blob lacks copies.
        # The same applies to a faulty node, whose fault has already lasted a while.
        due = dict.fromkeys(view.down, now + ABSENCE_S) | dict.fromkeys(view.faulty, now)
        self._scan_at = {node: self._scan_at.get(node, scan_at) for node, scan_at in due.items()}
        for node, scan_at in self._scan_at.items():
            if scan_at is not None and scan_at <= now:
                self._scan_at[node] = None
                needs_scan = True
        # Dropped blobs are searched for once there is room for them.
        has_room = any(self._count_rivals(each) < PENDING_MAX // 2 for each in self._dropped)
        return needs_scan or (has_room and self._scan is None)

    def schedule(self, blob: str, action: Action) -> None:
        """Make `action` the next action for a blob, unless the pending action overrides it."""
        record = self._records.get(blob)
        if record is None:
            self._put(blob, Record(Group(UNKNOWN, action, self._view_number)))
        elif action < self._derive_action(record.group):
            self._set_action(blob, action)

    def expect_shortage(self, blob: str, copies: int, wanted: int, now: float) -> None:
        """Check a blob that needs more copies than before, and report it as lacking until then."""
        record = self._records.get(blob)
        if copies < wanted and not (record and record.group.redundancy.is_lacking):
            is_risky = is_at_risk(copies, wanted, self.view.tolerated)
            redundancy = Redundancy(copies, is_lacking=True, is_at_risk=is_risky)
            self._put(blob, Record(Group(redundancy, Action.CHECK, self._view_number), now))
        else:
            self.schedule(blob, Action.CHECK)

    def stop_waiting(self, blob: str) -> None:
        """Poll a waiting blob again, because its local copy has changed."""
        record = self._records.get(blob)
        if record and record.group.action is Action.WAIT:
            self.schedule(blob, Action.POLL)

    def begin_check(self, now: float) -> Start:
        """Call this before the replicas are asked, and pass the result to `finish_check`."""
        return Start(now, self._view_number)

    def finish_check(self, check: Check, remedy: Remedy, start: Start) -> list[NodeId]:
        """Record the result of a check. Return the other nodes that must send or count the blob."""
        # A deleted blob lacks nothing, although the other nodes have no copies.
        redundancy = UNKNOWN if remedy is Remedy.APPLY_DELETION else check.assess()
        group = Group(redundancy, check.choose_action(remedy, redundancy), start.view_number)
        known = self._records.get(check.blob)
        self._update(check.blob, Record(group, start.time, check.holders, redundancy.is_lacking))
        is_announced = known and known.is_announced and known.holders == check.holders
        counter = None if is_announced or redundancy is UNKNOWN else check.choose_counter()
        sender = check.choose_sender() if remedy is Remedy.NOTIFY_SENDER else None
        return [node for node in dict.fromkeys((counter, sender)) if node and node != self.view.me]

    def add_holder(self, check: Check, node: NodeId) -> None:
        """Record that this node has sent a copy to `node`. `check` has no responses."""
        record = self._records.get(check.blob)
        if record is None or not record.group.redundancy.is_lacking:
            self.schedule(check.blob, Action.POLL)  # The other copies are unknown.
        elif node not in record.holders:
            holders = (*record.holders, node)
            redundancy = replace(check, holders=holders).assess()
            action = Action.POLL if redundancy.needs_repair else Action.DONE
            group = Group(redundancy, action, record.group.view_number)
            self._update(check.blob, Record(group, record.checked_at, holders))

    def forget(self, blob: str) -> None:
        """Remove a blob's record, because this node no longer has a copy to repair."""
        self._remove(blob)

    def request_recount(self) -> None:
        """Treat the counts as incomplete until a new scan has ended."""
        self._dropped[UNKNOWN] = None

    def begin_scan(self, now: float) -> None:
        self._scan = (now, self.view.since)
        self._scanned_blobs = 0
        self._scanned_fraction = 0.0
        self._dropped_earlier = self._dropped
        self._dropped = {}

    def advance_scan(self, blob: str, count: int) -> None:
        """Record that the scan has checked `count` more blobs, and has reached the ID `blob`."""
        self._scanned_blobs += count
        self._scanned_fraction = (partition_of_blob(blob) + 1) / PARTITIONS

    def end_scan(self) -> None:
        assert self._scan is not None
        _, self._scanned_placement = self._scan
        self._scan = None
        self._dropped_earlier = {}

    # The next actions.

    def has_action(self, action: Action) -> bool:
        return bool(self._select_groups(action))

    def take_due(self, limit: int) -> list[str]:
        """Return blobs that the caller must check now."""
        return self._start(self._list_blobs(limit, Action.CHECK))

    def take_new(self, limit: int) -> list[str]:
        """Return blobs that the caller must confirm now, and remove their records."""
        blobs = self._list_blobs(limit, Action.CONFIRM)
        for blob in blobs:
            self._remove(blob)
        return blobs

    def list_polled(self, limit: int, skip: Container[str] = ()) -> list[str]:
        """Return the blobs for the next poll, least recently checked first."""
        return self._list_blobs(limit, Action.TAKE_OVER, Action.POLL, skip=skip)

    def list_waiting(self, limit: int) -> list[str]:
        """Return the blobs that only dead nodes lack, least recently checked first."""
        return self._list_blobs(limit, Action.WAIT)

    def take_over(self, checked_before: float, limit: int) -> list[str]:
        """Return blobs that other nodes should have sent, and that this node will now send.

        Those nodes send their blobs in order, so this node starts with the last ones.
        """
        chosen: list[str] = []
        for blobs in self._select_groups(Action.TAKE_OVER):
            last = islice(reversed(blobs), limit - len(chosen))
            chosen += [blob for blob in last if self._records[blob].checked_at <= checked_before]
        return self._start(chosen)

    # Counts and risks.

    def report(self, transfers: RepairProgress, now: float) -> RepairProgress:
        """Add the counts, the risks and the state of the scan to the progress of the transfers."""
        dropped = [*self._dropped, *self._dropped_earlier]
        known = [*(group.redundancy for group in self._groups), *dropped]
        return replace(
            transfers,
            walking=self._scan is not None,
            checked=self._scanned_blobs,
            since=self._scanned_placement,
            walk_s=self._estimate_scan_s(now),
            fewest=min((each.copies for each in known if each.is_at_risk), default=0),
            scarce=tuple(islice(self._iterate_at_risk(), NAMED_MAX)),
            needs_zone=any(each.needs_zone for each in known),
            lacking=self.count_lacking(),
            lacking_copies=min((each.copies for each in known if each.is_lacking), default=0),
            is_counting=bool(dropped),
        )

    def count_lacking(self) -> int:
        """Return this node's share of the cluster's number of blobs that lack a copy."""
        groups = self._groups.items()
        return sum(len(blobs) for group, blobs in groups if group.redundancy.is_counted)

    def _iterate_at_risk(self) -> Iterator[str]:
        groups = [group for group in self._groups if group.redundancy.is_at_risk]
        for group in sorted(groups, key=lambda group: group.redundancy.copies):
            yield from self._groups[group]

    def _estimate_scan_s(self, now: float) -> float:
        if self._scan is None:
            return 0.0
        if not self._scanned_fraction:
            return -1.0
        began, _ = self._scan
        return (now - began) * (1 / self._scanned_fraction - 1)

    # The table.

    def _derive_action(self, group: Group) -> Action:
        return group.action if group.view_number == self._view_number else Action.CHECK

    def _select_groups(self, *actions: Action) -> list[dict[str, None]]:
        groups = self._groups.items()
        return [blobs for group, blobs in groups if self._derive_action(group) in actions]

    def _list_blobs(self, limit: int, *actions: Action, skip: Container[str] = ()) -> list[str]:
        # The groups take turns, so that a few endangered blobs never wait behind many others.
        turns = chain.from_iterable(zip_longest(*self._select_groups(*actions)))
        return list(islice((blob for blob in turns if blob and blob not in skip), limit))

    def _start(self, blobs: list[str]) -> list[str]:
        """Mark blobs as polled, so that they are not taken twice, and cannot be overlooked."""
        for blob in blobs:
            self._set_action(blob, Action.POLL)
        return blobs

    def _set_action(self, blob: str, action: Action) -> None:
        record = self._records[blob]
        group = Group(record.group.redundancy, action, self._view_number)
        self._put(blob, replace(record, group=group))

    def _update(self, blob: str, record: Record) -> None:
        known = self._records.get(blob)
        if known and known.checked_at > record.checked_at:
            return
        action = self._derive_action(record.group)
        if known and known.group.action is Action.CHECK:
            action = Action.CHECK  # The responses may be older than the news.
        if action is Action.DONE:
            self._remove(blob)
        else:
            group = Group(record.group.redundancy, action, self._view_number)
            self._put(blob, replace(record, group=group))

    def _put(self, blob: str, record: Record) -> None:
        self._remove(blob)
        redundancy = record.group.redundancy
        limit = RECORDS_MAX if redundancy.needs_repair else PENDING_MAX
        if self._count_rivals(redundancy) >= limit:
            self._dropped[redundancy] = None
            return
        if redundancy.needs_repair and self._count_up_to(Priority.LOW) >= limit:
            self._drop_least_risk()
        blobs = self._groups.setdefault(record.group, {})
        if blobs:  # Sharing one object for the group saves over a third of the memory.
            record = replace(record, group=self._records[next(reversed(blobs))].group)
        self._records[blob] = record
        blobs[blob] = None
        self._sizes[redundancy.priority] += 1

    def _count_rivals(self, redundancy: Redundancy) -> int:
        """Count the records that share a limit with such a blob, and that it cannot displace."""
        if redundancy.needs_repair:
            return self._count_up_to(redundancy.priority)
        return self._sizes[redundancy.priority]

    def _count_up_to(self, lowest: Priority) -> int:
        return sum(size for priority, size in self._sizes.items() if priority <= lowest)

    def _drop_least_risk(self) -> None:
        groups = (group for group in self._groups if group.redundancy.needs_repair)
        least = max(groups, key=lambda group: group.redundancy.priority)
        self._dropped[least.redundancy] = None
        self._remove(next(reversed(self._groups[least])))

    def _remove(self, blob: str) -> None:
        if record := self._records.pop(blob, None):
            blobs = self._groups[record.group]
            del blobs[blob]
            if not blobs:
                del self._groups[record.group]
            self._sizes[record.group.redundancy.priority] -= 1
