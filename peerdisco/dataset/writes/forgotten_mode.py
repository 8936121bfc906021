"""Refuses a dataset's write without a `mode`, unless it creates its table or safely replaces it.

Next: `peerdisco/client/jobs/write_modes.py`, which other jobs use too.
"""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import JobError
from peerdisco.client.jobs.write_modes import check_guard, choose_guard
from peerdisco.client.steps.current import read_recorded
from peerdisco.dataset.plan.nodes import Node
from peerdisco.dataset.sources.listing import Listing
from peerdisco.dataset.writes.reloading import is_filtered_by_interval, list_whole_tables
from peerdisco.dataset.writes.request import Request
from peerdisco.errors import BadQuery, CommError
from peerdisco.spec.writing import output_guards
from peerdisco.spec.writing.write_target import WriteTarget


def check_write(cluster: Cluster, rows: Node, request: Request, listings: Sequence[Listing]) -> str:
    """Return the `output_guard` of a write, whose query has read the `listings` of its target.

    Raises BadQuery if it is already certain that the write is not safe.
    """
    target = request.target
    if any(listing.paths for listing in listings):
        raise _refuse(target, output_guards.READS_TARGET)

    def inspect() -> str:
        is_interval = is_filtered_by_interval(rows)
        guard = output_guards.ROWS if is_interval else choose_guard(list_whole_tables(rows))
        try:
            check_guard(cluster, target, guard, is_partitioned=bool(request.partition_by))
        except output_guards.Refusal as refusal:
            raise _refuse(target, str(refusal)) from None
        return guard

    # The answer is recorded, because a restarted run finds the rows that it has written since.
    return read_recorded("check a write without a mode", target.location, inspect)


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


def _refuse(target: WriteTarget, loss: str) -> BadQuery:
    return BadQuery(f"cannot write {target}: {loss}")
