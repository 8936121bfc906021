"""The list of bad records that a job has skipped, and the warning about them."""

from __future__ import annotations

from peerdisco_common.rest.bad_records import BadRecordList, BadRecordView
from peerdisco_common.rest.jobs import JobState, JobView


class BadRecords(list[BadRecordView]):
    """The first bad records that a job skipped. `total` counts all of the job's bad records."""

    def __init__(self, listing: BadRecordList) -> None:
        super().__init__(listing.records)
        self.total = listing.total


def skipping_warnings(job: JobView, *, has_command: bool) -> tuple[str, ...]:
    """Return a warning if the job succeeded but skipped bad records, or else an empty tuple."""
    if job.state is not JobState.READY or not job.bad_records:
        return ()
    from peerdisco_common.display import bad_record_tally

    command = f" or `peerdisco job bad-records {job.name}`" if has_command else ""
    return (f"WARNING: the results lack {bad_record_tally(job)}; see job.bad_records(){command}",)
