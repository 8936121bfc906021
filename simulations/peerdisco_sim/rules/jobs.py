"""The correctness rules for jobs, which are checked as events arrive.

Each event takes constant time. Pure: it does no I/O and reads no clock.

The events are log entries that a job's group has committed, attempts that nodes run, and responses
to clients. `checkers/jobs.py` observes real events; tests construct them.

    F1  a node runs only committed assignments, except that one node may start a new job early
    J2  an attempt runs at most once, and reads exactly the records that its producers wrote
    J3  a failed job has a cause
    J4  a job's status never goes back, and its end is final
    J5  an acknowledged job survives
    J6  no attempt starts long after its job has ended
    J7  slots and attempts are bounded, and retries are paced
    J8  a task has a few backups at most, and none if they are turned off or it has call limits
    J9  no status, event or list says that a job is ready before its results are stored
"""

from collections.abc import Sequence
from dataclasses import dataclass, field

from peerdisco.node.coordination.scheduling.commit_batcher import AHEAD_MAX
from peerdisco.node.coordination.scheduling.config import SchedulerConfig
from peerdisco.node.coordination.state.tasks import STARVED_MAX
from peerdisco_sim.rules.raft import Fail

COPIES_MAX = SchedulerConfig().copies_max
ATTEMPTS_MAX = 64 + STARVED_MAX
"""The maximum attempts per task: the retry budgets in `coordination/state/`, plus some backups."""

LATE_START_S_MAX = 45.0
"""The maximum delay after a job's end until an earlier assignment reaches its node."""

STORM_S, STORM_ATTEMPTS = 10.0, 20
"""Retries are paced: a task may have at most STORM_ATTEMPTS attempts within STORM_S."""

type TaskKey = tuple[int, int]


@dataclass(slots=True)
class _Job:
    index: int = 0
    assigned: dict[int, tuple[TaskKey, str]] = field(default_factory=dict)
    running: dict[TaskKey, dict[int, None]] = field(default_factory=dict)
    given: dict[TaskKey, list[float]] = field(default_factory=dict)
    ran: dict[int, str] = field(default_factory=dict)
    ahead: dict[int, tuple[TaskKey, str]] = field(default_factory=dict)
    releases: dict[int, int] = field(default_factory=dict)
    release: int = 0
    exact: bool = False
    temporary: bool = False
    copies_max: int = COPIES_MAX
    paid_stages: Sequence[int] = ()
    ended: str = ""
    ended_at: float = 0.0
    results: Sequence[str] = ()
    is_withheld: bool = False
    acknowledged: bool = False
    purged: bool = False
    reported: tuple[int, str] = (-1, "")

    def may_run_ahead(self, attempt: int, node: str) -> bool:
        """Return True if `node` may start an attempt whose assignment is not committed yet.

        This is allowed for the first few attempts of a new job.

        Only one node may do so, and only while none of those attempts is committed.
        """
        is_early = attempt <= AHEAD_MAX < next(iter(self.assigned), AHEAD_MAX + 1)
        return is_early and all(node == other for _, other in self.ahead.values())


@dataclass(frozen=True, slots=True)
class SeenStatus:
    """The newest job status that any client had seen at the time of a request."""

    version: int
    ended: str


class JobRules:
    """Checks all jobs of a cluster."""

    def __init__(self, fail: Fail) -> None:
        self._fail = fail
        self.jobs: dict[str, _Job] = {}
        self._stored: dict[tuple[str, str], None] = {}
        self.attempts = 0
        self.backups = 0
        """How many of the assigned attempts were backups."""

    def job(self, name: str) -> _Job:
        """Return the record of a job, created on first use."""
        job = self.jobs.get(name)
        if job is None:
            job = self.jobs[name] = _Job()
        return job

    # -- log entries, each once, in order ------------------------------------------------------

    def is_new(self, name: str, index: int) -> bool:
        """Return True if no node has applied this entry of the job's log before."""
        job = self.job(name)
        if index <= job.index:
            return False
        job.index = index
        return True

    def submitted(
        self,
        name: str,
        *,
        exact: bool,
        temporary: bool = False,
        backups: bool = True,
        paid_stages: Sequence[int] = (),
    ) -> None:
        """Record a job's submission.

        `exact` says that the job's functions read all of their input. A job with `temporary`
        results becomes ready before its last log entry. `paid_stages` have call limits.
        """
        self.job(name).exact = exact
        self.job(name).temporary = temporary
        self.job(name).copies_max = COPIES_MAX if backups else 1
        self.job(name).paid_stages = paid_stages

    def assigned(
        self, name: str, attempt: int, key: TaskKey, node: str, now: float, *, backup: bool
    ) -> None:
        """Record a task assignment, and check that the task does not get too many attempts.

        Speculative attempts have their own limit. See rules J7 and J8.
        """
        job = self.job(name)
        if job.ended or job.is_withheld:
            return
        if job.assigned and attempt <= next(reversed(job.assigned)):
            self._fail("J2 number used twice", f"{name}: attempt {attempt}", node)
        if job.ahead.get(attempt, (key, node)) != (key, node):
            detail = f"{name}: attempt {attempt} ran ahead as {job.ahead[attempt]}"
            self._fail("J2 number used twice", detail, node)
        job.assigned[attempt] = (key, node)
        self.attempts += 1
        self.backups += backup
        copies = job.running.setdefault(key, {})
        copies[attempt] = None
        if len(copies) > job.copies_max:
            self._fail("J8 too many copies", f"{name}: {list(copies)} of task {key}", node)
        elif backup and (job.copies_max == 1 or key[0] in job.paid_stages):
            self._fail("J8 forbidden backup", f"{name}: attempt {attempt} of task {key}", node)
        given = job.given.setdefault(key, [])
        given.append(now)
        if len(given) > ATTEMPTS_MAX:
            self._fail("J7 too many attempts", f"{name}: task {key} has had {len(given)}", node)
        if len(given) > STORM_ATTEMPTS and now - given[-STORM_ATTEMPTS - 1] < STORM_S:
            detail = f"{name}: task {key} has had {STORM_ATTEMPTS + 1} in {STORM_S:.0f} s"
            self._fail("J7 retry storm", detail, node)

    def standby_assigned(
        self, name: str, attempt: int, key: TaskKey, node: str, now: float
    ) -> None:
        """Record a backup of a finished task. It counts as running only once it is adopted."""
        self.assigned(name, attempt, key, node, now, backup=True)
        self.retired(name, attempt)

    def adopted(self, name: str, attempt: int) -> None:
        """Record that a standby has become an ordinary attempt."""
        job = self.job(name)
        if attempt in job.assigned:
            job.running.setdefault(job.assigned[attempt][0], {})[attempt] = None

    def retired(self, name: str, attempt: int) -> None:
        """Record that an attempt has failed or was lost."""
        job = self.job(name)
        if attempt in job.assigned:
            job.running.get(job.assigned[attempt][0], {}).pop(attempt, None)

    def is_running(self, name: str, attempt: int) -> bool:
        """Return True if an attempt was assigned and has not ended or been abandoned."""
        job = self.job(name)
        assignment = job.assigned.get(attempt)
        return assignment is not None and attempt in job.running.get(assignment[0], {})

    def finished(self, name: str, attempt: int) -> None:
        """Record that an attempt succeeded, which ends all attempts of its task.

        Also check that the job does not mix outputs of different releases (J2).
        """
        job = self.job(name)
        release = job.releases.get(attempt, job.release)
        if job.release not in (0, release):
            detail = f"{name}: attempt {attempt} ran on release {release}, others on {job.release}"
            self._fail("J2 releases mixed", detail, "")
        job.release = release
        if attempt in job.assigned:
            job.running.pop(job.assigned[attempt][0], None)

    def restarted(self, name: str) -> None:
        """Note that a job starts again, so that its earlier attempts no longer count."""
        job = self.job(name)
        job.running = {}
        job.release = 0

    def changed(self, name: str, stage: int) -> None:
        """Record that a stage's outputs have changed.

        The running attempts of all later stages are no longer counted.
        """
        running = self.job(name).running
        for key in [key for key in running if key[0] > stage]:
            del running[key]

    def node_lost(self, name: str, node: str) -> None:
        """Record that all of a job's attempts on a node were lost."""
        for attempt, (_, where) in self.job(name).assigned.items():
            if where == node:
                self.retired(name, attempt)

    def ended(
        self, name: str, phase: str, cause: str, now: float, results: Sequence[str] = ()
    ) -> None:
        """Record a job's end, and check that a failed job has a cause for its failure.

        See rule J3.

        `results` lists the blobs among the job's results. Later ends are ignored, as in the daemon.
        """
        job = self.job(name)
        if job.ended:
            return
        job.ended = phase
        job.ended_at = now
        job.results = results
        if phase == "dead" and not cause:
            self._fail("J3 died without a cause", name, "")

    def withheld(self, name: str) -> None:
        """Record that a job's success has been withdrawn, and check that no client saw it.

        See rule J4.
        """
        job = self.job(name)
        if job.reported[1]:
            self._fail("J4 end not final", f"{name}: {job.reported[1]}, then withheld", "")
        job.ended = ""
        job.is_withheld = True

    # -- what nodes do -------------------------------------------------------------------------

    def runs(
        self, name: str, attempt: int, key: TaskKey, node: str, now: float, *, busy: int, slots: int
    ) -> None:
        """Check that a node is allowed to start an attempt.

        `busy` is the number of occupied slots on the node, including this attempt.

        The attempt must be assigned to the node (F1), must not have run before (J2), must not start
        long after the job's end (J6), and must fit in the node's slots (J7).
        """
        job = self.job(name)
        if job.may_run_ahead(attempt, node):
            job.ahead[attempt] = (key, node)
        elif job.assigned.get(attempt) != (key, node):
            detail = f"{name}: attempt {attempt} of {key}, committed is {job.assigned.get(attempt)}"
            self._fail("F1 not assigned", detail, node)
        if attempt in job.ran:
            self._fail("J2 run twice", f"{name}: attempt {attempt}, by {job.ran[attempt]}", node)
        job.ran[attempt] = node
        if job.ended and now > job.ended_at + LATE_START_S_MAX:
            late = now - job.ended_at
            self._fail("J6 started after the end", f"{name}: {late:.1f} s after it", node)
        if busy > slots:
            self._fail("J7 too few slots", f"{busy} attempts in {slots} slots", node)

    def runs_on(self, name: str, attempt: int, release: int) -> None:
        """Record the protocol version of the node that starts an attempt.

        `release` is the highest version that the node supports.
        """
        self.job(name).releases[attempt] = release

    def read(self, name: str, attempt: int, node: str, records: int, written: int) -> None:
        """Check that a successful attempt has read as many records as were written for it.

        See rule J2.
        """
        if self.job(name).exact and records != written:
            detail = f"{name}: attempt {attempt} read {records} of {written} records"
            self._fail("J2 records lost or duplicated", detail, node)

    def stored(self, owner: str, blob: str) -> None:
        """Record that a blob of the job `owner` has been stored.

        A job may be reported as ready only once its results are stored. See rule J9.
        """
        self._stored[owner, blob] = None

    # -- responses to clients ------------------------------------------------------------------

    def acknowledged(self, name: str) -> None:
        """Record that a submission was acknowledged, after which the job must not be lost.

        See rule J5.
        """
        self.job(name).acknowledged = True

    def killed(self, name: str, node: str) -> None:
        """Check that a job's end was committed before its kill was acknowledged.

        See rule J6.
        """
        if name in self.jobs and not self.jobs[name].ended:
            self._fail("J6 kill not committed", name, node)

    def purged(self, name: str) -> None:
        """Record that a client has asked to purge the job, so the job may disappear."""
        self.job(name).purged = True

    def called_ready(self, name: str, where: str, node: str) -> None:
        """Check that a job's results are stored by the time it is reported as ready.

        See rule J9.
        """
        for blob in self.job(name).results:
            if (name, blob) not in self._stored:
                self._fail("J9 ready before stored", f"{name} in {where}: {blob[:15]}", node)

    def asked(self, name: str) -> SeenStatus:
        """Return the newest status that any client has seen.

        Pass it to `reported` with the reply.
        """
        return SeenStatus(*self.job(name).reported)

    def reported(self, name: str, before: SeenStatus, version: int, phase: str, node: str) -> None:
        """Check that a reported job status is not older than one that clients already had.

        `before` is the newest status that any client had seen when the request was sent. See rule
        J4.
        """
        job = self.job(name)
        is_final = phase != "active"
        if version < before.version:
            detail = f"{name}: version {version} after {before.version} was known"
            self._fail("J4 time went back", detail, node)
        has_lost_results = job.temporary and phase == job.ended == "dead"
        if before.ended and phase != before.ended and not has_lost_results:
            self._fail("J4 end not final", f"{name}: {before.ended}, then {phase}", node)
        if is_final and job.ended and phase != job.ended and not job.temporary:
            self._fail("J4 wrong end", f"{name} is {job.ended}, not {phase}", node)
        if is_final and not job.ended and not job.temporary:
            self._fail("J4 end not committed", f"{name}: reported as {phase}", node)
        job.reported = max(job.reported, (version, phase if is_final else ""))
