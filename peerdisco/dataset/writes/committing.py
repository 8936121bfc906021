"""Runs the job that changes a table, and reports conflicts with other writes.

Next: `execution/folders.py` for the tasks, and `peerdisco/spec/table_changes.py` for the commit.
"""

from collections.abc import Sequence
from contextlib import suppress

from msgspec.structs import replace

from peerdisco.client.errors import BadInput, JobError, WriteConflict
from peerdisco.client.job import Job
from peerdisco.client.jobs.output import committed_parts, parts_in
from peerdisco.dataset.execution.finished import Result
from peerdisco.dataset.execution.folders import Layout
from peerdisco.dataset.execution.running import Run
from peerdisco.dataset.plan.binding import build_node
from peerdisco.dataset.plan.nodes import Node
from peerdisco.dataset.plan.order import find_order_origin
from peerdisco.dataset.plan.partitions import Partition
from peerdisco.dataset.plan.sql_steps import Sort
from peerdisco.dataset.sources.listing import Listing
from peerdisco.dataset.writes.request import Request
from peerdisco.errors import BadQuery
from peerdisco.messages import TableChange, TableSnapshot
from peerdisco.spec.table_changes import (
    CONFLICT,
    REPLACE_PARTITIONS,
    Misfit,
    Write,
    parse_part_path,
)
from peerdisco.spec.wire_versions import Feature
from peerdisco.spec.writing.write_target import WriteTarget


def commit(
    run: Run, rows: Node, request: Request, layout: Layout | None, change: TableChange
) -> Result:
    """Run the job that writes the rows and commits the change to the target table.

    Raises WriteConflict if a concurrent write interferes, or any exception from `Run.result`.
    """
    # The version is part of a write's ID; see `spec/table_changes.py`.
    if change.snapshot or change.checked is not None or change.mode == REPLACE_PARTITIONS:
        change = replace(change, wire=Feature.SAFE_WRITES.since)
    target = request.target
    try:
        return run.result(rows, layout, **request.output_options, output_change=change)
    except Exception as error:  # an inline job raises the errors of its tasks as they are
        failure = error.__cause__ if isinstance(error.__cause__, JobError) else error
        message = failure.message if isinstance(failure, JobError) else str(failure)
        if CONFLICT not in message:
            lost = _removed_while_read(target, change.snapshot, str(failure))
            if not lost:
                raise
            message = conflict(target, f"{lost} was removed").message
        if isinstance(failure, JobError):
            raise WriteConflict(failure.job, message, failure.error) from None
        raise WriteConflict("", message) from None


def _removed_while_read(target: WriteTarget, snapshot: TableSnapshot | None, error: str) -> str:
    """Return the part file named in `error` if another write has deleted it, otherwise ""."""
    if snapshot is not None and not target.is_tag:
        with suppress(BadInput):
            removed = sorted(set(snapshot.listed).difference(committed_parts(target.location)))
            return next((path for path in removed if path.rpartition("/")[2] in error), "")
    return ""


def conflict(target: WriteTarget, difference: str) -> WriteConflict:
    """Build the WriteConflict error for a conflict that the client has detected."""
    return WriteConflict("", f"cannot write the output {target}: {Misfit(difference)}")


def build_snapshot(target: WriteTarget, listings: Sequence[Listing]) -> TableSnapshot | None:
    """Return a snapshot that lists the files that a query has read from its target table.

    Returns None if the query does not read that table.

    Raises WriteConflict if the target's columns have changed since the query was built.
    """
    # A query that also reads the current version uses an earlier one like any other source.
    listings = [listing for listing in listings if listing.version is None] or listings
    if not listings:
        return None
    for listing in listings:
        if listing.changed_columns:
            raise conflict(target, f"its columns differ: {listing.changed_columns}")
    in_any = frozenset.union(*(listing.paths for listing in listings))
    in_all = frozenset.intersection(*(listing.paths for listing in listings))
    return TableSnapshot(tuple(sorted(in_any)), tuple(sorted(in_any - in_all)))


def note_own_write(job: Job, request: Request, listings: Sequence[Listing]) -> None:
    """Record a write's new files in the persisted datasets from which it was computed.

    These datasets may then replace those files in a later write.

    Otherwise, their next write would conflict with this one. The files of other writes stay
    unknown to those datasets, and are still kept or cause a conflict.
    """
    read = frozenset().union(*(listing.paths for listing in listings))
    complete = [listing.known for listing in listings if listing.known and listing.paths == read]
    if not complete:
        return
    write = Write(job.name, TableChange(request.mode))
    present = {
        path: part
        for path in parts_in(job.cluster, request.target)
        if (part := parse_part_path(path))
    }
    own = {path: part for path, part in present.items() if part.mark == write.mark}
    if not own:  # Another write has already replaced these files.
        return
    earlier = {path: part.folder for path in read if (part := parse_part_path(path))}
    own_folders = {part.folder for part in own.values() if not part.keeps_columns}
    replaced = write.replaced(earlier.values(), own_folders)
    kept = {path for path, folder in earlier.items() if folder not in replaced}
    for known in complete:
        known.paths = frozenset(kept.union(own))


def add_partition_step(rows: Node, keys: tuple[str, ...]) -> Node:
    """Add a shuffle by the partition columns, turning a final sort into a per-file sort."""
    if not keys:
        return rows
    if isinstance(rows.step, Sort) and rows.step.count is None:
        return build_node(Partition(keys, rows.step.order), *rows.inputs)
    if isinstance(find_order_origin(rows).step, Sort):
        raise BadQuery(
            "partition_by would lose the order of an earlier sort: make a sort the last step "
            "before write, which orders the rows within each file"
        )
    return build_node(Partition(keys), rows)
