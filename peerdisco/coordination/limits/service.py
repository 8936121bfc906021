"""`CallService`: responds to the tasks of one job that make calls with limits.

It joins a `Gate` for each function with the `RememberedResults` of each name. Of all this the log
has only the numbers to show, and a bound on the calls granted, which is committed ahead of them.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable
from contextlib import ExitStack
from typing import NamedTuple

from msgspec.structs import replace

from peerdisco.coordination.limits.gate import CONFIRMED_S, Gate
from peerdisco.coordination.limits.job_queue import JobQueue
from peerdisco.coordination.limits.results import RememberedResults, Unusable
from peerdisco.coordination.limits.throttle import HOPELESS_S
from peerdisco.coordination.ports import STORAGE_ERRORS, Ports
from peerdisco.coordination.scheduling.config import CoordinationConfig
from peerdisco.coordination.scheduling.core import CoordinatorCore
from peerdisco.messages import ErrorKind, TaskError
from peerdisco.spec.call_limits import (
    SERVER_WARNING,
    STORE_S,
    CallCounts,
    CallGrant,
    CallRequest,
    Claim,
)
from peerdisco_common.background import each, set_within
from peerdisco_common.bounded import BoundedDict
from peerdisco_dht import Denied, OverQuota

COUNT_S = 1.0
RESERVE_SHARE = 0.005
"""The log runs ahead of the grants by this share of `max_calls`, which a takeover loses."""
LOAD_WAIT_S = 1.0
WARN_AFTER_S = 10.0
OWN_KEYS_MAX = 50_000
"""An item that repeats an older one than these is shown as remembered, not as equal."""


class Leadership(NamedTuple):
    """What the service needs of its coordinator; the first two raise if that is deposed.

    Attributes:
        commit: Returns when all that the core has recorded is committed.
        confirm: Returns if there was no later coordinator when it was called.
        wake: Has the core take a turn.
        fail: Ends the job.
    """

    commit: Callable[[], Awaitable[None]]
    confirm: Callable[[], Awaitable[None]]
    wake: Callable[[], None]
    fail: Callable[[TaskError], None]


class CallService:
    """Keeps the limits of a job's calls, for as long as one coordinator leads it."""

    def __init__(
        self, core: CoordinatorCore, ports: Ports, leader: Leadership, *, is_successor: bool
    ) -> None:
        assert core.spec is not None
        self._core, self._ports, self._leader = core, ports, leader
        self._clock = asyncio.get_running_loop().time
        self._gates: dict[int, Gate] = {}
        self._results: dict[str, RememberedResults] = {}
        for step, limits in core.spec.calls.items():
            counted = core.calls.get(step, CallCounts(step))
            self._gates[step] = Gate(limits, counted, self._clock(), is_successor=is_successor)
            if name := limits.remember:
                shelf = ports.shelf(name, core.spec.owner)
                self._results[name] = RememberedResults(shelf, limits, self._warn)
        self._committed: dict[int, int] = {}
        """For each function, the calls that the log is known to count as spent."""
        self._confirmed_at = -math.inf
        self._stored_at = self._clock()
        self._own_keys: BoundedDict[tuple[int, bytes], None] = BoundedDict(OWN_KEYS_MAX)
        self._warned: dict[str, None] = {}

    async def run(self, job: str, config: CoordinationConfig) -> None:
        """Keep the numbers and the results up to date, until the job has ended."""
        core = self._core
        assert core.spec is not None
        with ExitStack() as locks:
            if self._results and not core.attempts:  # else it got its turn before a failover
                queue = JobQueue(job, self._ports, config, self._show_wait)
                if overtaken := await queue.wait(core.spec, locks):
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
        """Respond to a task; None if it is to ask again, since storage has failed."""
        began = self._clock()
        if (gate := self._gates.get(request.step)) is None:
            return None
        try:
            grant, made_at = await self._respond(gate, attempt, request)
        except (Unusable, *STORAGE_ERRORS) as error:
            self._storage_failed(gate.limits.remember, error)
            return None
        counted = self._core.calls.get(request.step)
        if request.host_pauses and not (counted and counted.has_paused_hosts):
            self._count(gate)  # before further batches are cut
        if request.warning:
            self._warn(
                f"{SERVER_WARNING}{gate.limits.function}: {request.warning}", request.server_message
            )
        if request.is_last:  # so that the job ends with its final numbers
            self._count(gate)
        if grant is not None and not grant.is_lost:
            self._check_end(gate, attempt, grant)
        return grant and replace(grant, age_s=made_at - began, store_in_s=-made_at % STORE_S)

    async def _respond(
        self, gate: Gate, attempt: int, request: CallRequest
    ) -> tuple[CallGrant | None, float]:
        superseded: tuple[tuple[bytes, bytes], ...] = ()
        if (results := self._results.get(gate.limits.remember)) is not None:
            await set_within(results.is_loaded, LOAD_WAIT_S)
            if not results.is_loaded.is_set():
                return None, 0.0
            for result in request.results:
                self._own_keys[request.step, result.key] = None
            if request.results:
                superseded = await results.store(request.results)
                self._stored_at = self._clock()
        while (now := self._clock()) >= self._confirmed_at + CONFIRMED_S:
            await self._leader.confirm()
            self._confirmed_at = max(self._confirmed_at, now)
        if attempt not in self._core.attempts or self._core.ended:
            return CallGrant(is_lost=True), now
        if gate.is_outdated(attempt, request):
            return None, now
        self._close_ended(gate)
        if results is None:
            grant = gate.grant(attempt, request, request.waiting, now)
            await self._reserve(gate)
            return grant, now
        task, is_open = (request.step, attempt), now >= gate.opens_at
        claims, places = results.claim(task, request, may_call=is_open)
        grant = gate.grant(attempt, request, claims.count(Claim.CALL), now)
        await self._reserve(gate)
        repeated = tuple(
            position
            for position, key in enumerate(request.keys)
            if claims[position] == Claim.KNOWN and (request.step, key) in self._own_keys
        )
        grant = replace(grant, repeated=repeated, superseded=superseded)
        return replace(grant, claims=claims, values=await results.values(places)), now

    async def _reserve(self, gate: Gate) -> None:
        """Return when the log has the job, and counts all calls granted so far as spent."""
        step, most = gate.limits.step, gate.limits.max_calls
        if step not in self._committed or (most and gate.spent > self._committed[step]):
            spent = self._count(gate, min(most, gate.spent + int(RESERVE_SHARE * most)))
            await self._leader.commit()
            self._committed[step] = max(spent, self._committed.get(step, 0))

    def _count(self, gate: Gate, spent: int = 0) -> int:
        """Record a function's numbers, and return the calls that count as spent in the log."""
        known = self._core.calls.get(gate.limits.step)
        counts = gate.counts(max(spent, known.spent if known else 0), self._clock())
        if counts != known:
            self._core.count_calls(counts, self._ports.wall_time())
            self._leader.wake()
        return counts.spent

    def _close_ended(self, gate: Gate) -> None:
        for attempt in gate.close_ended(self._core.attempts, self._clock()):
            if (results := self._results.get(gate.limits.remember)) is not None:
                results.release((gate.limits.step, attempt))

    def _check_end(self, gate: Gate, attempt: int, grant: CallGrant) -> None:
        """End a job that can make no more calls, once all that it has paid for is safe."""
        limits, name = gate.limits, gate.limits.function
        if gate.throttle.is_hopeless:
            self._fail(
                f"the server has refused every call of {name} for {HOPELESS_S / 60:.0f} minutes, "
                "so check whether it is down, or your quota is used up. "
                + gate.health.server_message
            )
        own = gate.accounts.get(attempt)
        if not (grant.is_spent and own and own.request.is_stuck and own.demand):
            return
        accounts = [pair for one in self._gates.values() for pair in one.accounts.items()]
        stuck = dict.fromkeys(number for number, one in accounts if one.request.is_stuck)
        for number, one in accounts:
            is_busy = one.request.in_flight or one.request.held or one.has_permits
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
            + f"; {tally.remembered:,} results remembered, {tally.failed:,} failed. To go on, "
            "resume the job with a higher max_calls"
        )

    def _fail(self, message: str) -> None:
        for gate in self._gates.values():
            self._count(gate)
        self._leader.fail(TaskError(ErrorKind.USER, message))

    def _storage_failed(self, name: str, error: Exception) -> None:
        if isinstance(error, Unusable):
            self._fail(str(error))
        elif isinstance(error, Denied | OverQuota):
            self._fail(f"cannot remember results in {name!r}: {error}")
        elif self._clock() >= self._stored_at + WARN_AFTER_S:
            self._warn(f"no call begins while the results in {name!r} are out of reach", error)

    def _warn(self, text: str, error: Exception | str | None = None) -> None:
        if text not in self._warned:
            self._warned[text] = None
            step = next(iter(self._gates))
            counts, warning = self._core.calls.get(step, CallCounts(step)), f"{text}: {error}"
            self._core.count_calls(counts, self._ports.wall_time(), warning if error else text)
            self._leader.wake()

    async def _count_all(self) -> None:
        while not self._core.ended:
            await asyncio.sleep(COUNT_S)
            for gate in self._gates.values():
                self._close_ended(gate)
                if gate.accounts or gate.limits.step in self._core.calls:
                    self._count(gate)
                gate.sample(self._clock())

    async def _refresh_all(self) -> None:
        while self._results and not self._core.ended:
            for name, results in self._results.items():
                try:
                    await results.refresh()
                except (Unusable, *STORAGE_ERRORS) as error:
                    self._storage_failed(name, error)
            await asyncio.sleep(STORE_S)
