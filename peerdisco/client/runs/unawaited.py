"""`UnawaitedWork`: finds the failures that a scheduled program has never seen.

A schedule counts an interval as done when its run succeeds. Each job and call of the run must
therefore succeed too, unless the program has *excused* it: by cancelling it, by receiving its
error, or by asking for errors as values.
"""

from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial

from peerdisco.client.errors import NotFound
from peerdisco.client.jobs.future import POLL_S, VERSION_NEVER, Outages
from peerdisco.client.jobs.receipts import find_skipped_inputs
from peerdisco.client.steps.current import JobCluster, Work, is_peeking, peeking
from peerdisco.spec.reports import run_logs
from peerdisco_common.plural import plural
from peerdisco_common.rest.jobs import JobState, JobView

ERROR_CHARACTERS_MAX = 300


@dataclass
class _Job:
    """A job whose outcome the program has not seen yet.

    It also records which of the job's failed items the program has already seen.
    """

    cluster: JobCluster
    allows_failed_items: bool = False
    seen_items: set[int] = field(default_factory=set)


class UnawaitedWork(Work):
    """Tracks the jobs and calls of a scheduled run whose failure could go unnoticed.

    These have neither succeeded nor been excused, which means that the program has seen their
    failure.

    Args:
        markers: The markers that earlier attempts have added to the journal.
        add_marker: Adds a marker to the journal.
    """

    is_watched = True

    def __init__(self, markers: Iterable[str], add_marker: Callable[[str], None]) -> None:
        self._excused_earlier = set(run_logs.find_markers(markers, run_logs.EXCUSED))
        self._add_marker = add_marker
        self._jobs: dict[str, _Job] = {}
        self._jobs_with_skips: set[str] = set()
        self._failed_calls: dict[object, str] = {}

    def add_job(self, job: str, cluster: JobCluster) -> None:
        if job not in self._excused_earlier:
            self._jobs.setdefault(job, _Job(cluster))

    def note_status(self, job: JobView) -> None:
        if job.state is JobState.READY and (unawaited := self._jobs.get(job.name)):
            self.note_skipped(
                job.name, job.bad_records, find_skipped_inputs(unawaited.cluster, job)
            )
        if job.state is JobState.READY and not job.items_failed:
            self._jobs.pop(job.name, None)
        elif job.state is JobState.DEAD and not is_peeking():
            self.excuse_job(job.name)

    def note_skipped(self, job: str, records: int, files: Collection[str]) -> None:
        if records or files or job in self._jobs_with_skips:
            self._jobs_with_skips.add(job)
            self._add_marker(run_logs.encode_skips(job, records, files))

    def excuse_job(self, job: str) -> None:
        # A restarted program may find that the job has ended, and so not cancel it again.
        if self._jobs.pop(job, None):
            self._add_marker(run_logs.EXCUSED + job)

    def excuse_items(self, job: str, index: int | None = None) -> None:
        if (unawaited := self._jobs.get(job)) is None:
            return
        if index is None:
            unawaited.allows_failed_items = True
        else:
            unawaited.seen_items.add(index)

    def add_failed_call(self, key: object, function: str, error: BaseException) -> None:
        reason = f"{type(error).__name__}: {error}"[:ERROR_CHARACTERS_MAX]
        self._failed_calls.setdefault(key, f"a call of {function} has failed ({reason})")

    def excuse_call(self, key: object) -> None:
        self._failed_calls.pop(key, None)

    def find_failure(self) -> str:
        for failure in list(self._failed_calls.values()):
            return f"{failure}, and the program did not notice. Read the result of each call."
        for name, unawaited in list(self._jobs.items()):
            # Only another cluster can purge one of the run's jobs while the run is active.
            with peeking(), suppress(NotFound):
                if failure := _describe_failure(_wait_for_end(unawaited.cluster, name), unawaited):
                    return failure
        return ""


def _wait_for_end(cluster: JobCluster, name: str) -> JobView:
    outages = Outages(name, is_known=True)
    while True:
        job = outages.retry(partial(cluster.job, name, since=VERSION_NEVER, wait_s=POLL_S))
        if job.state.is_final:
            return job


def _describe_failure(job: JobView, unawaited: _Job) -> str:
    if job.state is JobState.DEAD:
        if job.error is None:
            return f"job {job.name} was killed, and the program did not notice."
        return f"job {job.name} has failed, and the program did not notice: {job.reason}"
    unseen = job.items_failed - len(unawaited.seen_items)
    if unseen <= 0 or unawaited.allows_failed_items:
        return ""
    return (
        f"{plural(unseen, 'item')} of the map {job.name} failed, and the program did not notice. "
        f"See the errors with `peerdisco job events {job.name}`. Read the map's results, or pass "
        "return_exceptions=True if items may fail."
    )
