"""A query whose job has succeeded: where its rows are, and which schema they have."""

from functools import partial
from typing import NamedTuple

import pyarrow as pa

from peerdisco.client.cluster import Cluster
from peerdisco.client.job import Job
from peerdisco.client.jobs.side_results import findings_of, values_of_job
from peerdisco.client.results import ResultUrls
from peerdisco.dataset.execution.inference import Bindings
from peerdisco.dataset.plan.python_steps import Read
from peerdisco.dataset.plan.stages.lowering import PhysicalPlan
from peerdisco.dataset.results import KEPT_BYTES_MAX, Rows, StoredTables
from peerdisco.dataset.sources import decoding
from peerdisco.dataset.sources.source import Source, StoredRows
from peerdisco.dataset.sources.statistics import statistics_from_size
from peerdisco.dataset.sql.engine import planning_engine
from peerdisco.functions.readers import arrow_reader
from peerdisco.spec.writing.written_output import shown
from peerdisco_common.rest.jobs import JobView


class Result(NamedTuple):
    """A finished query: its job, the URLs of its stored rows, and their schema.

    `status` is the job's final status. `row_count` is the number of stored rows, or None if the
    status does not prove it.
    """

    job: Job
    status: JobView
    urls: ResultUrls
    schema: pa.Schema
    row_count: int | None = None

    def rows(self) -> Rows:
        """Return the stored rows, for the user to read."""
        last = self.status.stages[-1]
        is_small = 0 < last.bytes_out <= KEPT_BYTES_MAX and not last.reused
        return Rows(StoredTables(self.urls, self.schema, is_small), self.job, self.row_count)

    def source(self) -> Source:
        """Return a source from which another query can read the stored rows."""
        last = self.status.stages[-1]
        is_inline = self.job._inline_job is not None  # noqa: SLF001 - Only datasets need this.
        return Source(
            f"the result of {self.job.name}",
            self.urls,
            Read(decoding.tables, False, self.schema),
            arrow_reader,
            self.schema,
            is_files=False,
            statistics=statistics_from_size(last.bytes_out, last.records_out),
            stored_rows=StoredRows(self.job.name, is_inline),
        )


class _EndedJob(NamedTuple):
    """Stands in for a finished job, using its final status instead of sending requests."""

    cluster: Cluster
    final_status: JobView

    def status(self) -> JobView:
        return self.final_status


def build_result(
    job: Job, cluster: Cluster, status: JobView, plan: PhysicalPlan, target: str
) -> Result:
    """Build the `Result` of a finished job.

    The job's final `status` contains the column types that its tasks have inferred.
    """
    ended = _EndedJob(cluster, status)
    notes = partial(values_of_job, ended)
    schema_updates = partial(findings_of, ended)
    schema = Bindings(planning_engine(), [plan.root], notes, schema_updates).schema(plan.root)
    urls = ResultUrls(status.results, cluster, shown(target))
    last = status.stages[-1]
    # A task whose output was taken from another job may not report its number of rows.
    is_counted = last.records_out and not (last.reused or target)
    return Result(job, status, urls, schema, last.records_out if is_counted else None)
