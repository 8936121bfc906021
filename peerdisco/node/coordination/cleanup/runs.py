"""Cleans up after a run, which is a job that executes a whole program.

This closes the run's journal, stops the jobs that it started, and performs the purges that were
deferred.
"""

from base64 import b64encode
from contextlib import suppress
from functools import partial

import msgspec

from peerdisco.node.coordination.catalog.fence import Fence
from peerdisco.node.coordination.catalog.job_records import JobRecords
from peerdisco.node.coordination.errors import JobUnreachable, NoSuchJob
from peerdisco.node.coordination.jobs import Jobs
from peerdisco.node.coordination.ports import Ports
from peerdisco.node.coordination.state.log_events import JobPhase
from peerdisco.node.coordination.state.record_messages import JobRecord, RecordState
from peerdisco.spec.reports import run_logs
from peerdisco_common.background import each
from peerdisco_common.rest.runs import PurgedJob
from peerdisco_common.rest.space import PURGES_MAX

SUMMARIES_MAX = 100
"""The maximum number of purged jobs for which a run keeps a summary. The newest are kept."""
_OUTCOMES = {JobPhase.READY: "done", JobPhase.DEAD: "failed"}


async def end_run(ports: Ports, jobs: Jobs, run: str, phase: JobPhase) -> None:
    """Clean up after a run (a job that executes a whole program) has ended.

    This marks the run's history as finished, and stops the jobs that the program submitted. It also
    deletes those jobs whose deletion was postponed while the program ran.

    The function is idempotent, and raises storage errors.
    """
    tag = run_logs.journal_tag(run)
    records = JobRecords(ports.registers)
    fence = await records.read_fence(run)
    if fence is None or not await ports.tags.exists(tag):
        return
    # After this append, no attempt can announce another job.
    await fence.write(partial(ports.tags.append, tag, [[run_logs.CLOSED]], unique=True, owner=run))
    entries = [urls[0] for urls in (await ports.tags.get(tag)).urls]
    purges: list[str] = []
    has_succeeded = phase is JobPhase.READY or (
        phase is JobPhase.DEAD and await has_program_succeeded(ports, run)
    )

    async def end_job(job: str) -> None:
        record = await records.read(job)
        if record is None:
            # The submission may still be in transit. Claiming the job's name makes it fail.
            record = await records.create(job, JobRecord(RecordState.PURGED, (), b""))
        if record.is_purge_due and record.state is not RecordState.PURGED:
            purges.append(job)
        elif record.state is RecordState.ACTIVE and not has_succeeded:
            with suppress(NoSuchJob):
                await jobs.kill(job, cause=f"because its run {run} has ended")

    try:
        newest_first = run_logs.find_markers(entries, run_logs.JOB)
        await each(newest_first, end_job)
        due = set(purges)
        await _keep_summaries(ports, jobs, run, [job for job in newest_first if job in due], fence)
        for start in range(0, len(purges), PURGES_MAX):
            await jobs.purge_all(purges[start : start + PURGES_MAX], has_run_ended=True)
    except JobUnreachable as error:
        raise TimeoutError(f"cannot end the jobs of the run {run}: {error}") from error


async def has_program_succeeded(ports: Ports, run: str) -> bool:
    """Return True if a run's program has exited with status 0, and so has completed its work.

    The run still fails if the program's files cannot be kept. Raises storage errors.
    """
    _, output = await ports.tags.entries(run_logs.output_tag(run))
    return any(urls[0] == f"{run_logs.EXIT}0" for urls in output)


async def _keep_summaries(
    ports: Ports, jobs: Jobs, run: str, names: list[str], fence: Fence
) -> None:
    """Save summaries of a program's jobs, so that the web UI can list them after a purge."""
    markers: list[list[str]] = []

    async def summarize(name: str) -> None:
        with suppress(NoSuchJob):
            job = await jobs.status(name)
            summary = PurgedJob(
                name=name,
                outcome=_OUTCOMES.get(job.status, ""),
                submitted_at=job.submitted,
                finished_at=job.ended,
            )
            markers.append([run_logs.PURGED + b64encode(msgspec.json.encode(summary)).decode()])

    await each(names[:SUMMARIES_MAX], summarize)
    if markers:
        tag = run_logs.journal_tag(run)
        await fence.write(partial(ports.tags.append, tag, markers, unique=True, owner=run), 2)
