"""Commits the rows of `read(..., not_in=table)` to that table, so that each file is loaded once.

A load is a merge that replaces the rows of the files that it has read. Usually there are none. If
another load has added the same files meanwhile, or if this load is repeated, the rows are therefore
not doubled. The rows are stored and checked first, because any step may have changed the columns
that name their files.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Any

import pyarrow as pa

from peerdisco.client.errors import BadJob
from peerdisco.client.job import Job
from peerdisco.client.resolve import Peer
from peerdisco.client.table_ids import table_id
from peerdisco.dataset.execution.skipped_files import run_on_whole_files
from peerdisco.dataset.plan.binding import build_node
from peerdisco.dataset.plan.nodes import Node, find_loads
from peerdisco.dataset.plan.python_steps import Union
from peerdisco.dataset.plan.sql_steps import Sort
from peerdisco.dataset.sources.deliveries import (
    COLUMNS,
    NAME,
    VERSION,
    Record,
)
from peerdisco.dataset.sources.items import items_source
from peerdisco.dataset.sql.engine import literal
from peerdisco.dataset.sql.expressions import Expression, expression
from peerdisco.dataset.tables.schemas import UNKNOWN, lowercase_names
from peerdisco.dataset.writes.committing import conflict
from peerdisco.dataset.writes.jobs import WriteJobs
from peerdisco.dataset.writes.matching import Compute, Match, aggregate
from peerdisco.dataset.writes.merging import Merge, read_staged
from peerdisco.dataset.writes.notices import warn_of_missing_columns
from peerdisco.dataset.writes.request import Request
from peerdisco.dataset.writes.table import Table
from peerdisco.errors import BadQuery
from peerdisco.spec.table_changes import APPEND, REPLACE_WHERE
from peerdisco.spec.writing.write_target import WriteTarget

NEARLY_ALL = 1 - 1e-9


def is_load(rows: Node, target: str, mode: str) -> bool:
    """Return True if a write adds new files to their table.

    Raises BadJob if the next `read` would not find the files of a write, and would double its rows.
    """
    tables = {load.table for load in find_loads(rows)}
    others = sorted(tables - {table_id(target)})
    if others and mode == APPEND:
        raise BadJob(
            f"the query reads the files that {others[0]} lacks, so every run could append the same "
            f"rows to {target}. Pass the same tag to not_in= and to write"
        )
    if len(others) < len(tables) and mode != APPEND:
        raise BadJob(
            f"the query reads only the files that {target} lacks, so the table must keep all its "
            "rows. Write it with mode='append'"
        )
    return len(others) < len(tables)


def load_files(rows: Node, peer: Peer, request: Request, options: Mapping[str, Any]) -> Job:
    """Add the rows of new files to a table, raising WriteConflict if another write interferes."""
    fraction_max = options.get("max_failed_inputs")
    query = rows
    if fraction_max:
        # The fraction applies to all files of the source, since the only new file may be the bad
        # one. The job itself needs just one input that succeeds.
        options = {**options, "max_failed_inputs": NEARLY_ALL}
        nothing = items_source(pa.table({NAME: pa.array([], pa.string())}), None, 1)
        query = build_node(Union(), rows, build_node(nothing.read, source=nothing))
    jobs = WriteJobs(peer, REPLACE_WHERE, options)
    table = Table(jobs.cluster, request.target)
    table.check_partitioning(request.partition_by or table.partition_by)
    if rows.schema is not None:
        _check_columns(rows.schema)
    staged, loads = run_on_whole_files(query, jobs.stage, fraction_max)
    versions = {file.name: file.version for load in loads for file in load.files.values()}
    replaced = {name: seen for load in loads for name, seen in load.replaced.items()}
    if not len(staged.rows()) and versions.keys().isdisjoint(replaced):
        return staged.job
    _check_columns(staged.schema)
    names = ", ".join(map(literal, versions)) or "NULL"
    condition = replace(expression(f"{NAME} IN ({names})"), shown="the files of the load")
    request = replace(request, mode=REPLACE_WHERE, condition=condition)
    order = rows.step if isinstance(rows.step, Sort) else None
    job = _FileMerge(jobs, request, table, staged, order).load(condition, versions, replaced)
    jobs.discard_staged(staged)
    return job


def read_record(
    table: Table, target: WriteTarget, paths: Sequence[str], compute: Compute
) -> Record:
    """Return the files whose rows are in some parts of a table."""
    if not paths:
        return {}
    if not lowercase_names(table.schema.names).issuperset(COLUMNS):
        raise BadQuery(
            f"{target} has rows, but not the columns {NAME} and {VERSION}, so it cannot tell which "
            "files it has. Load the files into a new tag"
        )
    source = table.source(paths, table.schema)
    record: dict[str, frozenset[str]] = {}
    for name, version in _list_files(build_node(source.read, source=source), compute):
        if name is not None:
            record[name] = record.get(name, frozenset()) | {version or ""}
    return record


def _list_files(rows: Node, compute: Compute) -> Iterator[tuple[str | None, str | None]]:
    names, versions, _ = compute(aggregate(rows, COLUMNS, {"rows": "count(*)"})).columns
    return zip(names.to_pylist(), versions.to_pylist(), strict=True)


def _check_columns(schema: pa.Schema) -> None:
    if UNKNOWN not in schema.names and not lowercase_names(schema.names).issuperset(COLUMNS):
        raise _refuse_rows(f"the rows lack the column {NAME} or {VERSION}")


def _refuse_rows(problem: str) -> BadQuery:
    return BadQuery(
        f"{problem}, so the next load could not tell which files the table has. Nothing was "
        f"written. Keep {NAME} and {VERSION} unchanged in every step, and among the keys of any "
        "group_by"
    )


class _FileMerge(Merge):
    """Replaces the rows of the files that a load has read."""

    def load(self, condition: Expression, versions: Mapping[str, str], replaced: Record) -> Job:
        """Commit the new rows, whose files have these `versions` and match `condition`.

        Besides the same versions, only those in `replaced` may be removed.
        """
        target = self._request.target
        compute = partial(self._jobs.compute, "-check")
        match = Match(read_staged(self._staged, self._schema, self._layout), condition)
        for name, version in _list_files(match.new_rows, compute):
            if name is None or version is None or versions.get(name) != version:
                raise _refuse_rows(f"a row names no file that was read: {(name, version)!r:.200}")
        rewritten, rows = self._plan_rows(match)
        for name, found in read_record(self._table, target, rewritten, compute).items():
            if name in versions and found - {versions[name], *replaced.get(name, ())}:
                raise conflict(target, f"another write has loaded another version of {name}")
        if self._new_rows:
            warn_of_missing_columns(target, self._layout, self._staged.schema)
        return self._commit(match, rewritten, rows, "")
