"""Finds out how a scheduled run has ended, and which of its appends may have taken effect.

A program announces each append in its journal before it sends the request, and the journal is
closed when the run ends. The journal therefore lists every append that can ever take effect.
"""

from collections.abc import Sequence
from itertools import accumulate

from peerdisco.errors import BadQuery
from peerdisco.node.coordination.catalog.job_records import JobRecords
from peerdisco.node.coordination.cleanup.runs import has_program_succeeded
from peerdisco.node.coordination.errors import NoSuchJob
from peerdisco.node.coordination.jobs import Jobs
from peerdisco.node.coordination.ports import Ports
from peerdisco.node.coordination.state.log_events import JobPhase
from peerdisco.node.coordination.state.record_messages import RecordState
from peerdisco.node.coordination.state.status_messages import ArchivedJob, JobStatus
from peerdisco.node.schedules.core import Outcome
from peerdisco.node.schedules.state import Skipped
from peerdisco.spec.reports import run_logs
from peerdisco.spec.reports.run_logs import Skips, TableAppend
from peerdisco.spec.reports.safe_texts import describe_last_frame
from peerdisco.spec.writing.written_output import is_tag
from peerdisco_common.rest.schedules import RunState

NAMES_BYTES_MAX = 400
NAMING_SCHEDULES_MAX = 20
"""The schedules' register has room for the names of skipped files of only this many schedules."""


class StillWriting(Exception):
    """Raised when a job that a failed scheduled program started may still append to a table."""


async def find_outcome(
    ports: Ports, jobs: Jobs, run: JobStatus, skipped: Skipped | None = None
) -> tuple[Outcome, Sequence[TableAppend]]:
    """Determine how a scheduled run has ended.

    The outcome includes the tables to which a retry would append the same rows twice.
    `skipped` is what the schedule has noted about an earlier run.

    Raises StillWriting, JobUnreachable and storage errors.
    """
    state, error = classify_run(run)
    entries = await _read_journal(ports, run.name)
    skips = run_logs.sum_skips(entries)
    earlier = await _read_journal(ports, skipped.run) if skipped and skips.files else []
    refused = frozenset(run_logs.find_markers(entries, run_logs.REFUSED))
    appends = [
        append for append in run_logs.find_appends(entries) if append.operation not in refused
    ]
    has_used_interval = run_logs.INTERVAL_USED in entries
    appends = [append for append in appends if has_used_interval or not append.is_rewrite]
    is_accepted = state is RunState.FAILED and await has_program_succeeded(ports, run.name)
    if state is not RunState.DONE and not is_accepted:
        records = JobRecords(ports.registers)
        appends = [append for append in appends if await _may_be_applied(records, jobs, append)]
    doubling = [append for append in appends if not append.is_repeatable]
    outcome = Outcome(
        state=state,
        error=error,
        is_accepted=is_accepted,
        began_at=run.submitted,
        duration_s=max(run.ended - run.submitted, 0.0) if run.submitted else 0.0,
        has_used_interval=has_used_interval,
        appended_tables=tuple(
            dict.fromkeys(append.table for append in appends if not append.is_rewrite)
        ),
        doubled_tables=tuple(dict.fromkeys(append.table for append in doubling)),
        has_rewritten=any(append.is_rewrite for append in doubling),
        shrinking_table="".join(run_logs.find_markers(entries, run_logs.SHRINK)[-1:]),
        loads=len(run_logs.find_markers(entries, run_logs.LOADED)),
        skipped=_compare_skips(run.name, skips, run_logs.sum_skips(earlier)),
    )
    return outcome, doubling


async def _read_journal(ports: Ports, run: str) -> list[str]:
    _, journal = await ports.tags.entries(run_logs.journal_tag(run))
    return [urls[0] for urls in reversed(journal)]


def _compare_skips(run: str, skips: Skips, earlier: Skips) -> Skipped | None:
    """Summarize what a run has skipped, and which of its files are new since an earlier run."""
    if not (skips.files or skips.records):
        return None
    new = sorted(set(skips.names).difference(earlier.names))
    names = new or skips.names
    ends = accumulate(len(name.encode()) + 2 for name in names)
    fitting = [name for name, end in zip(names, ends, strict=True) if end <= NAMES_BYTES_MAX]
    shown = fitting or ["..." + name[-NAMES_BYTES_MAX // 4 :] for name in names[:1]]
    new_files = max(len(new), skips.files - earlier.files)
    return Skipped(run, skips.files, skips.records, new_files, tuple(shown))


def classify_run(run: JobStatus) -> tuple[RunState, str]:
    """Return the state and the error of a run that has ended."""
    if run.status is JobPhase.READY:
        return RunState.DONE, ""
    if run.status is JobPhase.KILLED or run.error is None:
        return RunState.KILLED, "the run was killed"
    line = describe_last_frame(run.error.traceback)
    return RunState.FAILED, (run.error.message or "the run failed") + line


async def _may_be_applied(records: JobRecords, jobs: Jobs, append: TableAppend) -> bool:
    """Return True if a job's attempt to append to a table may have added rows."""
    record = await records.read(append.job) if append.job else None
    if record is None:
        return True
    if not record.digest:  # The end of the run has blocked the submission.
        return False
    if record.state is RecordState.ACTIVE:
        raise StillWriting
    try:
        job = await jobs.archived(append.job)
    except NoSuchJob:  # The job was purged.
        return True
    if job.status.status is JobPhase.READY or job.spec is None:  # A lost job has no spec.
        return True
    if append.is_database:
        return not _has_rolled_back(job)
    if is_tag(append.table):  # A coordinator changes the tag only for a job that ends as ready.
        return False
    return any(commit.opened for commit in job.status.stages[-1:])


def _has_rolled_back(job: ArchivedJob) -> bool:
    """Return True if a job's write to a database was certainly rolled back.

    That is certain only if the job made one attempt, and the database rejected it. Otherwise an
    attempt may have committed just before it lost its connection or its node.
    """
    error = job.status.error
    attempts = sum(group.count for group in job.errors or ())
    return attempts == 1 and error is not None and f"{BadQuery.__name__}:" in error.message
