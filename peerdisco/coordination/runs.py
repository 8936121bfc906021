"""Cleans up after a run: stops its attempts and its jobs, and applies the purges that waited."""

from __future__ import annotations

from contextlib import suppress

from peerdisco.coordination.catalog.job_records import JobRecords
from peerdisco.coordination.errors import JobUnreachable, NoSuchJob
from peerdisco.coordination.jobs import Jobs
from peerdisco.coordination.ports import Ports
from peerdisco.coordination.state.log_events import JobPhase
from peerdisco.coordination.state.messages import JobRecord, RecordState
from peerdisco.spec import run_logs
from peerdisco_common.background import each
from peerdisco_common.rest.space import PURGES_MAX


async def end_run(ports: Ports, jobs: Jobs, run: str, phase: JobPhase) -> None:
    """Clean up after a run that has ended. This is idempotent, and raises storage failures."""
    tag = run_logs.journal_tag(run)
    if not await ports.tags.exists(tag):
        return
    # After this append, no attempt can announce another job.
    await ports.tags.append(tag, [[run_logs.CLOSED]], unique=True, owner=run)
    entries = [urls[0] for urls in (await ports.tags.get(tag)).urls]
    records = JobRecords(ports.registers)
    purges: list[str] = []

    async def end_job(job: str) -> None:
        record = await records.read(job)
        if record is None:
            # The submission may still be in transit. Taking its name makes it fail.
            record = await records.create(job, JobRecord(RecordState.PURGED, (), b""))
        if record.is_purge_due and record.state is not RecordState.PURGED:
            purges.append(job)
        elif record.state is RecordState.ACTIVE and phase is not JobPhase.READY:
            with suppress(NoSuchJob):
                await jobs.kill(job, cause=f"because its run {run} has ended")

    try:
        await each(run_logs.find_markers(entries, run_logs.JOB), end_job)
        for start in range(0, len(purges), PURGES_MAX):
            await jobs.purge_all(purges[start : start + PURGES_MAX], has_run_ended=True)
    except JobUnreachable as error:
        raise TimeoutError(f"cannot end the jobs of the run {run}: {error}") from error
