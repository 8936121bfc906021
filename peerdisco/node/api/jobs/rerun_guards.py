"""The rules that keep the rerun of a job from doubling rows, or from erasing newer rows."""

from collections.abc import Collection
from contextlib import suppress
from itertools import chain

from peerdisco.messages import JobSpec, TableChange
from peerdisco.node.coordination import NoSuchJob
from peerdisco.node.coordination.jobs import Jobs
from peerdisco.node.schedules.store import ScheduleStore
from peerdisco.spec.reports import run_logs
from peerdisco.spec.table_changes import APPEND
from peerdisco.spec.writing.written_output import is_tag, shown
from peerdisco_common.display import moment
from peerdisco_common.rest import errors
from peerdisco_common.urls import tag_name
from peerdisco_dht import NoSuchTag, Tags
from peerdisco_dht.tags.head import DETAIL_CHARACTERS_MAX

JOBS_CHECKED_MAX = 100
"""How many of a run's jobs are examined for the tables that they replace. The newest are chosen."""


class RerunGuards:
    """Checks a job before it runs again. The methods raise the errors of jobs and of storage."""

    def __init__(self, jobs: Jobs, tags: Tags, schedules: ScheduleStore) -> None:
        self._jobs = jobs
        self._tags = tags
        self._schedules = schedules

    async def check_schedule(self, spec: JobSpec) -> None:
        """Raise Conflict for a scheduled run, and for a job by which such a run writes a table."""
        run = spec.run
        if spec.parent_run and (spec.output or spec.output_change):
            with suppress(NoSuchJob):
                run = (await self._jobs.status(spec.parent_run)).run
        schedule = run and run.schedule and (await self._schedules.read()).get(run.schedule)
        if run and schedule and not schedule.is_removed:
            raise errors.Conflict(
                f"cannot run {spec.name} again: it belongs to the schedule {run.schedule}, which "
                "would not know of the rerun, so the same rows could be loaded twice. Use "
                f"`peerdisco schedule trigger {run.schedule}`, which is Run now on the schedule's "
                "page. To repeat an interval that is already loaded, use `peerdisco schedule "
                "backfill`"
            )

    async def check_tables(self, spec: JobSpec) -> None:
        """Raise Unconfirmed if a job or a run's jobs would replace rows that were written later."""
        writers = [spec]
        if spec.run:
            _, journal = await self._tags.entries(run_logs.journal_tag(spec.name))
            for name in run_logs.find_markers(chain(*journal), run_logs.JOB)[:JOBS_CHECKED_MAX]:
                with suppress(NoSuchJob):
                    writers.append((await self._jobs.archived(name)).spec or spec)
        since = (await self._jobs.status(spec.name)).submitted
        own = {writer.name[:DETAIL_CHARACTERS_MAX] for writer in writers}
        # The commit of a write that has read its table detects any conflict, unless a program
        # reads the table again.
        unchecked = (one for one in writers if spec.run or not _get_change(one).snapshot)
        tables = dict.fromkeys(filter(None, map(_find_replaced_table, unchecked)))
        if any(changes := [await self._describe_change(table, own, since) for table in tables]):
            raise errors.Unconfirmed(
                f"Running {spec.name} again would replace {'; and '.join(filter(None, changes))}."
            )

    async def _describe_change(self, table: str, own: Collection[str], since: float) -> str:
        """Describe the last change of a table after that of the `own` jobs, or else return ""."""
        if not is_tag(table):
            return f"rows of {shown(table)}, which keeps no history and may have changed since"
        with suppress(NoSuchTag):
            events = (await self._tags.history(tag_name(table))).events
            changes = [event for event in events if event.entries or event.removed]
            is_later = any(event.at > since or event.detail in own for event in changes)
            if is_later and (last := changes[0]).detail not in own and events[0].what != "delete":
                return f"rows of {table}, which {last.by} changed at {moment(last.at)} UTC"
        return ""


def _get_change(spec: JobSpec) -> TableChange:
    return spec.output_change or TableChange()


def _find_replaced_table(spec: JobSpec) -> str:
    """Return the table whose rows a job replaces, or "" if there is none."""
    change = _get_change(spec)
    return "" if change.mode == APPEND else change.database_table or spec.output
