"""The jobs of a write that first stores its new rows, and then applies them to the target."""

from collections.abc import Mapping
from contextlib import suppress
from typing import Any

import pyarrow as pa

from peerdisco.client.job import Job
from peerdisco.client.jobs.resumed_job import ended_job_spec
from peerdisco.client.jobs.traits import recorded_query_times
from peerdisco.client.resolve import Peer
from peerdisco.dataset.execution.finished import Result
from peerdisco.dataset.execution.running import Run
from peerdisco.dataset.plan.nodes import Node
from peerdisco.dataset.plan.query_times import find_times, restore_times
from peerdisco.errors import CommError
from peerdisco.messages import TableChange
from peerdisco.spec.job_names import PREFIX_CHARACTERS_MAX
from peerdisco.spec.job_options import Scope, accepted_by
from peerdisco.spec.wire_versions import Feature

SHARED_OPTIONS = ("peer", "show", *accepted_by(Scope.MERGE))
"""The options that apply to every job of a merge.

`max_failed_inputs` is excluded, because skipping a file during the rewrite would lose its rows.
The cluster's default for it is overridden for the same reason.
"""

_ROWS = "-rows"


class WriteJobs:
    """Submits the jobs of one upsert, `replace_where` write or database write.

    Each job records the failed jobs that this write resumes. The write therefore keeps its ID
    whichever job is resumed next, and the target applies the write only once.
    """

    def __init__(self, peer: Peer, mode: str, options: Mapping[str, Any]) -> None:
        self._peer = peer
        self._options = dict(options)
        self.cluster = Run(peer, options).cluster
        self.earlier: tuple[str, ...] = ()
        self.query_times: tuple[str, ...] = ()
        resumed = options.get("resume")
        name = getattr(resumed, "name", resumed)
        if name and isinstance(name, str):  # The first job explains any other value.
            spec = ended_job_spec(self.cluster, name)
            self.earlier = (*(spec.output_change or TableChange()).earlier, spec.name)
            self.query_times = recorded_query_times(spec)
            if not spec.name.partition("@")[0].endswith(_ROWS):
                self._options.update(resume=None, recompute_from=None)
        self.label = TableChange(mode, earlier=self.earlier, wire=Feature.SAFE_WRITES.since)

    def stage(self, rows: Node) -> Result:
        rows = restore_times(rows, self.query_times)
        self.query_times = find_times(rows)
        run = Run(self._peer, self._options | {"name": self.name(_ROWS)})
        return run.result(rows, output_change=self.label)

    def run(self, suffix: str = "") -> Run:
        options = {name: self._options.get(name) for name in SHARED_OPTIONS}
        if not options["runner"] and self.cluster.status().facts.max_failed_inputs:
            options["max_failed_inputs"] = 0
        return Run(self._peer, options | {"name": self.name(suffix)}, self.query_times)

    def compute(self, suffix: str, query: Node) -> pa.Table:
        result = self.run(suffix).result(query, output_change=self.label)
        table = result.rows().to_arrow()
        self.discard(result.job.name)
        return table

    def discard(self, job: str) -> None:
        if not self._options.get("runner"):
            with suppress(CommError):  # a job that is left over only takes space
                self.cluster.purge(job)

    def finish(self, job: Job, staged: Result) -> Job:
        """Return the last job of a write, which reports on the job that computed the new rows.

        That job is purged, unless it has bad records, counters or files, or `max_failed_inputs` is
        set.
        """
        status = staged.job.status()
        is_kept = status.bad_records or status.counters or status.files
        if is_kept or self._options.get("max_failed_inputs"):
            job._rows_job = staged.job  # noqa: SLF001 - Only writes need this.
        else:
            self.discard(staged.job.name)
        return job

    def name(self, suffix: str) -> str:
        name: str = self._options.get("name") or "dataset"
        return name[: PREFIX_CHARACTERS_MAX - len(suffix)] + suffix
