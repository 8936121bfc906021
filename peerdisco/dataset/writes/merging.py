"""Upserts and `replace_where`: writes that replace single rows, by rewriting the parts with them.

A merge is a sequence of ordinary queries, of which only the last changes the table:

1. `NAME-rows` computes the new rows and stores them, so that the user's functions run once.
2. `NAME-check` checks them, and finds the range of their keys.
3. `NAME-find` reads the keys of the parts that folders and statistics cannot rule out.
4. `NAME` writes the new rows, and the other rows of the parts that contain a match.

A coordinator cannot read Parquet, so it refuses the commit if any part was added or removed in the
affected folders. The client then looks into those parts. If none can match, it repeats step 4.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any

import msgspec
import pyarrow as pa

from peerdisco.client.errors import WriteConflict
from peerdisco.client.job import Job
from peerdisco.client.jobs.resumed_job import ended_job_spec
from peerdisco.client.resolve import Peer
from peerdisco.client.warnings import warn
from peerdisco.dataflow.columns.folders import noted
from peerdisco.dataset.execution.folders import Layout
from peerdisco.dataset.execution.running import Result, Run
from peerdisco.dataset.plan.binding import node_of
from peerdisco.dataset.plan.nodes import Node, has_unseen
from peerdisco.dataset.plan.python_steps import Read, Union
from peerdisco.dataset.plan.sql_steps import Filter, Sort
from peerdisco.dataset.results import Rows
from peerdisco.dataset.sources import decoding
from peerdisco.dataset.sources.filenames import with_filename
from peerdisco.dataset.sources.listing import Listing
from peerdisco.dataset.sources.source import Source
from peerdisco.dataset.tables.evolution import fit_batches, missing_columns
from peerdisco.dataset.tables.schemas import HIDDEN, UNKNOWN, lowered
from peerdisco.dataset.writes.committing import commit, conflict, partitioned, snapshot_of
from peerdisco.dataset.writes.matching import Match, aggregate, match_condition, match_keys
from peerdisco.dataset.writes.notices import warn_of_missing_columns
from peerdisco.dataset.writes.request import Request
from peerdisco.dataset.writes.table import Table
from peerdisco.errors import BadQuery, CommError
from peerdisco.functions.readers import parquet_reader
from peerdisco.messages import TableChange, TableSnapshot
from peerdisco.spec.job_names import PREFIX_CHARACTERS_MAX
from peerdisco.spec.table_changes import in_partitions, parsed
from peerdisco.spec.wire_versions import Feature

COMMITS_MAX = 8
"""How often a merge tries to commit while other writes change unrelated parts."""
SHARED_OPTIONS = (
    *("peer", "show", "runner", "owner", "partitions", "split_size", "packages", "wheels"),
    *("memory", "labels", "max_cores", "priority", "backups", "retries", "resumable_for"),
)
"""The options that apply to all steps. With `max_failed_inputs`, a rewrite could lose old rows."""

_ROWS, _CHECK, _FIND = "-rows", "-check", "-find"
_FILE = HIDDEN + "file"


def merge(
    rows: Node,
    peer: Peer,
    request: Request,
    options: Mapping[str, Any],
    listings: Sequence[Listing],
) -> Job:
    """Run an upsert or a `replace_where`. Raises BadJob, BadQuery and WriteConflict."""
    jobs = _Jobs(peer, request.mode, options)
    read = snapshot_of(request.target, [one for one in listings if one.version is None])
    table = Table(jobs.cluster, request.target)
    table.check_partitioning(request.partition_by or table.partition_by)
    if rows.schema is not None and not has_unseen(rows):  # report mistakes before any work
        _new_schema(request, table.plan_change(request, rows.schema)[0], rows.schema)
    staged = jobs.stage(rows)
    if UNKNOWN in staged.schema.names and not table.paths_with_rows:
        if not table.parts:
            warn(f"{request.target} does not exist, so no rows were removed. Check its name")
        return staged.job  # there are no rows to add or remove, and no columns to create
    order = rows.step if isinstance(rows.step, Sort) else None
    job = _Merge(jobs, request, table, staged, order).run(read)
    status = staged.job.status()
    if not (status.bad_records or status.counters or options.get("max_failed_inputs")):
        jobs.discard(staged.job.name)
    return job


def _new_schema(request: Request, layout: Layout, rows: pa.Schema) -> pa.Schema:
    """Check the columns of the new rows, and return the table's schema after the write."""
    schema, _ = noted(layout.note(rows, has_rows=False))
    if UNKNOWN in rows.names and not layout.target:
        return schema
    if request.condition is not None:
        node_of(Filter(request.condition), node_of(Read(decoding.tables, False, schema)))
    elif missing := missing_columns(schema, rows):
        names = ", ".join(map(repr, missing))
        raise BadQuery(
            f"an upsert replaces whole rows, but the new rows lack {names}. "
            "Nothing was written. Add the missing columns, for example by a join with the table"
        )
    for name in request.key:
        if name.lower() not in lowered(schema.names):
            raise BadQuery(f"the key {name!r} is no column. There are {', '.join(schema.names)}")
    return schema


class _Jobs:
    """Submits the jobs of one merge.

    Each job records the failed jobs that the merge resumes. Whichever of them is resumed next, the
    write keeps its id, and so the tag applies it only once.
    """

    def __init__(self, peer: Peer, mode: str, options: Mapping[str, Any]) -> None:
        self._peer = peer
        self._options = dict(options)
        self.cluster = Run(peer, options).cluster
        self.earlier: tuple[str, ...] = ()
        if resumed := options.get("resume"):
            spec = ended_job_spec(self.cluster, getattr(resumed, "name", resumed))
            self.earlier = (*(spec.output_change or TableChange()).earlier, spec.name)
            if not spec.name.partition("@")[0].endswith(_ROWS):
                self._options.update(resume=None, recompute_from=None)
        self._label = TableChange(mode, earlier=self.earlier, wire=Feature.SAFE_WRITES.since)

    def stage(self, rows: Node) -> Result:
        run = Run(self._peer, self._options | {"name": self._name(_ROWS)})
        return run.result(rows, output_change=self._label)

    def run(self, suffix: str = "") -> Run:
        options = {name: self._options.get(name) for name in SHARED_OPTIONS}
        return Run(self._peer, options | {"name": self._name(suffix)})

    def compute(self, suffix: str, query: Node) -> pa.Table:
        result = self.run(suffix).result(query, output_change=self._label)
        found = Rows(result.urls, result.schema, result.job).to_arrow()
        self.discard(result.job.name)
        return found

    def discard(self, job: str) -> None:
        if not self._options.get("runner"):
            with suppress(CommError):  # a job that is left over only takes space
                self.cluster.purge(job)

    def _name(self, suffix: str) -> str:
        name: str = self._options.get("name") or "dataset"
        return name[: PREFIX_CHARACTERS_MAX - len(suffix)] + suffix


class _Merge:
    """Merges the stored new rows into the version of the table at which the write began."""

    def __init__(
        self, jobs: _Jobs, request: Request, table: Table, staged: Result, order: Sort | None
    ) -> None:
        self._jobs, self._request, self._table = jobs, request, table
        self._staged, self._order = staged, order
        self._layout, self._change = table.plan_change(request, staged.schema)
        self._schema = _new_schema(request, self._layout, staged.schema)

    def run(self, read: TableSnapshot | None) -> Job:
        """Commit the merge. `read` is what the query for the new rows has listed of the table."""
        table = self._table
        match = self._check_new_rows()
        if read is not None:
            changed = set(read.listed).symmetric_difference(table.parts).union(read.partly_listed)
            self._check_unrelated(match, table, changed)
        rewritten, rows = self._plan_rows(match)
        tries = 1
        while True:
            snapshot = TableSnapshot(tuple(table.parts), (), rewritten, match.folders(table))
            change = msgspec.structs.replace(
                self._change, earlier=self._jobs.earlier, snapshot=snapshot
            )
            try:
                return commit(self._jobs.run(), rows, self._request, self._layout, change).job
            except WriteConflict as refusal:
                current = Table(self._jobs.cluster, self._request.target)
                if tries == COMMITS_MAX or not self._may_repeat(match, table, current):
                    raise
                self._jobs.discard(refusal.job)
            table = current
            tries += 1

    def _check_new_rows(self) -> Match:
        request = self._request
        warn_of_missing_columns(request.target, self._layout, self._staged.schema)
        read = Read(partial(fit_batches, self._schema, self._layout.evolution), False, self._schema)
        new_rows = node_of(
            read, source=replace(self._staged.source(), read=read, schema=self._schema)
        )
        compute = partial(self._jobs.compute, _CHECK)
        if request.condition is None:
            return match_keys(new_rows, request.key, compute)
        return match_condition(new_rows, request.condition, compute)

    def _plan_rows(self, match: Match) -> tuple[tuple[str, ...], Node]:
        """Return the parts to remove, and the query for the rows that take their place."""
        paths = match.candidates(self._table, self._table.paths_with_rows)
        rows = match.new_rows
        if not match.takes_whole_parts(self._table) and (paths := self._find(match, paths)):
            source = self._source(paths)
            rows = node_of(
                Union(), match.others(node_of(source.read, source=source)), replace(rows)
            )
        if self._order is not None:
            rows = node_of(self._order, rows)
        return tuple(paths), partitioned(rows, self._layout.partition_by)

    def _find(self, match: Match, paths: Sequence[str]) -> list[str]:
        """Return those parts that do contain a match."""
        if not paths:
            return []
        source = with_filename(self._source(paths), _FILE)
        matches = match.matching(node_of(source.read, source=source))
        found = self._jobs.compute(_FIND, aggregate(matches, (_FILE,), {"rows": "count(*)"}))
        names = {file.rpartition("/")[2] for file in found[_FILE].to_pylist()}
        return [path for path in paths if path.rpartition("/")[2] in names]

    def _source(self, paths: Sequence[str]) -> Source:
        """Return a source that reads some parts with the table's new schema."""
        partition_by = self._table.partition_by
        return Source(
            self._request.target,
            [self._table.files[path].given for path in paths],
            Read(decoding.tables, False, self._schema),
            partial(parquet_reader, text_partitions=partition_by, allow_missing_columns=True),
            self._schema,
            stored=pa.schema(field for field in self._schema if field.name not in partition_by),
            selects=True,
            is_stored=True,
        )

    def _check_unrelated(self, match: Match, table: Table, changed: set[str]) -> None:
        """Raise WriteConflict if parts that changed after the query's `read` might match."""
        parts = {path: part for path in sorted(changed) if (part := parsed(path))}
        folders = in_partitions(
            (part.folder for part in parts.values()), ["/".join(match.folders(table))]
        )
        paths = [path for path, part in parts.items() if part.folder in folders]
        for path in paths:
            if path not in table.parts and not parts[path].keeps_columns:
                raise conflict(self._request.target, f"{path} was removed")
        for path in match.candidates(table, sorted(set(paths) & set(table.paths_with_rows))):
            raise conflict(
                self._request.target, f"{path} was added, which might contain matching rows"
            )

    def _may_repeat(self, match: Match, before: Table, after: Table) -> bool:
        """Return True if the table has changed, but only in parts that cannot match."""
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
