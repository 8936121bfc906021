"""The list of bad records that a job has skipped, and the warnings about what it has skipped."""

from peerdisco_common.plural import plural
from peerdisco_common.rest.bad_records import BadRecordList, BadRecordView
from peerdisco_common.rest.jobs import JobState, JobView


class BadRecords(list[BadRecordView]):
    """The first bad records that a job skipped. `total` counts all of the job's bad records."""

    def __init__(self, listing: BadRecordList) -> None:
        super().__init__(listing.records)
        self.total = listing.total


def skipping_warnings(job: JobView, *, has_command: bool) -> tuple[str, ...]:
    """Return a warning if a successful job has skipped bad records, and one for failed inputs."""
    skipped_tasks = sum(stage.skipped for stage in job.stages)
    if job.state is not JobState.READY or not (job.bad_records or skipped_tasks):
        return ()
    from peerdisco_common.display import bad_record_tally

    lacking = []
    if job.bad_records:
        command = f" or `peerdisco job bad-records {job.name}`" if has_command else ""
        lacking.append(f"{bad_record_tally(job)}; see job.bad_records(){command}")
    if skipped_tasks:
        tasks = plural(skipped_tasks, "failed task")
        lacking.append(f"the input of {tasks}, as max_failed_inputs allows; see job.events()")
    return tuple(f"WARNING: the results lack {what}" for what in lacking)
