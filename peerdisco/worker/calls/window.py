"""`Window`: the items that a task has begun to work on, in their order. Pure.

An item is *unclaimed* until the coordinator has said that nobody has its result or is asking for
it; without `remember` it is *ready* at once. From its first try on it is *paid* for. Of items with
equal keys only the first takes these steps, and the others get its outcome.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Sequence
from itertools import islice

from peerdisco.dataflow.remembered import Pickled
from peerdisco.spec.call_limits import CHANGED_FILES_MAX, CallGrant, Claim, Tally
from peerdisco.worker.calls.call import Call

HELD_BYTES_MAX = 64 << 20
"""With so many bytes of results that the task has not taken, only its first item goes on."""


class Window:
    """The items of one task. Another thread may read the numbers, and take from `done`.

    Attributes:
        done: The items that have their outcome, as all before them have.
        held: The keys that are called for, until their results are stored.
        unconfirmed: The keys whose results are not handed over until they are stored, since a
            task that was cut off may store another result first.
        begun: How many items wait no longer for their first try.
        taken_bytes: The size of the results that the other thread has taken, which counts it.
        versions, changed_files: See `CallRequest`.
        is_cut: Whether the last items were dropped.
    """

    def __init__(self) -> None:
        self._items: deque[Call] = deque()
        self._unclaimed: deque[Call] = deque()
        self._first_of: dict[bytes, Call] = {}
        self._has_result = False
        self.ready: deque[Call] = deque()
        self.done: deque[Call] = deque()
        self.held: dict[bytes, None] = {}
        self.unconfirmed: dict[bytes, None] = {}
        self.counts: Counter[str] = Counter()
        self.begun = self.taken_bytes = self._result_bytes = 0
        self.versions: dict[str, str] = {}
        self.changed_files: dict[str, None] = {}
        self.is_cut = False

    @property
    def tally(self) -> Tally:
        return Tally(**self.counts)

    @property
    def waiting(self) -> int:
        return len(self.ready) + len(self._unclaimed)

    @property
    def is_full(self) -> bool:
        return self._result_bytes - self.taken_bytes >= HELD_BYTES_MAX

    def wanting(self) -> list[Call]:
        """The waiting items that may go on."""
        items = [*self.ready, *self._unclaimed]
        return [one for one in items if self._is_due(one)] if self.is_full else items

    def may_begin(self) -> bool:
        """Whether there is a first ready item that may."""
        if not self.is_full:
            return bool(self.ready)
        if (due := next(filter(self._is_due, self.ready), None)) is not None:
            self.ready.remove(due)
            self.ready.appendleft(due)
        return due is not None

    def _is_due(self, call: Call) -> bool:
        """Whether results that take up the room may be waiting for an item."""
        return bool(call.tries) or (call is self._items[0] and not self.done)

    def add(self, call: Call) -> None:
        self._items.append(call)
        self.versions |= call.versions
        first = self._first_of.setdefault(call.key, call) if call.key else call
        if first is call and not call.is_done:
            (self._unclaimed if call.key else self.ready).append(call)
            return
        self.begun += 1
        if call.is_done:
            self._result_bytes += call.result_bytes
            return
        first.equals.append(call)
        if first.is_done:
            self._share_outcome(first)

    def sort(self, asked: Sequence[Call], grant: CallGrant) -> None:
        """Apply the coordinator's claims; some of the items may have begun since it was asked."""
        claims, values = dict(zip(asked, grant.claims, strict=True)), iter(grant.values)
        known = {call: next(values) for call, claim in claims.items() if claim == Claim.KNOWN}
        waiting, self.ready, self._unclaimed = [*self.ready, *self._unclaimed], deque(), deque()
        for call in waiting:
            if call in known:
                call.error, call.pickled = None, Pickled.decoded(known[call])
                call.counters = call.pickled.counters
                for name, digest in call.pickled.files:
                    is_changed = call.files.get(name, digest) != digest
                    if is_changed and len(self.changed_files) < CHANGED_FILES_MAX:
                        self.changed_files[name] = None
                self.note_begun(call)
                self.finish(call)
                self.forget(call.key)
            elif claims.get(call, Claim.CALL if call.tries else Claim.WAIT) == Claim.CALL:
                self.ready.append(call)
            else:
                self._unclaimed.append(call)

    def begin(self, batch_size: int, now: float) -> list[Call]:
        """Take the first ready items for one call."""
        batch: list[Call] = []
        while self.ready:
            batch_size = min(batch_size, self.ready[0].batch_size_max or batch_size)
            if len(batch) >= batch_size:
                break
            batch.append(self.ready.popleft())
        for call in batch:
            self.note_begun(call)
            if not call.tries:
                call.first_try_at = now
            call.tries += 1
            if call.key:
                self.held[call.key] = None
        self.counts["made"] += 1
        return batch

    def note_begun(self, call: Call) -> None:
        """Make room for the task to read another item."""
        if not call.has_begun:
            call.has_begun = True
            self.begun += 1

    def resume(self, call: Call) -> None:
        """Take an item back after a pause. One that was never tried has lost its claim."""
        if call.tries:
            self.held.pop(call.key, None)
            self.ready.appendleft(call)
        else:
            (self._unclaimed if call.key else self.ready).append(call)

    def finish(self, call: Call) -> None:
        """Note that an item has its outcome."""
        call.is_done = True
        self._result_bytes += call.result_bytes
        if call.tries:
            self.counts["failed" if call.has_failed else "returned"] += 1
        self._share_outcome(call)

    def _share_outcome(self, call: Call) -> None:
        while call.equals:
            equal = call.equals.pop()
            equal.error, equal.pickled, equal.counters = call.error, call.pickled, call.counters
            equal.is_failure = call.is_failure
            equal.is_repeated = call.is_repeated or call.tries > 0
            equal.is_bad_record = call.is_bad_record
            self.finish(equal)

    def supersede(self, stored: dict[bytes, bytes]) -> None:
        """Give the items with these keys the values that another task has stored first."""
        for call in self._items:
            if call.key in stored and call.is_done and not call.has_failed:
                self._result_bytes -= call.result_bytes
                call.pickled = Pickled.decoded(stored[call.key])
                call.counters = call.pickled.counters
                self._result_bytes += call.result_bytes

    def forget(self, key: bytes) -> None:
        """Leave later items with this key to the coordinator."""
        self._first_of.pop(key, None)
        self.held.pop(key, None)
        self.unconfirmed.pop(key, None)

    def hand_over(self) -> None:
        """Move the first items to `done`, as far as they are."""
        while self._items and self._items[0].is_done and self._items[0].key not in self.unconfirmed:
            call, self._has_result = self._items.popleft(), True
            if call.key and not call.tries:  # counted only now, since it might have been dropped
                self.counts["failed" if call.has_failed else "remembered"] += 1
                if call.is_repeated and not call.has_failed:
                    self.counts["equal"] += 1
            self.done.append(call)

    def cut(self, permits: int, *, may_call: bool) -> dict[Call, None]:
        """Drop and return the last items that are not paid for or permitted, but never all."""
        self.hand_over()
        if not (self._has_result or any(one.tries for one in self._items)):
            return {}
        self.is_cut = True
        dropped: dict[Call, None] = {}
        permitted = dict.fromkeys(islice(self.ready, permits))
        while self._items and not (self._items[-1].tries or self._items[-1] in permitted):
            dropped[last := self._items.pop()] = None
            self._result_bytes -= last.result_bytes
        self.ready = deque(one for one in self.ready if one not in dropped)
        self._unclaimed = deque(one for one in self._unclaimed if one not in dropped)
        while self.ready and not may_call:
            call = self.ready.popleft()
            call.error = call.error or RuntimeError("the job has reached max_calls or max_failures")
            self.finish(call)
            self.forget(call.key)
        return dropped

    def clear(self) -> None:
        """Drop all items."""
        for calls in (self._items, self._unclaimed, self.ready):
            calls.clear()
