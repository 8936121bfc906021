"""`Retention`: purges ended jobs that are too old or too many. It is off until a policy is set.

The policy is one register, so nodes cannot disagree about it. Only the node that starts garbage
collections sweeps. A sweep purges nothing unless it has seen all jobs, knows which are needed
(`needed.py`), and has no reason to doubt the clocks. Two nodes that both sweep do no harm.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass

from msgspec.structs import replace

from peerdisco.node.coordination.catalog.archive import named_at
from peerdisco.node.coordination.errors import JobUnreachable
from peerdisco.node.coordination.jobs import Jobs
from peerdisco.node.coordination.needed import Needed
from peerdisco.node.coordination.ports import STORAGE_ERRORS, Ports
from peerdisco.node.coordination.state.log_events import JobPhase
from peerdisco.node.coordination.state.messages import ListedJob
from peerdisco.node.coordination.stray_uploads import StrayUploads
from peerdisco_common.codec import BadMessage, Message, decode, encode
from peerdisco_common.display import moment
from peerdisco_common.rest.space import PURGES_MAX
from peerdisco_common.units import span
from peerdisco_dht import Unavailable

logger = logging.getLogger(__name__)

REGISTER = "retention"
TRIES_MAX = 8
PAGE_MAX = 100_000
READ_S = 600.0
"""How long a sweep waits for one page of jobs, which its node may have to read first."""
BATCH_MAX = PURGES_MAX
"""Jobs that are purged before the policy, the clocks and the active jobs are checked again."""
PAUSE_SHARE = 50
PAUSE_S_MAX = 1800.0
"""The cap on the pause after a sweep that finds nothing: PAUSE_SHARE times its duration."""
GAP_S = 3600.0
"""A longer gap since the last sweep may mean that the clocks have jumped ahead."""
DOUBT_SHARE = 10
DOUBT_S_MAX = 86_400.0
"""After a suspicious gap, sweeps wait 1/DOUBT_SHARE of it, up to this, for clocks to be set."""


@dataclass(frozen=True, slots=True)
class RetentionConfig:
    """How a node applies the retention of jobs, which `peerdisco job retention set` turns on.

    Attributes:
        sweep_interval_s: Interval of the checks for jobs to purge.
        grace_s: How long an ended job stays although it exceeds `--max-jobs`, so that its client
            can read the results.
        upload_s: The interval between checks for uploads whose job was never submitted. An upload
            that is unchanged in two consecutive checks is deleted, even without a retention policy.
    """

    sweep_interval_s: float = 300.0
    grace_s: float = 600.0
    upload_s: float = 86400.0

    def __post_init__(self) -> None:
        """Raises ValueError for an interval that would keep the node busy."""
        if self.sweep_interval_s <= 0:
            raise ValueError("invalid sweep_interval_s: it must be more than 0")


class Limits(Message, frozen=True, array_like=True):
    """The policy: an ended job is purged when it exceeds either limit. None is no limit."""

    age_s_max: float | None = None
    jobs_max: int | None = None


OFF = Limits()


class RetentionState(Message, frozen=True, array_like=True):
    """The value of the register: the policy, and what the latest sweep did.

    Attributes:
        seen_at: Wall time of the latest sweep, or of a later change of the policy.
        swept_at: Wall time of the latest sweep; 0 if there was none under this policy.
        spared: How many jobs the sweep kept because they are needed.
        problem: Why the sweep ended early; empty if it did not.
        doubted_until: Wall time before which nothing is purged, after a gap.
    """

    limits: Limits = OFF
    seen_at: float = 0.0
    swept_at: float = 0.0
    purged: int = 0
    spared: int = 0
    problem: str = ""
    doubted_until: float = 0.0


@dataclass(slots=True)
class _Tally:
    purged: int = 0
    spared: int = 0


class _Postponed(Exception):
    """Purging is not safe now; the message says why."""


class Retention:
    """The policy of the cluster, from any node. Its methods raise storage failures.

    Args:
        is_first: Whether this is the node that sweeps.
        wrong_clocks: Notices about nodes whose clocks are out of sync.
        update_warning: Called at each check, with whether this node sweeps and has no policy.
    """

    def __init__(
        self,
        ports: Ports,
        jobs: Jobs,
        is_first: Callable[[], bool],
        wrong_clocks: Callable[[], Sequence[str]],
        config: RetentionConfig,
        update_warning: Callable[[bool], Awaitable[None]],
    ) -> None:
        self._update_warning = update_warning
        self._uploads = StrayUploads(ports, config.upload_s)
        self._ports = ports
        self._jobs = jobs
        self._is_first = is_first
        self._wrong_clocks = wrong_clocks
        self._config = config

    async def state(self) -> RetentionState:
        return (await self._read())[1]

    async def set(self, limits: Limits) -> RetentionState:
        """Replace the policy; `OFF` ends a sweep after its current batch."""
        state = await self._change(lambda _: RetentionState(limits, self._ports.wall_time()))
        logger.info("event=retention_set age_s=%s jobs=%s", limits.age_s_max, limits.jobs_max)
        return state

    async def needed(self, names: Sequence[str]) -> dict[str, str]:
        """The jobs among these that others need, with the reason. Also raises JobUnreachable."""
        needed = Needed(self._ports, self._jobs)
        linked = await needed.by_tags(names)
        return linked | await needed.by_jobs([name for name in names if name not in linked])

    async def run(self) -> None:
        loop, pause_s = asyncio.get_running_loop(), 0.0
        while True:
            await asyncio.sleep(max(self._config.sweep_interval_s, pause_s))
            began, has_work = loop.time(), False
            try:
                is_first = self._is_first()
                is_off = is_first and (await self.state()).limits == OFF
                if is_first and not is_off:
                    has_work = await self.sweep()
                await self._update_warning(is_off)
                if is_first:
                    await self._uploads.sweep()
            except STORAGE_ERRORS as error:
                logger.info("event=retention_unknown error=%s", error)
            # A long pause while there is work would leave ever more for the next sweep.
            pause_s = min((1 if has_work else PAUSE_SHARE) * (loop.time() - began), PAUSE_S_MAX)

    async def sweep(self) -> bool:
        """Purge what the policy says, and record how that went; False if there was nothing."""
        state, loop = await self.state(), asyncio.get_running_loop()
        if state.limits == OFF:
            return False
        now, began = self._ports.wall_time(), loop.time()
        doubted_until = _doubted_until(state, now, self._config.sweep_interval_s)
        tally, problem = _Tally(), ""
        try:
            _check_gap(now, doubted_until)
            await self._purge_expired(state.limits, now, tally)
        except (_Postponed, JobUnreachable, *STORAGE_ERRORS) as error:
            problem = str(error) or "a node did not respond in time"
            logger.warning("event=retention_postponed reason=%s", problem)
        at = now + loop.time() - began  # so that the next sweep notices a jump during this one
        new = RetentionState(state.limits, at, at, tally.purged, tally.spared, problem)
        new = replace(new, doubted_until=doubted_until)
        await self._change(lambda current: new if current == state else current)
        return bool(tally.purged or problem)

    async def _purge_expired(self, limits: Limits, now: float, tally: _Tally) -> None:
        self._check_clocks()
        due = expired(await self._ended(), limits, now, self._config.grace_s)
        needed = Needed(self._ports, self._jobs)
        linked = await needed.by_tags(list(due))
        names = [name for name in due if name not in linked]
        tally.spared = len(linked)
        # Newest first: a job that reads another is purged before the one that it reads is checked.
        for start in range(0, len(names), BATCH_MAX):
            some = names[start : start + BATCH_MAX]
            if (await self.state()).limits != limits:
                return
            self._check_clocks()
            spared = await needed.by_jobs(some)
            tally.spared += len(spared)
            going = [name for name in some if name not in spared]
            await self._jobs.purge_all(going)
            tally.purged += len(going)
            for name in going:
                logger.info("event=job_purged job=%s reason=%s", name, due[name])

    def _check_clocks(self) -> None:
        if notices := self._wrong_clocks():
            raise _Postponed(" ".join(notices))

    async def _ended(self) -> list[ListedJob]:
        jobs: list[ListedJob] = []
        after = ""
        while True:
            page = await self._jobs.listing.search(
                lambda job: job.status is not JobPhase.ACTIVE,
                after=after,
                limit=PAGE_MAX,
                wait_s=READ_S,
            )
            if not page.has_all_names:  # a busy cluster is always submitting some job
                raise _Postponed("cannot list all jobs; see `peerdisco status`")
            jobs += page.jobs
            if not (after := page.next):
                return jobs

    async def _read(self) -> tuple[int, RetentionState]:
        found = await self._ports.registers.read(REGISTER)
        if found is None:
            return 0, RetentionState()
        try:
            return found.version, decode(found.value, RetentionState)
        except BadMessage as error:
            raise Unavailable(f"cannot read the retention of jobs: {error}") from error

    async def _change(self, change: Callable[[RetentionState], RetentionState]) -> RetentionState:
        for _ in range(TRIES_MAX):
            version, old = await self._read()
            new = change(old)
            registers = self._ports.registers
            if new == old or await registers.compare_and_set(REGISTER, version, encode(new)):
                return new
        raise Unavailable("too many concurrent changes of the retention; retry")


def expired(
    ended: Sequence[ListedJob], limits: Limits, now: float, grace_s: float
) -> dict[str, str]:
    """The ended jobs that exceed a limit, newest first, each with the reason."""
    # The clocks of a job's coordinator and of its client must both say that it is old.
    ages = sorted(
        (now - max(job.ended, job.submitted, named_at(job.name)), job.name) for job in ended
    )
    due = {}
    for newer, (age_s, name) in enumerate(ages):
        if limits.age_s_max is not None and age_s > limits.age_s_max:
            due[name] = f"ended {span(age_s)} ago"
        elif limits.jobs_max is not None and newer >= limits.jobs_max and age_s > grace_s:
            due[name] = f"not among the newest {limits.jobs_max}"
    return due


def _check_gap(now: float, doubted_until: float) -> None:
    if now < doubted_until:
        raise _Postponed(
            "the cluster was down, or its clock has jumped ahead. Check the time; purging "
            f"continues at {moment(doubted_until)} UTC, or when retention is set again"
        )


def _doubted_until(state: RetentionState, now: float, interval_s: float) -> float:
    gap_s = now - state.seen_at - interval_s
    if gap_s > GAP_S:
        return now + min(gap_s / DOUBT_SHARE, DOUBT_S_MAX)
    # A doubt that ends too far ahead means that the clock was set back, so it is dropped.
    return state.doubted_until if state.doubted_until <= now + DOUBT_S_MAX else 0.0
