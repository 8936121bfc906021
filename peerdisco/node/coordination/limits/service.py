"""The coordinator service that answers tasks' requests for permission to make calls.

It combines a call limiter (`Gate`) for each function with the memoized results of each `remember`
name. The replicated log contains only the statistics for display, and an upper bound on the granted
calls. That bound is committed before the calls are granted, so `max_calls` survives a failover.
"""

import asyncio
import math
from collections.abc import Awaitable, Callable
from contextlib import ExitStack
from typing import NamedTuple

from msgspec.structs import replace

from peerdisco.node.coordination.limits.gate import CONFIRMED_S, Gate
from peerdisco.node.coordination.limits.job_queue import JobQueue
from peerdisco.node.coordination.limits.results import RememberedResults, Unusable
from peerdisco.node.coordination.limits.throttle import HOPELESS_S
from peerdisco.node.coordination.ports import STORAGE_ERRORS, Ports
from peerdisco.node.coordination.scheduling.config import CoordinationConfig
from peerdisco.node.coordination.scheduling.core import CoordinatorCore
from peerdisco.spec.calls.call_limits import (
    SERVER_WARNING,
    STORE_S,
    CallCounts,
    CallGrant,
    CallRequest,
    Claim,
)
from peerdisco.spec.messages.task_messages import ErrorKind, TaskError
from peerdisco.spec.wire_versions import Feature, supports
from peerdisco_common.background import each, set_within
from peerdisco_common.bounded import BoundedDict
from peerdisco_dht import Denied, OverQuota

COUNT_S = 1.0
RESERVE_FRACTION = 0.005
"""The fraction of `max_calls` that is reserved in the log in advance, and lost in a failover."""
LOAD_WAIT_S = 1.0
WARN_AFTER_S = 10.0
OWN_KEYS_MAX = 50_000
"""The number of recent keys tracked to report an item as a duplicate instead of as remembered."""


class Leadership(NamedTuple):
    """The coordinator operations that `CallService` needs in order to enforce call limits.

    `commit` and `confirm` raise an exception if the coordinator has lost its leadership.

    Attributes:
        commit: Waits until all recorded events are committed to the log.
        confirm: Verifies that no newer coordinator existed when it was called.
        wake: Triggers a round of scheduling.
        fail: Ends the job with an error.
    """

    commit: Callable[[], Awaitable[None]]
    confirm: Callable[[], Awaitable[None]]
    wake: Callable[[], None]
    fail: Callable[[TaskError], None]


class CallService:
    """Enforces a job's call limits and memoizes its results, during one coordinator's term."""

    def __init__(
        self, core: CoordinatorCore, ports: Ports, leader: Leadership, *, is_successor: bool
    ) -> None:
        assert core.spec is not None
        self._core = core
        self._ports = ports
        self._leader = leader
        self._clock = asyncio.get_running_loop().time
        self._gates: dict[int, Gate] = {}
        self._results: dict[str, RememberedResults] = {}
        for step, limits in core.spec.calls.items():
            counted = core.draft.calls.get(step, CallCounts(step))
            self._gates[step] = Gate(limits, counted, self._clock(), is_successor=is_successor)
            name = limits.remember
            if name:
                memo_store = ports.memo_store(name, core.spec.owner)
                self._results[name] = RememberedResults(memo_store, limits, self._warn)
        self._committed: dict[int, int] = {}
        """For each function, the number of calls that the committed log counts as spent."""
        self._confirmed_at = -math.inf
        self._stored_at = self._clock()
        self._own_keys: BoundedDict[tuple[int, bytes], None] = BoundedDict(OWN_KEYS_MAX)
        self._warned: dict[str, None] = {}

    async def run(self, job: str, config: CoordinationConfig) -> None:
        """Keep the job's call statistics and memoized results up to date until the job ends.

        This first waits for earlier jobs that memoize results under the same names.
        """
        core = self._core
        assert core.spec is not None
        with ExitStack() as locks:
            # If tasks are running, the job already got its turn before a failover.
            if self._results and not core.draft.attempts:
                queue = JobQueue(job, self._ports, config, self._show_wait)
                overtaken = await queue.wait(core.spec, locks)
                if overtaken:
                    self._warn(
                        f"{SERVER_WARNING}this job and of {overtaken[0]} may be paid twice: both "
                        "have the same remember=, and a job that a task has submitted waits only "
                        "for those with the same parent job"
                    )
            core.reusable.has_turn = True
            self._leader.wake()
            await each([self._count_all, self._refresh_all], lambda loop: loop())

    def _show_wait(self, reason: str) -> None:
        self._core.reusable.queue_reason = reason
        self._leader.wake()

    async def exchange(self, attempt: int, request: CallRequest) -> CallGrant | None:
        """Answer a task's request to make calls. Return None if the task should retry later."""
        began = self._clock()
        gate = self._gates.get(request.step)
        if gate is None:
            return None
        try:
            grant, made_at = await self._respond(gate, attempt, request)
        except (Unusable, *STORAGE_ERRORS) as error:
            self._storage_failed(gate.limits.remember, error)
            return None
        counted = self._core.draft.calls.get(request.step)
        if request.host_pauses and not (counted and counted.has_paused_hosts):
            self._count(gate)  # Record the pause before the scheduler forms more batches.
        if request.warning:
            self._warn(
                f"{SERVER_WARNING}{gate.limits.function}: {request.warning}", request.server_message
            )
        # Record the task's final numbers, so that they are in the log when the job ends.
        if request.is_last:
            self._count(gate)
        if grant is not None and not grant.is_lost:
            self._check_end(gate, attempt, grant)
        return grant and replace(grant, age_s=made_at - began, store_in_s=-made_at % STORE_S)

    async def _respond(
        self, gate: Gate, attempt: int, request: CallRequest
    ) -> tuple[CallGrant | None, float]:
        """Store a task's results, and decide which further calls the task may make.

        Returns that permission (the grant), and the time of the decision.
        """
        superseded: tuple[tuple[bytes, bytes], ...] = ()
        results = self._results.get(gate.limits.remember)
        if results is not None:
            await set_within(results.is_loaded, LOAD_WAIT_S)
            if not results.is_loaded.is_set():
                return None, 0.0
            for result in request.results:
                self._own_keys[request.step, result.key] = None
            if request.results:
                superseded = await results.store(request.results)
                self._stored_at = self._clock()
        # A deposed coordinator must not grant permits, or its calls would add to those of its
        # successor and exceed the limits.
        while (now := self._clock()) >= self._confirmed_at + CONFIRMED_S:
            await self._leader.confirm()
            self._confirmed_at = max(self._confirmed_at, now)
        if attempt not in self._core.draft.attempts or self._core.has_ended:
            return CallGrant(is_lost=True), now
        if gate.is_outdated(attempt, request):
            return None, now
        self._close_ended(gate)
        if results is None:
            grant = gate.grant(attempt, request, request.waiting, now)
            await self._reserve(gate)
            return grant, now
        task = (request.step, attempt)
        is_open = now >= gate.opens_at
        claims, places = results.claim(
            task,
            request,
            may_call=is_open,
            has_new_keys=supports(self._core.draft.wire, Feature.PORTABLE_KEYS),
        )
        grant = gate.grant(attempt, request, claims.count(Claim.CALL), now)
        await self._reserve(gate)
        if request.is_last:
            await results.record_classes()
        repeated = tuple(
            position
            for position, key in enumerate(request.keys)
            if claims[position] == Claim.KNOWN and (request.step, key) in self._own_keys
        )
        grant = replace(grant, repeated=repeated, superseded=superseded)
        return replace(grant, claims=claims, values=await results.values(places)), now

    async def _reserve(self, gate: Gate) -> None:
        """Durably record the granted calls in the job's log, so they count against `max_calls`."""
        step = gate.limits.step
        max_calls = gate.limits.max_calls
        if step not in self._committed or (max_calls and gate.spent > self._committed[step]):
            spent = self._count(
                gate, min(max_calls, gate.spent + int(RESERVE_FRACTION * max_calls))
            )
            await self._leader.commit()
            self._committed[step] = max(spent, self._committed.get(step, 0))

    def _count(self, gate: Gate, spent: int = 0) -> int:
        """Write a function's call statistics to the job's Raft log.

        Returns the number of calls that the log now records as spent from the budget `max_calls`.
        """
        known = self._core.draft.calls.get(gate.limits.step)
        counts = gate.counts(max(spent, known.spent if known else 0), self._clock())
        if counts != known:
            self._core.count_calls(counts, self._ports.wall_time())
            self._leader.wake()
        return counts.spent

    def _close_ended(self, gate: Gate) -> None:
        for attempt in gate.close_ended(self._core.draft.attempts, self._clock()):
            results = self._results.get(gate.limits.remember)
            if results is not None:
                results.release((gate.limits.step, attempt))

    def _check_end(self, gate: Gate, attempt: int, grant: CallGrant) -> None:
        """Fail the job if it has reached a call limit, or if the server keeps refusing all calls.

        At `max_calls` or `max_failures`, the job fails only after its finished results are stored.
        """
        limits = gate.limits
        name = gate.limits.function
        if gate.throttle.is_hopeless:
            self._fail(
                f"the server has refused every call of {name} for {HOPELESS_S / 60:.0f} minutes, "
                "so check whether it is down, or your quota is used up. "
                + gate.health.server_message
            )
        requester = gate.accounts.get(attempt)
        if not (grant.is_spent and requester and requester.request.is_stuck and requester.demand):
            return
        accounts = [pair for other in self._gates.values() for pair in other.accounts.items()]
        stuck = dict.fromkeys(number for number, account in accounts if account.request.is_stuck)
        for number, account in accounts:
            is_busy = account.request.in_flight or account.request.held or account.has_permits
            if is_busy or number not in stuck:
                return
        tally = gate.tally
        if gate.has_failed:
            self._fail(
                f"{name} has reached max_failures={limits.max_failures:,}: {tally.failed:,} failed "
                f"in {tally.made:,} calls. `peerdisco job show` lists the errors; fix their cause "
                "or raise max_failures, and resume the map"
            )
            return
        before = f", and {limits.spent:,} before this job" if limits.spent else ""
        lost = gate.spent - limits.spent - tally.made
        self._fail(
            f"{name} has reached max_calls={limits.max_calls:,}: {tally.made:,} calls made{before}"
            + (f", {lost:,} granted to tasks or coordinators that were lost" if lost > 0 else "")
            + (
                f"; {tally.remembered:,} results remembered, {tally.failed:,} failed. To "
                "continue, resume the job with a higher max_calls"
            )
        )

    def _fail(self, message: str) -> None:
        for gate in self._gates.values():
            self._count(gate)
        self._leader.fail(TaskError(ErrorKind.USER, message))

    def _storage_failed(self, name: str, error: Exception) -> None:
        """Fail the job after a permanent storage error, or warn if a temporary one persists."""
        if isinstance(error, Unusable):
            self._fail(str(error))
        elif isinstance(error, Denied | OverQuota):
            self._fail(f"cannot remember results in {name!r}: {error}")
        elif self._clock() >= self._stored_at + WARN_AFTER_S:
            self._warn(f"no call starts while the results in {name!r} are unavailable", error)

    def _warn(self, text: str, error: Exception | str | None = None) -> None:
        """Record a warning in the job's log, unless this coordinator has already done so."""
        if text not in self._warned:
            self._warned[text] = None
            step = next(iter(self._gates))
            counts = self._core.draft.calls.get(step, CallCounts(step))
            warning = f"{text}: {error}"
            self._core.count_calls(counts, self._ports.wall_time(), warning if error else text)
            self._leader.wake()

    async def _count_all(self) -> None:
        while not self._core.has_ended:
            await asyncio.sleep(COUNT_S)
            for gate in self._gates.values():
                self._close_ended(gate)
                if gate.accounts or gate.limits.step in self._core.draft.calls:
                    self._count(gate)
                gate.sample(self._clock())

    async def _refresh_all(self) -> None:
        while self._results and not self._core.has_ended:
            for name, results in self._results.items():
                try:
                    await results.refresh()
                except (Unusable, *STORAGE_ERRORS) as error:
                    self._storage_failed(name, error)
            await asyncio.sleep(STORE_S)
