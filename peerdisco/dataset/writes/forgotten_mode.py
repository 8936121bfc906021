"""Refuses a write without a `mode` that would erase a partition, appended rows or earlier loads.

Next: `peerdisco/spec/writing/output_guards.py`, whose rules the job's commit applies too.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from contextlib import contextmanager, suppress

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import BadInput, BadJob, JobError
from peerdisco.client.jobs.output import has_appended_record, parts_in
from peerdisco.client.steps.current import Steps, read_recorded
from peerdisco.client.tagging.tagnames import default_token
from peerdisco.dataset.plan.nodes import Node
from peerdisco.dataset.writes.reloading import is_filtered_by_interval
from peerdisco.dataset.writes.request import Request
from peerdisco.dataset.writes.table import Table
from peerdisco.errors import BadQuery, CommError
from peerdisco.spec.table_changes import REPLACE, REPLACING
from peerdisco.spec.writing import output_guards, write_summaries
from peerdisco.spec.writing.output_guards import parts_with_rows
from peerdisco.spec.writing.write_target import WriteTarget
from peerdisco.spec.writing.written_output import PARQUET, mark_of

_ACTION = "check a write without a mode"


def choose_guard(cluster: Cluster, rows: Node, request: Request) -> str:
    """Return the `output_guard` of a write without a mode, whose query does not read its target.

    Raises BadQuery if it is already certain that the write would erase rows.
    """
    if not Steps.current.may_read(_ACTION):
        return ""
    # The answer is recorded, because a restarted run finds the rows that it has written since.
    target = request.target.location
    return read_recorded(_ACTION, target, lambda: _inspect(cluster, rows, request))


@contextmanager
def reporting_refusal(cluster: Cluster, target: WriteTarget) -> Iterator[None]:
    """Raise BadQuery in place of the error of a job whose commit has refused to erase rows."""
    try:
        yield
    except Exception as error:  # An inline job raises the errors of its tasks as they are.
        _, refusal, rest = str(error).partition(output_guards.REFUSAL)
        if not refusal:
            raise
        failure = error if isinstance(error, JobError) else error.__cause__
        if isinstance(failure, JobError):
            with suppress(CommError):  # The job only keeps its temporary files in a folder.
                cluster.purge(failure.job)
        raise _refuse(target, refusal + rest.partition("\n")[0]) from None


def _inspect(cluster: Cluster, rows: Node, request: Request) -> str:
    target = request.target
    try:
        paths = list(parts_in(cluster, target))
    except (BadInput, BadJob):  # Perhaps only the nodes can list the folder.
        paths = []
    is_interval = is_filtered_by_interval(rows)
    if not paths:
        return output_guards.ROWS if is_interval else output_guards.TABLE
    if is_interval and _has_rows(cluster, target, paths):
        raise _refuse(target, output_guards.describe_interval_loss())
    if not parts_with_rows(paths):
        return ""
    if _has_appended_rows(cluster, target, paths):
        raise _refuse(target, output_guards.describe_append_loss())
    loss = output_guards.describe_partition_loss(paths, ())
    if loss and not request.partition_by:
        raise _refuse(target, loss)
    return output_guards.PARTITIONS if loss else output_guards.TABLE


def _refuse(target: WriteTarget, loss: str) -> BadQuery:
    return BadQuery(f"cannot write {target}: {loss}")


def _has_rows(cluster: Cluster, target: WriteTarget, paths: Collection[str]) -> bool:
    if not all(path.endswith(PARQUET) for path in paths):
        return True
    table = Table(cluster, target)
    return any(footer.num_rows for footer in table.footers(table.paths_with_rows))


def _has_appended_rows(cluster: Cluster, target: WriteTarget, paths: Collection[str]) -> bool:
    """Return True if rows were added to a table since a write last replaced it as a whole."""
    parts = parts_with_rows(paths)
    if not any(part.write for part in parts):
        return False
    if output_guards.has_appended_parts(paths):
        return True
    if not target.is_tag:
        return has_appended_record(target.location)
    rewrites = {part.mark for part in parts if part.write.startswith(REPLACING)}
    return _history_shows_append(cluster, target.tag, rewrites)


def _history_shows_append(cluster: Cluster, tag: str, rewrites: Collection[str]) -> bool:
    """Search a tag's history backwards for an append, up to the last replacement of its rows.

    `rewrites` contains the marks of jobs that may have written earlier rows of the table again.
    """
    events = cluster.tag_history(tag, token=default_token(write=False), complete=True).events
    restored_version = None
    is_undeleted = False
    for event in events:
        if restored_version is not None and event.version > restored_version:
            continue
        if event.what == "revert":
            restored_version = int(event.detail)
        elif event.what == "undelete":
            is_undeleted = True
        elif event.what == "delete" and not is_undeleted:
            return False
        elif event.entries and write_summaries.adds_rows(event.what, event.summary):
            return True
        elif event.what == REPLACE and not write_summaries.keeps_rows(event.summary):
            # The history does not name an inline job.
            is_rewrite = mark_of(event.job) in rewrites if event.job else bool(rewrites)
            if not is_rewrite:
                return False
    return False
