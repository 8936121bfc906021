"""`Retention`: purges ended jobs that exceed an age or count limit, once a policy is set.

The policy is stored in one register, so that nodes cannot disagree about it. Sweeps run on the node
that starts garbage collections, but it is harmless if two nodes sweep at once.

A purge cannot be undone, so a sweep is cautious. It purges nothing unless it can list all jobs,
knows which of them are still needed (`needed.py`), and has no reason to distrust the clocks.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from itertools import batched

import msgspec

from peerdisco.node.coordination.catalog.archive import named_at
from peerdisco.node.coordination.catalog.listing import MISSING
from peerdisco.node.coordination.cleanup.needed import Needed
from peerdisco.node.coordination.cleanup.stray_uploads import StrayUploads
from peerdisco.node.coordination.errors import JobUnreachable
from peerdisco.node.coordination.jobs import Jobs
from peerdisco.node.coordination.ports import STORAGE_ERRORS, Ports
from peerdisco.node.coordination.state.log_events import JobPhase
from peerdisco.node.coordination.state.status_messages import ListedJob
from peerdisco_common.background import loop_time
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
"""How long a sweep waits for one page of the job listing, which may have to be loaded first."""
BATCH_MAX = PURGES_MAX
"""The number of jobs to purge before checking the policy, clocks and active jobs again."""
PAUSE_SHARE = 50
PAUSE_S_MAX = 1800.0
"""After an idle sweep, the pause is PAUSE_SHARE times the sweep's duration, up to this limit."""
GAP_S = 3600.0
"""If a sweep is overdue by more than this, the clocks may have jumped ahead."""
DOUBT_SHARE = 10
DOUBT_S_MAX = 86_400.0
"""After such a gap, purging pauses for gap / DOUBT_SHARE, up to this, so clocks can be fixed."""


@dataclass(frozen=True, slots=True)
class RetentionConfig:
    """Settings for the automatic purging of old jobs. `peerdisco job retention set` enables it.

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
        """Validate the settings.

        Raises ValueError for an interval that would keep the node busy.
        """
        if self.sweep_interval_s <= 0:
            raise ValueError("invalid sweep_interval_s: it must be more than 0")


class Limits(Message, frozen=True, array_like=True):
    """The limits on the age and the number of ended jobs that are kept.

    A job is purged if it exceeds either limit. A limit of None does not apply.
    """

    age_s_max: float | None = None
    jobs_max: int | None = None


OFF = Limits()


class RetentionState(Message, frozen=True, array_like=True):
    """The stored retention policy, and the outcome of the latest sweep (check for old jobs).

    Attributes:
        seen_at: The wall time of the latest sweep or policy change.
        swept_at: The wall time of the latest sweep, or 0 if there was none under this policy.
        spared: The number of expired jobs that the sweep kept because they are still needed.
        problem: The reason why the sweep ended early, or empty if it completed.
        doubted_until: The wall time before which nothing is purged, because the clock may have
            jumped.
    """

    limits: Limits = OFF
    seen_at: float = 0.0
    swept_at: float = 0.0
    purged: int = 0
    spared: int = 0
    problem: str = ""
    doubted_until: float = 0.0


class _Tally(msgspec.Struct):
    purged: int = 0
    spared: int = 0


class _Postponed(Exception):
    """Purging is not safe at the moment, for the reason in the message."""


class Retention:
    """Reads, changes and applies the cluster's retention policy. Methods raise storage errors.

    Args:
        is_first: Returns True if this node is responsible for sweeping.
        wrong_clocks: Returns notices about nodes whose clocks are out of sync.
        update_warning: Is called at each check, with True if this node is responsible for sweeping
            and no policy is set.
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
        self.uploads = StrayUploads(ports, config.upload_s)
        self._ports = ports
        self._jobs = jobs
        self._is_first = is_first
        self._wrong_clocks = wrong_clocks
        self._config = config

    async def state(self) -> RetentionState:
        return (await self._read())[1]

    async def set(self, limits: Limits) -> RetentionState:
        """Replace the retention policy. A purge in progress stops after its current batch."""
        state = await self._change(lambda _: RetentionState(limits, self._ports.wall_time()))
        logger.info("event=retention_set age_s=%s jobs=%s", limits.age_s_max, limits.jobs_max)
        return state

    async def needed(self, names: Sequence[str]) -> dict[str, str]:
        """Return the jobs among `names` that a tag or another job still needs, with reasons.

        May raise JobUnreachable.
        """
        needed = Needed(self._ports, self._jobs)
        linked = await needed.by_tags(names)
        return linked | await needed.by_jobs([name for name in names if name not in linked])

    async def run(self) -> None:
        pause_s = 0.0
        while True:
            await asyncio.sleep(max(self._config.sweep_interval_s, pause_s))
            began = loop_time()
            has_work = False
            try:
                is_first = self._is_first()
                is_off = is_first and (await self.state()).limits == OFF
                if is_first and not is_off:
                    has_work = await self.sweep()
                await self._update_warning(is_off)
                if is_first:
                    await self.uploads.sweep()
            except STORAGE_ERRORS as error:
                logger.info("event=retention_unknown error=%s", error)
            # Only back off when idle. Otherwise, each pause would leave more for the next sweep.
            factor = 1 if has_work else PAUSE_SHARE
            pause_s = min(factor * (loop_time() - began), PAUSE_S_MAX)

    async def sweep(self) -> bool:
        """Purge the jobs that the retention policy has expired, and record the outcome.

        Returns True if any job was purged, or if a problem prevented the purging.
        """
        state = await self.state()
        if state.limits == OFF:
            return False
        now = self._ports.wall_time()
        began = loop_time()
        doubted_until = _find_pause_end(state, now, self._config.sweep_interval_s)
        tally = _Tally()
        problem = ""
        try:
            _check_gap(now, doubted_until)
            await self._purge_expired(state.limits, now, tally)
        except (_Postponed, JobUnreachable, *STORAGE_ERRORS) as error:
            problem = str(error) or "a node did not respond in time"
            logger.warning("event=retention_postponed reason=%s", problem)
        # Advance by the monotonic clock, so that the next sweep notices if the wall clock jumped
        # during this one.
        ended_at = now + loop_time() - began
        new = RetentionState(
            limits=state.limits,
            seen_at=ended_at,
            swept_at=ended_at,
            purged=tally.purged,
            spared=tally.spared,
            problem=problem,
            doubted_until=doubted_until,
        )
        # Do not overwrite a policy that was set during the sweep.
        await self._change(lambda current: new if current == state else current)
        return bool(tally.purged or problem)

    async def _purge_expired(self, limits: Limits, now: float, tally: _Tally) -> None:
        self._check_clocks()
        due = expired(await self._list_ended_jobs(), limits, now, self._config.grace_s)
        needed = Needed(self._ports, self._jobs)
        linked = await needed.by_tags(list(due))
        names = [name for name in due if name not in linked]
        tally.spared = len(linked)
        # Newest first: a job that reads another is purged before the one that it reads is checked.
        for batch in batched(names, BATCH_MAX, strict=False):
            if (await self.state()).limits != limits:
                return
            self._check_clocks()
            spared = await needed.by_jobs(batch)
            tally.spared += len(spared)
            unneeded = [name for name in batch if name not in spared]
            await self._jobs.purge_all(unneeded)
            tally.purged += len(unneeded)
            for name in unneeded:
                logger.info("event=job_purged job=%s reason=%s", name, due[name])

    def _check_clocks(self) -> None:
        if notices := self._wrong_clocks():
            raise _Postponed(" ".join(notices))

    async def _list_ended_jobs(self) -> list[ListedJob]:
        jobs: list[ListedJob] = []
        after = ""
        while True:
            page = await self._jobs.listing.search(
                # Only a user may decide to purge a job whose archive is missing.
                lambda job: job.status is not JobPhase.ACTIVE and job.reason != MISSING,
                after=after,
                limit=PAGE_MAX,
                wait_s=READ_S,
            )
            if not page.has_all_names:  # a busy cluster is always submitting some job
                raise _Postponed("cannot list all jobs; see `peerdisco status`")
            jobs += page.jobs
            after = page.next
            if not after:
                return jobs

    async def _read(self) -> tuple[int, RetentionState]:
        found = await self._ports.registers.read(REGISTER)
        if found is None:
            return 0, RetentionState()
        try:
            return found.version, decode(found.value, RetentionState)
        except BadMessage as error:
            raise Unavailable(f"cannot read the job retention policy: {error}") from error

    async def _change(self, change: Callable[[RetentionState], RetentionState]) -> RetentionState:
        for _ in range(TRIES_MAX):
            version, old = await self._read()
            new = change(old)
            registers = self._ports.registers
            if new == old or await registers.compare_and_set(REGISTER, version, encode(new)):
                return new
        raise Unavailable("too many concurrent changes of the retention policy; retry")


def expired(
    ended: Sequence[ListedJob], limits: Limits, now: float, grace_s: float
) -> dict[str, str]:
    """Find the ended jobs that exceed a retention limit.

    The result maps each job's name to the reason, newest job first.
    """
    # Use the latest timestamp, so that a job only counts as old if the clocks of its coordinator
    # and its client agree.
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


def _find_pause_end(state: RetentionState, now: float, interval_s: float) -> float:
    """Return the time until which purging is paused after a suspected jump of the clock.

    The result is a wall-clock time.
    """
    gap_s = now - state.seen_at - interval_s
    if gap_s > GAP_S:
        return now + min(gap_s / DOUBT_SHARE, DOUBT_S_MAX)
    # A deadline that is too far in the future means that the clock was set back, so drop it.
    return state.doubted_until if state.doubted_until <= now + DOUBT_S_MAX else 0.0
