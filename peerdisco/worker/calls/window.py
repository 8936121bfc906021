"""The sliding window of items that a task is working on, kept in input order.

With `remember`, an item is *unclaimed* until the coordinator confirms that no result exists and
that no other task is computing one. It is then *ready*. Without `remember`, it is ready at once. If
several items have the same key, only the first is processed, and the others share its outcome.
"""

from collections import Counter, deque
from collections.abc import Sequence
from itertools import islice

from peerdisco.dataflow.remembered import Pickled
from peerdisco.spec.calls.call_limits import CallGrant, CallLimits, Claim, Tally
from peerdisco.spec.calls.remembered import describe_entry
from peerdisco.worker.calls.call import Call
from peerdisco.worker.failure import add_note
from peerdisco.worker.loading import BadFunctions

HELD_BYTES_MAX = 64 << 20
"""The size of unconsumed results at which a task stops starting items, except for the oldest."""


class Window:
    """Tracks the unfinished items of one task, and releases their results in input order.

    The task's thread may read the counters and pop from `done`. Everything else belongs to the
    event loop.

    Attributes:
        done: Finished items whose predecessors have all finished too.
        held: The keys that this task is computing, until their results are stored.
        unconfirmed: The keys whose results are withheld until they are stored, because a
            disconnected task might store a different result first.
        begun: The number of items that no longer wait for their first attempt.
        taken_bytes: The size of the results consumed so far. The task's thread updates it.
        versions: See `CallRequest`.
        is_cut: Whether trailing items were dropped at the end of a time slice.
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

    def startable_items(self) -> list[Call]:
        """Return the waiting items that are allowed to start.

        If the result buffer is full, only items that may be blocking the buffered results can
        start.
        """
        items = [*self.ready, *self._unclaimed]
        return [item for item in items if self._is_due(item)] if self.is_full else items

    def may_begin(self) -> bool:
        """Return True if a ready item may start, and move that item to the front of the queue."""
        if not self.is_full:
            return bool(self.ready)
        due = next(filter(self._is_due, self.ready), None)
        if due is not None:
            self.ready.remove(due)
            self.ready.appendleft(due)
        return due is not None

    def _is_due(self, call: Call) -> bool:
        """Return True if an unfinished item may be blocking the delivery of later results."""
        return bool(call.tries) or (call is self._items[0] and not self.done)

    def add(self, call: Call) -> None:
        self._items.append(call)
        for name, version in call.versions.items():
            if self.versions.setdefault(name, version) != version:
                call.key, call.is_done = b"", True
                call.error = BadFunctions(
                    f"the arguments use two classes that are both the {describe_entry(name)} and "
                    "differ only in their code, so `remember` cannot tell them apart. Rename one"
                )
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

    def apply_claims(self, asked: Sequence[Call], grant: CallGrant, limits: CallLimits) -> None:
        """Apply the coordinator's decision for each item: call, wait, or use a stored result.

        Some of the items may have started since the request was sent.
        """
        claims = dict(zip(asked, grant.claims, strict=True))
        values = iter(grant.values)
        known = {call: next(values) for call, claim in claims.items() if claim == Claim.KNOWN}
        waiting = [*self.ready, *self._unclaimed]
        self.ready = deque()
        self._unclaimed = deque()
        for call in waiting:
            if call in known:
                _use_stored_result(call, Pickled.decoded(known[call]), limits)
                self.note_begun(call)
                self.finish(call)
                self.forget(call.key)
            elif claims.get(call, Claim.CALL if call.tries else Claim.WAIT) == Claim.CALL:
                self.ready.append(call)
            else:
                self._unclaimed.append(call)

    def begin(self, batch_size: int, now: float) -> list[Call]:
        """Remove up to `batch_size` items from the ready queue, and mark them as started."""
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
        """Count an item as started, which lets the task read one more item ahead."""
        if not call.has_begun:
            call.has_begun = True
            self.begun += 1

    def resume(self, call: Call) -> None:
        """Put a paused item back in the queue.

        If the item was never tried, the task must ask the coordinator again whether it may compute
        the item's memoization key.
        """
        if call.tries:
            self.held.pop(call.key, None)
            self.ready.appendleft(call)
        else:
            (self._unclaimed if call.key else self.ready).append(call)

    def finish(self, call: Call) -> None:
        """Mark an item as finished, and copy its outcome to any duplicates of the item."""
        call.is_done = True
        self._result_bytes += call.result_bytes
        if call.tries:
            self.counts["failed" if call.has_failed else "returned"] += 1
        self._share_outcome(call)

    def _share_outcome(self, call: Call) -> None:
        while call.equals:
            equal = call.equals.pop()
            equal.error = call.error
            equal.pickled = call.pickled
            equal.counters = call.counters
            equal.is_failure = call.is_failure
            equal.is_repeated = call.is_repeated or call.tries > 0
            equal.is_bad_record = call.is_bad_record
            self.finish(equal)

    def supersede(self, stored: dict[bytes, bytes]) -> None:
        """Replace this task's results with the results that other tasks memoized first.

        `stored` maps memoization keys to the stored results.
        """
        for call in self._items:
            if call.key in stored and call.is_done and not call.has_failed:
                self._result_bytes -= call.result_bytes
                call.pickled = Pickled.decoded(stored[call.key])
                call.counters = call.pickled.counters
                self._result_bytes += call.result_bytes

    def forget(self, key: bytes) -> None:
        """Stop tracking a key, so that later items with that key are looked up in the store."""
        self._first_of.pop(key, None)
        self.held.pop(key, None)
        self.unconfirmed.pop(key, None)

    def hand_over(self) -> None:
        """Move the finished items at the front of the window to `done`, preserving their order."""
        while self._items and self._items[0].is_done and self._items[0].key not in self.unconfirmed:
            call = self._items.popleft()
            self._has_result = True
            if call.key and not call.tries:  # counted only now, since it might have been dropped
                self.counts["failed" if call.has_failed else "remembered"] += 1
                if call.is_repeated and not call.has_failed:
                    self.counts["equal"] += 1
            self.done.append(call)

    def cut(self, permits: int, *, reached_limit: str) -> dict[Call, None]:
        """Remove and return the unstarted items at the end of the queue.

        Items that are about to start are kept. If `reached_limit` names a limit that forbids any
        further calls, these items and those that await a retry fail instead.

        Nothing is removed until the task has made some progress.
        """
        self.hand_over()
        if not (self._has_result or any(item.tries for item in self._items)):
            return {}
        self.is_cut = True
        dropped: dict[Call, None] = {}
        permitted = dict.fromkeys(islice(self.ready, permits))
        while self._items and not (self._items[-1].tries or self._items[-1] in permitted):
            last = self._items.pop()
            dropped[last] = None
            self._result_bytes -= last.result_bytes
        self.ready = deque(item for item in self.ready if item not in dropped)
        self._unclaimed = deque(item for item in self._unclaimed if item not in dropped)
        while self.ready and reached_limit:
            call = self.ready.popleft()
            reason = f"the job has reached {reached_limit}"
            if call.error is None:
                call.error = RuntimeError(reason)
            else:  # The error keeps its type, which the program may catch.
                add_note(
                    call.error,
                    f"The call was not retried, because {reason}. To continue, resume the map "
                    "with a higher limit.",
                )
            self.finish(call)
            self.forget(call.key)
        return dropped

    def clear(self) -> None:
        """Drop all items."""
        for calls in (self._items, self._unclaimed, self.ready):
            calls.clear()


def _use_stored_result(call: Call, stored: Pickled, limits: CallLimits) -> None:
    """Give a call its memoized result, or an error if a file that it names has changed since."""
    changed = [name for name, digest in stored.files if call.files.get(name, digest) != digest]
    if changed and not limits.accepts_old:
        call.error = BadFunctions(
            f"the file {changed[0]} has changed since its result was stored in "
            f"{limits.remember!r}. To call the function again, delete that result with "
            f"peerdisco.Remembered({limits.remember!r}).forget(lambda argument, result: ...). To "
            "keep the old result, pass accept_remembered=True"
        )
    else:
        call.pickled, call.error, call.counters = stored, None, stored.counters
