"""What a client shows of the records that a job has skipped."""

from __future__ import annotations

from peerdisco_common.rest.bad_records import BadRecordList, BadRecordView
from peerdisco_common.rest.jobs import JobState, JobView


class BadRecords(list[BadRecordView]):
    """The first bad records of a job; `total` is the number of all."""

    def __init__(self, found: BadRecordList) -> None:
        super().__init__(found.records)
        self.total = found.total


def skipping_warnings(job: JobView, *, has_command: bool) -> tuple[str, ...]:
    """The warning for a job that has succeeded without some records, if it has."""
    if job.state is not JobState.READY or not job.bad_records:
        return ()
    from peerdisco_common.display import bad_record_tally

    command = f" or `peerdisco job bad-records {job.name}`" if has_command else ""
    return (f"WARNING: the results lack {bad_record_tally(job)}; see job.bad_records(){command}",)
