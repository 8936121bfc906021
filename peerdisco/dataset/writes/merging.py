"""Upserts and `replace_where`, which replace rows by rewriting the files that contain them.

A merge is a sequence of ordinary queries, of which only the last changes the table:

1. `NAME-rows` computes the new rows and stores them, so that the user's functions run once.
2. `NAME-check` checks them, and finds the range of their keys.
3. `NAME-find` reads the keys of the parts that folders and statistics cannot rule out.
4. `NAME` writes the new rows, and the other rows of the parts that contain a match.

A coordinator cannot read Parquet, so it refuses the commit if any part was added or removed in the
affected folders. The client then looks into those parts. If none can match, it repeats step 4.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any

import msgspec
import pyarrow as pa

from peerdisco.client.errors import BadJob, WriteConflict
from peerdisco.client.job import Job
from peerdisco.client.resolve import Peer
from peerdisco.client.warnings import warn
from peerdisco.dataflow.columns.folders import decode_note
from peerdisco.dataset.building import build_read
from peerdisco.dataset.execution.finished import Result
from peerdisco.dataset.execution.folders import Layout
from peerdisco.dataset.plan.binding import build_node
from peerdisco.dataset.plan.nodes import Node, has_unsampled_column
from peerdisco.dataset.plan.python_steps import Read, Union
from peerdisco.dataset.plan.sql_steps import Filter, Sort
from peerdisco.dataset.sources import decoding
from peerdisco.dataset.sources.filenames import with_filename
from peerdisco.dataset.sources.listing import Listing
from peerdisco.dataset.sources.source import Source
from peerdisco.dataset.sql.time_comparisons import find_interval_column, is_unbounded_interval
from peerdisco.dataset.tables.evolution import fit_batches, missing_columns
from peerdisco.dataset.tables.schemas import HIDDEN, UNKNOWN, lowercase_names
from peerdisco.dataset.writes import reloading
from peerdisco.dataset.writes.committing import add_partition_step, build_snapshot, commit, conflict
from peerdisco.dataset.writes.first_load import check_history_is_kept, first_load_suffix
from peerdisco.dataset.writes.jobs import WriteJobs
from peerdisco.dataset.writes.matching import Match, aggregate, match_condition, match_keys
from peerdisco.dataset.writes.notices import warn_of_missing_columns
from peerdisco.dataset.writes.request import Request
from peerdisco.dataset.writes.table import Table
from peerdisco.errors import BadQuery
from peerdisco.messages import TableSnapshot
from peerdisco.spec.table_changes import in_partitions, parse_part_path

COMMITS_MAX = 8
"""The maximum number of commit attempts while other writes are changing unrelated files."""

_CHECK = "-check"
_FIND = "-find"
_FILE = HIDDEN + "file"


def merge(
    rows: Node,
    peer: Peer,
    request: Request,
    options: Mapping[str, Any],
    listings: Sequence[Listing],
) -> Job:
    """Run an upsert or `replace_where` write, raising WriteConflict if another write interferes."""
    jobs = WriteJobs(peer, request.mode, options)
    read = build_snapshot(
        request.target, [listing for listing in listings if listing.version is None]
    )
    table = Table(jobs.cluster, request.target)
    table.check_partitioning(request.partition_by or table.partition_by)
    # Report mistakes before running any job.
    if rows.schema is not None and not has_unsampled_column(rows):
        _new_schema(request, table.plan_change(request, rows.schema)[0], rows.schema)
    staged = jobs.stage(rows)
    if UNKNOWN in staged.schema.names and not table.paths_with_rows:
        if not table.parts:
            warn(f"{request.target} does not exist, so no rows were removed. Check its name")
        return staged.job  # there are no rows to add or remove, and no columns to create
    order = rows.step if isinstance(rows.step, Sort) else None
    job = Merge(jobs, request, table, staged, order).run(read, rows)
    return jobs.finish(job, staged)


def read_staged(staged: Result, schema: pa.Schema, layout: Layout) -> Node:
    """Return a query for the stored new rows, converted to the table's new schema."""
    read = Read(partial(fit_batches, schema, layout.evolution), False, schema)
    return build_node(read, source=replace(staged.source(), read=read, schema=schema))


def _new_schema(request: Request, layout: Layout, rows: pa.Schema) -> pa.Schema:
    """Check the columns of the new rows, and return the table's schema after the write."""
    schema, _ = decode_note(layout.note(rows, has_rows=False))
    if UNKNOWN in rows.names and not layout.target:
        return schema
    if request.condition is not None:
        build_node(Filter(request.condition), build_node(Read(decoding.tables, False, schema)))
    elif missing := missing_columns(schema, rows):
        names = ", ".join(map(repr, missing))
        raise BadQuery(
            f"an upsert replaces whole rows, but the new rows lack {names}. "
            "Nothing was written. Add the missing columns, for example by a join with the table"
        )
    for name in request.key:
        if name.lower() not in lowercase_names(schema.names):
            raise BadQuery(
                f"the key {name!r} is no column of the rows. The columns are "
                f"{', '.join(schema.names)}"
            )
    return schema


class Merge:
    """Applies an upsert or `replace_where` write to a table.

    The new rows are already stored in `staged`. They are merged into the table version that was
    current when the write began.
    """

    def __init__(
        self, jobs: WriteJobs, request: Request, table: Table, staged: Result, order: Sort | None
    ) -> None:
        self._jobs = jobs
        self._request = request
        self._table = table
        self._staged = staged
        self._order = order
        self._layout, self._change = table.plan_change(request, staged.schema)
        self._schema = _new_schema(request, self._layout, staged.schema)
        self._new_rows = len(staged.rows())
        self._replaced_rows: int | None = None
        """The number of rows that match, for the history of a tag."""

    def run(self, read: TableSnapshot | None, query: Node) -> Job:
        """Commit the merge, retrying after conflicts with unrelated writes.

        `read` lists the target's files that `query`, the query for the new rows, has read, if any.
        """
        table = self._table
        match = self._check_new_rows()
        if read is not None:
            changed = set(read.listed).symmetric_difference(table.parts).union(read.partly_listed)
            self._check_unrelated(match, table, changed)
        rewritten, rows = self._plan_rows(match)
        suffix = ""
        if is_unbounded_interval(match.condition):
            matching = (table.parts[path] for path in rewritten)
            check_history_is_kept(self._jobs.cluster, self._request.target, matching)
            suffix = first_load_suffix()
        is_load = self._request.condition is not None and reloading.is_guarded_load(self._request)
        removed = self._check_load(match, rewritten, query) if is_load else None
        job = self._commit(match, rewritten, rows, suffix)
        if removed is not None:
            reloading.report_load(self._request, job.name, removed, self._new_rows)
        copied = () if match.takes_whole_parts(table) else rewritten
        if read is None and reloading.has_only_own_rows(table.parts[path] for path in copied):
            reloading.note_own_rows(job.name)
        return job

    def _check_load(self, match: Match, paths: Sequence[str], query: Node) -> int | None:
        """Count the rows that the load of an interval removes, or raise BadQuery if it must not.

        Returns None if the write is only a deletion.
        """
        request = self._request
        column = find_interval_column(request.condition)
        has_rows = self._new_rows > 0
        is_load = column or has_rows or reloading.is_filtered_by_interval(query)
        if not paths:
            return 0 if is_load else None
        old_rows = match.matching(build_read(self._source(paths)))
        compute = partial(self._jobs.compute, _CHECK)
        if column:
            return reloading.check_counts(request, column, old_rows, match.new_rows, compute)
        if not (is_load or reloading.is_empty_load(match.condition, old_rows, compute)):
            return None
        parts = [self._table.parts[path] for path in paths]
        return reloading.check_rows_are_own(request, parts, old_rows, compute)

    def _commit(self, match: Match, rewritten: tuple[str, ...], rows: Node, suffix: str) -> Job:
        table = self._table
        tries = 1
        while True:
            snapshot = TableSnapshot(tuple(table.parts), (), rewritten, match.folders(table))
            change = msgspec.structs.replace(
                self._change,
                earlier=self._jobs.earlier,
                snapshot=snapshot,
                new_rows=self._new_rows,
                replaced_rows=self._replaced_rows,
            )
            try:
                run = self._jobs.run(suffix)
                return commit(run, rows, self._request, self._layout, change).job
            except WriteConflict as error:
                current = Table(self._jobs.cluster, self._request.target)
                if tries == COMMITS_MAX or not self._may_repeat(match, table, current):
                    raise
                self._jobs.discard(error.job)
            table = current
            tries += 1

    def _check_new_rows(self) -> Match:
        request = self._request
        warn_of_missing_columns(request.target, self._layout, self._staged.schema)
        new_rows = read_staged(self._staged, self._schema, self._layout)
        compute = partial(self._jobs.compute, _CHECK)
        if request.condition is None:
            return match_keys(new_rows, request.key, compute)
        return match_condition(new_rows, request.condition, compute)

    def _plan_rows(self, match: Match) -> tuple[tuple[str, ...], Node]:
        """Return the part files to remove, and the query for the rows that replace them."""
        paths = match.candidates(self._table, self._table.paths_with_rows)
        rows = match.new_rows
        if match.takes_whole_parts(self._table):
            self._replaced_rows = self._count_rows(paths)
        else:
            paths = self._find(match, paths)
            if paths:
                self._check_columns(paths)
                kept_rows = match.others(build_read(self._source(paths)))
                rows = build_node(Union(), kept_rows, replace(rows))
        if self._order is not None:
            rows = build_node(self._order, rows)
        return tuple(paths), add_partition_step(rows, self._layout.partition_by)

    def _count_rows(self, paths: Sequence[str]) -> int | None:
        """Count the rows in the given files of a tag, for the tag's history.

        Returns None for a folder, which has no history, and if the files are already gone.
        """
        if self._request.target.is_tag:
            with suppress(BadJob):  # A restarted run may have removed the parts already.
                return sum(int(footer.num_rows) for footer in self._table.footers(paths))
        return None

    def _check_columns(self, paths: Sequence[str]) -> None:
        """Raise BadQuery if rewriting one of these parts would drop a column."""
        known = lowercase_names(self._schema.names)
        for path, footer in zip(paths, self._table.footers(paths), strict=True):
            names = footer.schema.to_arrow_schema().names
            if extra := [name for name in names if name.lower() not in known]:
                raise BadQuery(
                    f"{path} has the column {extra[0]!r}, which is not in the schema of "
                    f"{self._request.target} and would be lost. Nothing was written. Read the "
                    "whole table, and write it back with mode='replace' first"
                )

    def _find(self, match: Match, paths: Sequence[str]) -> list[str]:
        """Scan the candidate files, and return those that really contain a matching row."""
        self._replaced_rows = 0
        if not paths:
            return []
        matches = match.matching(build_read(with_filename(self._source(paths), _FILE)))
        counts = self._jobs.compute(_FIND, aggregate(matches, (_FILE,), {"rows": "count(*)"}))
        self._replaced_rows = sum(counts["rows"].to_pylist())
        names = {file.rpartition("/")[2] for file in counts[_FILE].to_pylist()}
        return [path for path in paths if path.rpartition("/")[2] in names]

    def _source(self, paths: Sequence[str]) -> Source:
        """Return a source that reads the given part files with the table's new schema."""
        return self._table.source(paths, self._schema)

    def _check_unrelated(self, match: Match, table: Table, changed: set[str]) -> None:
        """Raise WriteConflict if a concurrent write may have changed the rows to replace.

        `changed` contains the files that were added or removed since the query read the table.
        """
        parts = {path: part for path in sorted(changed) if (part := parse_part_path(path))}
        folders = in_partitions(
            (part.folder for part in parts.values()), ["/".join(match.folders(table))]
        )
        paths = [path for path, part in parts.items() if part.folder in folders]
        for path in paths:
            if path not in table.parts and not parts[path].keeps_columns:
                raise conflict(self._request.target, f"{path} was removed")
        for path in match.candidates(table, sorted(set(paths) & set(table.paths_with_rows))):
            raise conflict(
                self._request.target,
                f"another write added {path}, which might contain rows that this write must "
                "replace",
            )

    def _may_repeat(self, match: Match, before: Table, after: Table) -> bool:
        """Return True if the merge can safely be retried after a write conflict.

        A retry is safe if the concurrent writes changed only files without any rows to replace.
        """
        if (after.schema, after.partition_by) not in (
            (before.schema, before.partition_by),
            (self._schema, self._layout.partition_by),
        ):
            return False
        removed = [path for path in before.paths_with_rows if path not in after.parts]
        added = [path for path in after.paths_with_rows if path not in before.parts]
        if not (removed or added):
            return False
        return not (match.candidates(before, removed) or match.candidates(after, added))
