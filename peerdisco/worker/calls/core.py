"""The state machine that decides which function calls a task starts, and when.

Pure: it does no I/O and reads no clock.

The driver (`dispatcher.py`) passes in items, the outcomes of calls, the coordinator's grants and
the time. It takes out the calls to begin and the requests to send.

The limits hold for the whole job, so the coordinator divides them among the tasks:

- A *share* is how many calls the task may have in flight: its part of `concurrency`.
- A *permit* allows one call to begin: its part of `rate` and `max_calls`. Permits expire, so a task
  that is cut off from its coordinator stops spending by itself.
- A *claim* says, with `remember`, what to do about an item's key: CALL the function, WAIT because
  another task is calling it, or take the KNOWN result.
- A *slice* is the time in which a map's task begins items. The task then returns its other items to
  the coordinator, so that results appear soon and a lost task costs little.

An exchange for the items a, b and c, with `concurrency=2, rate="10/s", remember="labels"`:

    request 1  waiting=3, keys=[a, b, c]
    grant      share=1, permits=1, claims=[CALL, KNOWN, WAIT], values=[B]
               b is done without a call. The call for a begins. Another task is calling for c.
    request 2  in_flight=1, keys=[c], held=[a]
    grant      share=1, permits=0, claims=[WAIT]
               The call for a returns.
    request 3  keys=[c], held=[a], results=[A]
    grant      claims=[KNOWN], values=[C]
               A is stored, and c is done.
    request 4  is_last

Each request contains the task's whole state, so it may be lost, repeated, or reach a new
coordinator. The states of the task are:

    READING --last item, or end of the slice--> FINISHING --all items are done--> STORING
       |                                            |                              ^   |
       +--------> ABANDONED <------abandon----------+                              |   | last
        abandon       +--------no call is in flight, or the time is up-------------+   v grant
                                                                                     ENDED

An item is in exactly one of these places. `window.py` keeps the items in order.

    unclaimed --CALL--> ready --share and permit--> in flight --value, or final error--> done
        |               ^   |                        |     |                             ^  ^
        |               |   +-its host is paused-+   |     +--> suspect (suspects.py) ---+  |
        |               |                        v   v to be retried (retries.py)           |
        |               +---------------------- pausing                                     |
        +--KNOWN----------------------------------------------------------------------------+
"""

import enum
import math
from collections import deque
from collections.abc import Sequence
from heapq import heapify, heappop, heappush
from itertools import count
from typing import NamedTuple

from peerdisco.spec.calls.call_limits import (
    MESSAGE_BYTES_MAX,
    STORE_S,
    UNSTORED_S_MAX,
    CallGrant,
    CallLimits,
    CallRequest,
    Result,
)
from peerdisco.spec.calls.host_pauses import HostPauses
from peerdisco.worker.calls.bisection import Bisection
from peerdisco.worker.calls.call import BadBatch, Call
from peerdisco.worker.calls.classification import Cause, Diagnosis
from peerdisco.worker.calls.permits import Permits
from peerdisco.worker.calls.retries import RetryPolicy
from peerdisco.worker.calls.suspects import Suspects
from peerdisco.worker.calls.window import Window

DRAIN_S = 0.5
"""A task lets another task use its slot if its last calls take longer than this many seconds."""
SLICE_CALLS = 20
"""The minimum length of a task's time slice, as a multiple of the duration of one call."""
ABANDONED_S_MAX = 30.0
"""How long an abandoned task waits for its calls in flight, and then again to store the results."""
LINGER_S = 1.0
"""How long a batch that is not full waits for another item."""
LONG_PAUSE_S = 10.0
"""The user is warned if a server pauses the whole job for this long."""


class State(enum.Enum):
    """The states of a task that makes calls under call limits.

    The module's docstring describes the transitions.
    """

    READING = "further items may arrive"
    FINISHING = "all items have arrived, and some are not done"
    ABANDONED = "no result is needed any more, but calls in flight are worth remembering"
    STORING = "the last results and counts are being sent"
    ENDED = "nothing is left to do"


class Exchange(NamedTuple):
    """A request to the coordinator, with the items that it lists and the time it was created."""

    request: CallRequest
    items: list[Call]
    asked_at: float


class DispatcherCore:
    """A state machine that schedules the calls of one function in one task, without any I/O.

    Each call handles a batch of items. Without `batch_size`, every batch has one item.
    """

    def __init__(self, limits: CallLimits, policy: RetryPolicy, slice_s: float = 0.0) -> None:
        self.state = State.READING
        self.window = Window()
        self.permits = Permits()
        self._limits = limits
        self._policy = policy
        self._slice_s = slice_s
        self._batch_size = limits.batch_size or 1
        self._in_flight: dict[Call, float] = {}
        """The start time of each running call, keyed by the first item of its batch."""
        self._pausing: list[tuple[float, int, Call]] = []
        """A heap of the paused items, ordered by resume time and then by insertion order."""
        self._bisection = Bisection()
        self._suspects = Suspects()
        self._suspect_batches: dict[Call, tuple[list[Call], int]] = {}
        """The items and size of each failed batch that may be bad records, by its first item."""
        self._unstored: deque[tuple[float, Result]] = deque()
        self._pause_numbers = count()
        self._request_numbers = count(1)
        self._call_s = 0.0
        self._throttled_in_a_row = 0
        self._is_spent = False
        self._server_message = ""
        self._warning = ""
        # Only the task's own pauses are reported: an echo of the job's would prolong them.
        self._own_host_pauses = HostPauses()
        self._host_pauses = HostPauses()
        self._paused_until: float | None = None
        self._first_call_at: float | None = None
        self._linger_until: float | None = None
        self._store_at: float | None = None
        self._drains_at: float | None = None
        self._abandoned_at: float | None = None

    # Events from the task.

    def add(self, call: Call | None, now: float) -> None:
        """Add an input item, or pass None to signal that there are no more items."""
        if self.state is not State.READING:
            return
        if call is None:
            self.state = State.FINISHING
        else:
            self.window.add(call)
            self._linger_until = now + LINGER_S

    def end_slice(self, now: float) -> None:
        """End the task's time slice, and drop the unstarted items at the end of its queue.

        Items that are about to start are kept.
        """
        if self.state not in (State.READING, State.FINISHING):
            return
        permits = self.permits.keep(self._calls_for(len(self.window.ready)), now)
        permitted = permits * self._batch_size if self.permits.are_paced else 0
        dropped = self.window.cut(permitted, reached_limit=self._describe_reached_limit())
        if dropped:
            self._pausing = [entry for entry in self._pausing if entry[2] not in dropped]
            heapify(self._pausing)
        if self.window.is_cut:
            self.state = State.FINISHING

    def _describe_reached_limit(self) -> str:
        """Return the limit that forbids further calls, or "". A grant does not say which it is."""
        if not self._is_spent:
            return ""
        limits = {"max_calls": self._limits.max_calls, "max_failures": self._limits.max_failures}
        named = (f"{name}={limit:,}" for name, limit in limits.items() if limit)
        return " or ".join(named) or "its call limit"

    def abandon(self, now: float) -> None:
        """Stop starting calls, because the task needs no more results."""
        if self.state in (State.READING, State.FINISHING):
            self.state = State.ABANDONED
        self._abandoned_at = now
        self._pausing.clear()
        self._suspects.clear()
        self._suspect_batches.clear()
        self.window.clear()

    def advance(self, now: float) -> None:
        """Resume the items whose pause has ended, and make any state transition that is due."""
        resumed = []
        while self._pausing and self._pausing[0][0] <= now:
            resumed.append(heappop(self._pausing)[2])
        for call in reversed(resumed):  # each goes to the front
            self.window.resume(call)
        has_work = self._in_flight or self.window.waiting or self._pausing or self._suspects
        if self.state is State.FINISHING and not has_work:
            self.state = State.STORING
        if self._abandoned_at is not None:
            deadline = self._abandoned_at + (ABANDONED_S_MAX if self._limits.remember else 0.0)
            if now >= deadline + ABANDONED_S_MAX:
                self.state = State.ENDED
            elif self.state is State.ABANDONED and (now >= deadline or not self._in_flight):
                self.state = State.STORING

    # Calls.

    def begin_call(self, now: float) -> list[Call]:
        """Start a call and return its batch of items, or an empty list if none may start now."""
        self.advance(now)
        if self._next_call_at(now) > now:
            return []
        self.permits.use()
        has_failed = bool(self.window.ready[0].batch_size_max)
        is_alone = has_failed and self._bisection.sends_single_rows
        batch = self.window.begin(1 if is_alone else self._batch_size, now)
        self._in_flight[batch[0]] = now
        self._linger_until = now + LINGER_S
        if self._first_call_at is None:
            self._first_call_at = now
        return batch

    def wake_at(self, now: float) -> float:
        """Return the time at which to retry `begin_call`, or infinity to wait for an event."""
        call_at = self._next_call_at(now)
        return min(call_at, self._pausing[0][0]) if self._pausing else call_at

    def needs_grant(self, now: float) -> bool:
        """Return True if the task has spare capacity, but needs the coordinator's permission."""
        is_served = self.window.ready and self.permits.next_at(now) < math.inf
        return len(self._in_flight) < max(1, self.permits.share) and not is_served

    def _next_call_at(self, now: float) -> float:
        window = self.window
        if len(self._in_flight) >= min(self.permits.share, self._bisection.calls_max):
            return math.inf
        while window.may_begin() and self._wait_for_host(window.ready[0], now):
            window.ready.popleft()
        if not window.may_begin():
            return math.inf
        if self._unstored and now > self._unstored[0][0] + UNSTORED_S_MAX:
            return math.inf
        if 0 < self._limits.max_failures <= window.counts["failed"]:
            return math.inf
        permit_at = self.permits.next_at(now)
        if window.ready[0].tries:
            return permit_at
        if self._suspects.are_too_many:
            return math.inf
        may_grow = self.state is State.READING or window.waiting > len(window.ready)
        if len(window.ready) < self._batch_size and may_grow and self._linger_until is not None:
            return max(permit_at, self._linger_until)
        return permit_at

    def _wait_for_host(self, call: Call, now: float) -> bool:
        """Delay an item if requests to its host are paused, and return True if it was delayed."""
        until = self._host_pauses.end_for(call.hosts, now) if self._host_pauses else now
        if until > now:
            self._pause(call, until)
        return until > now

    def _pause(self, call: Call, until: float) -> None:
        self.window.note_begun(call)
        heappush(self._pausing, (until, next(self._pause_numbers), call))

    def call_returned(self, batch: Sequence[Call], stored: Sequence[bytes], now: float) -> None:
        """Record a successful call. `stored` contains the bytes to memoize for each item."""
        self._suspects.note_success(batch[0], self._end_call(batch, now))
        self._bisection.note_success(len(batch))
        self._throttled_in_a_row = 0
        for call, value in zip(batch, stored, strict=True):
            if value:
                self.window.unconfirmed[call.key] = None
                self.window.finish(call)
                self._unstored.append((now, Result(call.key, value, call.stored_arguments)))
            else:
                self._finish_unremembered(call)

    def call_raised(
        self, batch: Sequence[Call], error: BaseException, diagnosis: Diagnosis, now: float
    ) -> None:
        """Handle a failed call by retrying its items, failing them, or holding them back.

        Items are held back while it is unclear whether they are bad records or the server is down.
        """
        self._end_call(batch, now)
        if diagnosis.cause is Cause.QUOTA and not _named_host(batch[0], diagnosis):
            self._server_message = diagnosis.message
            self._warning = "the quota is used up"
        diagnosis = self._policy.override(error, diagnosis)
        cause = diagnosis.cause
        may_be_outage = cause not in (Cause.REJECTED, Cause.OTHER)
        if may_be_outage and batch[0].tries == 1 and not _likely_host(batch[0], diagnosis):
            self._suspects.note_api_failure()
        if self._batch_size > 1 and cause is Cause.OTHER and self._splits_batch(error, cause):
            self._bisection.note_failure(len(batch))
        is_retried = False
        suspects = []
        for call in batch:
            call.error = error
            if cause is Cause.THROTTLED and not call.refusals:
                self.window.counts["refused"] += 1
            pause_s = self._policy.count_failure(call, error, diagnosis)
            if self._abandoned_at is not None:
                self._finish_unremembered(call)
            elif pause_s is not None:
                is_retried = True
                self._pause(call, now + pause_s)
            elif len(batch) > 1 and self._splits_batch(error, cause):
                self._retry_in_half(call, len(batch), now)
            elif may_be_outage and self._policy.skips_bad_records:
                suspects.append(call)
            else:
                call.is_bad_record = True if cause is Cause.REJECTED else None
                self._finish_unremembered(call)
        if suspects:
            self._suspects.add(suspects[0], _likely_host(suspects[0], diagnosis), cause)
            self._suspect_batches[suspects[0]] = suspects, len(batch)
        if cause is Cause.THROTTLED and is_retried:
            self._slow_down(batch[0], diagnosis, now)

    def _splits_batch(self, error: BaseException, cause: Cause) -> bool:
        """Return True if a failed batch should be bisected to isolate the bad item.

        A rejected request is not billed, so repeating it is free. After any other error, the call
        may have been billed, so it is repeated only if good rows would otherwise be skipped.
        """
        if cause is Cause.OTHER:
            return self._policy.skips_bad_records and not isinstance(error, BadBatch)
        return cause is Cause.REJECTED

    def _retry_in_half(self, call: Call, batch_size: int, now: float) -> None:
        call.batch_size_max = math.ceil(batch_size / 2)
        if call.batch_size_max == 1:  # its earlier failures may have been another item's fault
            call.retries = 0
        self._pause(call, now)

    def _apply_verdict(self, suspect: Call, now: float) -> None:
        """Handle a failed batch once it is known whether an outage or a bad record caused it.

        A batch of several items with a bad record is retried in halves. Otherwise, the items fail.
        """
        items, batch_size = self._suspect_batches.pop(suspect)
        is_bad_record = suspect.is_bad_record
        for call in items:
            if is_bad_record and batch_size > 1:
                call.is_bad_record = None
                self._retry_in_half(call, batch_size, now)
            else:
                call.is_bad_record = is_bad_record
                self._finish_unremembered(call)

    def _slow_down(self, call: Call, diagnosis: Diagnosis, now: float) -> None:
        self._server_message = diagnosis.message
        self._throttled_in_a_row += 1
        asked_s = diagnosis.retry_after_s
        host = _named_host(call, diagnosis)
        if asked_s and host:
            self._own_host_pauses.add([(host, asked_s)], now)
            self._host_pauses.add([(host, asked_s)], now)
        elif asked_s:
            self._paused_until = now + max(asked_s, self._pause_left_s(now))
            if asked_s >= LONG_PAUSE_S:
                self._warning = "the server has paused all calls with Retry-After"
        # Without a rate, the task could make hundreds of calls before the coordinator reacts.
        is_flooding = self._throttled_in_a_row > 1 and not self.permits.are_paced
        if is_flooding or self._pause_left_s(now):
            self.permits.discard_all()

    def _pause_left_s(self, now: float) -> float:
        return 0.0 if self._paused_until is None else max(0.0, self._paused_until - now)

    def _end_call(self, batch: Sequence[Call], now: float) -> float:
        """Update the moving average of call durations, and return this call's start time."""
        began_at = self._in_flight.pop(batch[0])
        weight = 0.1 if self._call_s else 1.0
        self._call_s += weight * (now - began_at - self._call_s)
        return began_at

    def _finish_unremembered(self, call: Call) -> None:
        if not self.window.counts["failed"]:
            self._store_at = None  # the error may end the task, but only after the earlier results
        self.window.finish(call)
        self.window.forget(call.key)

    def _calls_for(self, items: int) -> int:
        return math.ceil(items / self._batch_size)

    # The exchange with the coordinator.

    def next_request(self, now: float) -> Exchange:
        """Build the next request to the coordinator, releasing any quota the task cannot use."""
        window = self.window
        if self._slice_s and (self._is_spent or window.is_cut or self._is_slice_over(now)):
            self.end_slice(now)
        self.advance(now)
        window.hand_over()
        items = window.startable_items()
        if self._suspects.are_too_many:
            items = [call for call in items if call.tries]
        results = self._results_to_store(now)
        is_last = self.state is State.STORING and not self._unstored
        in_flight = 0 if is_last else len(self._in_flight)
        if self.state is not State.READING:
            needed = in_flight + self._calls_for(window.waiting)
            self.permits.share = min(self.permits.share, needed)
        success_at = self._suspects.success_began_at
        # At the limit, a task whose slice has ended fails its ready items, and so can finish. It
        # cannot finish while its items wait for the calls of another task, which is stuck too.
        can_finish = window.is_cut and bool(window.ready)
        request = CallRequest(
            step=self._limits.step,
            number=next(self._request_numbers),
            tally=window.tally,
            in_flight=in_flight,
            share=self.permits.share,
            permits=self.permits.keep(self._calls_for(min(len(window.ready), len(items))), now),
            waiting=len(items),
            call_s=self._call_s,
            pause_s=self._pause_left_s(now),
            keys=tuple(call.key for call in items) if self._limits.remember else (),
            held=() if is_last else tuple(window.held),
            results=results,
            is_draining=not is_last and self._offer_slot(now),
            is_stuck=self._is_spent and bool(window.waiting) and not can_finish,
            is_last=is_last,
            host_pauses=self._own_host_pauses.remaining(now),
            server_message=self._server_message,
            warning=self._warning,
            success_age_s=None if success_at is None else now - success_at,
            working_hosts=self._suspects.working_hosts,
            suspects=self._suspects.report(),
            versions=tuple(window.versions.items()),
        )
        return Exchange(request, items, now)

    def take_results(self, exchange: Exchange, grant: CallGrant, now: float) -> None:
        """Update the task's items from a coordinator response, which may contain memoized results.

        Raises ConnectionError if the coordinator has given up this task attempt.
        """
        request, items, asked_at = exchange
        if request.is_last:
            self.state = State.ENDED
            return
        if grant.is_lost:
            raise ConnectionError(
                "the job's coordinator has abandoned this attempt to run the task"
            )
        self._is_spent = grant.is_spent
        if grant.superseded:
            self.window.supersede(dict(grant.superseded))
        for _ in request.results:
            self.window.forget(self._unstored.popleft()[1].key)
        oldest_at = self._unstored[0][0] if self._unstored else math.inf
        if self._is_store_due(asked_at) and asked_at <= oldest_at:  # the response may be late
            self._store_at = min(now + grant.store_in_s, oldest_at + STORE_S)
        if self._limits.remember:
            for position in grant.repeated:
                items[position].is_repeated = True
            self.window.apply_claims(items, grant, self._limits)
        can_call = items and self.window.ready and not self._is_spent
        is_retrying = self._pausing and not self._suspects.are_too_many
        is_idle = not (self._in_flight or can_call or is_retrying)
        for call in self._suspects.judge(grant, asked_at, is_idle=is_idle):
            self._apply_verdict(call, now)

    def take_permits(self, exchange: Exchange, grant: CallGrant, now: float) -> None:
        """Apply the call permits, concurrency quota and pauses in a coordinator's response."""
        self._host_pauses.add(grant.host_pauses, now)
        self.permits.add(grant, exchange.asked_at, now)
        if self._pause_left_s(now):
            self.permits.discard_all()

    def store_in_s(self, now: float) -> float:
        """Return the number of seconds until unsaved results must be sent to the coordinator.

        Returns infinity if there are no unsaved results.
        """
        if not self._unstored:
            return math.inf
        return 0.0 if self._store_at is None else self._store_at - now

    def _is_store_due(self, now: float) -> bool:
        return self._store_at is None or now >= self._store_at

    def _results_to_store(self, now: float) -> tuple[Result, ...]:
        if self.state is not State.STORING and not self._is_store_due(now):
            return ()
        results = []
        size = 0
        for _, result in self._unstored:
            if size >= MESSAGE_BYTES_MAX:
                break
            results.append(result)
            size += len(result.value) + len(result.arguments)
        return tuple(results)

    def _is_slice_over(self, now: float) -> bool:
        """Return True if the task should stop starting items and return the rest to the job.

        Returned items must wait for the task's last calls, so a slice lasts much longer than a
        call.
        """
        if self._first_call_at is None:
            return False
        longest_s = max(self._call_s, now - next(iter(self._in_flight.values()), now))
        least_s = SLICE_CALLS * longest_s if self._limits.concurrency else 0.0
        # Items that were dropped now would have to wait until the paused host answers.
        is_held_up = self._host_pauses and self._pausing
        return now - self._first_call_at >= max(self._slice_s, least_s) and not is_held_up

    def _offer_slot(self, now: float) -> bool:
        """Return True if the job's next task may already start in this task's slot.

        The slot is offered only when this task has nothing left to do but wait.
        """
        only_waits = self.state is not State.READING and not self.window.waiting
        may_overlap = self._limits.concurrency or self._host_pauses or self._suspects
        if self._drains_at is None and only_waits and may_overlap:
            self._drains_at = now + DRAIN_S if 0 < self._call_s < DRAIN_S else now
        return self._drains_at is not None and now >= self._drains_at


def _likely_host(call: Call, diagnosis: Diagnosis) -> str:
    """Return the host name in a call's arguments that most likely caused the failure, or "".

    If the error contains no URL, the host is a guess.
    """
    return _named_host(call, diagnosis._replace(hosts=diagnosis.hosts or call.hosts))


def _named_host(call: Call, diagnosis: Diagnosis) -> str:
    """Return the failed host if it occurs in the item's arguments, otherwise an empty string."""
    return next((host for host in diagnosis.hosts if host in call.hosts), "")
