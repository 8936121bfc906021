"""Commits the rows of `read(..., not_in=table)` to that table, so that each file is loaded once.

A load is a merge, whose condition selects the rows of the files that it has read. Only changed
files may have such rows, so a load fails if another write has added one of its files meanwhile. The
new rows are stored and checked first, because any step may have changed the columns that name their
files.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Any

import pyarrow as pa

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import BadJob
from peerdisco.client.job import Job
from peerdisco.client.jobs.receipts import Receipt
from peerdisco.client.resolve import Peer
from peerdisco.client.table_ids import table_id
from peerdisco.dataset.building import add_schema_step, build_read
from peerdisco.dataset.execution.finished import Result
from peerdisco.dataset.execution.running import pin_listings
from peerdisco.dataset.execution.skipped_files import run_on_whole_files
from peerdisco.dataset.file_choice import refuse_repeated
from peerdisco.dataset.plan.binding import build_node
from peerdisco.dataset.plan.nodes import Node, find_loads, is_idle_load, walk
from peerdisco.dataset.plan.python_steps import Limit, Union
from peerdisco.dataset.plan.sql_steps import Sort
from peerdisco.dataset.sources.deliveries import (
    COLUMNS,
    NAME,
    NEW,
    VERSION,
    Load,
    Record,
    split_version,
)
from peerdisco.dataset.sources.items import items_source
from peerdisco.dataset.sql.engine import literal
from peerdisco.dataset.sql.expressions import expression
from peerdisco.dataset.tables.schemas import UNKNOWN, lowercase_names
from peerdisco.dataset.writes.committing import conflict
from peerdisco.dataset.writes.jobs import WriteJobs
from peerdisco.dataset.writes.matching import Compute, Match, aggregate
from peerdisco.dataset.writes.merging import Merge, read_staged
from peerdisco.dataset.writes.notices import warn_of_missing_columns
from peerdisco.dataset.writes.reloading import report_load
from peerdisco.dataset.writes.request import Request
from peerdisco.dataset.writes.table import Table
from peerdisco.errors import BadQuery
from peerdisco.spec.amounts import share
from peerdisco.spec.job_options import BadOption
from peerdisco.spec.table_changes import APPEND, REPLACE_WHERE
from peerdisco.spec.writing.write_target import WriteTarget
from peerdisco.spec.writing.written_output import shown

NEARLY_ALL = 1 - 1e-9
_DELETE_FIRST = f"delete the file's rows with replace_where on the column {NAME}, and load it again"
_ONE_WRITE = "all rows of a file must come from one write, such as that of a union"


def is_load(rows: Node, target: str, mode: str) -> bool:
    """Return True if a write adds new files to their table.

    Raises BadJob if the next `read` would not find the files of a write, and would double its rows.
    """
    tables = {load.table for load in find_loads(rows)}
    others = sorted(tables - {table_id(target)})
    if others and mode == APPEND:
        raise BadJob(
            f"the query reads the files that {others[0]} lacks, so every run could append the same "
            f"rows to {shown(target)}. Pass the same tag to not_in= and to write"
        )
    if others and (rows.schema is None or VERSION in rows.names):
        raise BadJob(
            f"the query reads the files that {others[0]} lacks, and only an append straight to "
            "that table loads them once. To keep the rows meanwhile, use persist(). To export "
            f"them, use persist().drop({VERSION!r})"
        )
    if len(others) < len(tables) and mode != APPEND:
        raise BadJob(
            f"the query reads only the files that {shown(target)} lacks, so the table must keep "
            "all its rows. Write it with mode='append'. If the files update earlier rows, keep "
            "each key's latest row in a second table, as the guide to schedules shows under "
            "'Files that update earlier rows'"
        )
    return len(others) < len(tables)


def load_files(rows: Node, peer: Peer, request: Request, options: Mapping[str, Any]) -> Job:
    """Add the rows of new files to a table, raising WriteConflict if another write interferes."""
    fraction_max = _check_fraction(options.get("max_failed_inputs"))
    jobs = WriteJobs(
        peer, REPLACE_WHERE, {**options, "max_failed_inputs": fraction_max and NEARLY_ALL}
    )
    table = Table(jobs.cluster, request.target)
    table.check_partitioning(request.partition_by or table.partition_by)
    _check_query(rows, jobs.cluster, request.target)
    staged, loads = run_on_whole_files(_prepare(rows, fraction_max), jobs.stage, fraction_max)
    replaced = dict(item for load in loads for item in load.replaced.items())
    skipped = dict(item for load in loads for item in load.skipped.items())
    copies = dict(item for load in loads for item in load.copies.items())
    job = staged.job
    loaded: set[str] = set()
    if len(staged.rows()) or replaced:
        _check_columns(staged.schema)
        order = rows.step if isinstance(rows.step, Sort) else None
        merge = _FileMerge(jobs, request, table, staged, order, loads)
        loaded = merge.check_files()
        files = (file for load in loads for file in load.files.values())
        if emptied := {file.name for file in files if file.replaces} - loaded:
            _check_files_are_empty(rows, emptied, partial(jobs.compute, "-check"))
        job = jobs.finish(merge.load(replaced), staged)
    job._receipt = Receipt(sorted(loaded), sorted(replaced), skipped, copies)  # noqa: SLF001
    return job


def _check_fraction(fraction: object) -> float | None:
    try:
        return None if fraction is None else share("max_failed_inputs", fraction)
    except BadOption as error:
        raise BadJob(str(error)) from None


def _check_query(rows: Node, cluster: Cluster, target: WriteTarget) -> None:
    """Raise BadQuery if a query is known to lose rows of its files, before any job runs."""
    if rows.schema is not None:
        _check_columns(rows.schema)
    if any(isinstance(node.step, Limit) and find_loads(node) for node in walk(rows)):
        raise BadQuery(
            "a limit would load only a part of a file, and the rest would never be read. To try a "
            "load, use take() or show()"
        )
    changed = [name for load in find_loads(rows) for name in load.replaced]
    if changed and pin_listings(rows, cluster, target.location)[1]:
        raise BadQuery(
            f"the query reads {target}, including the rows of {changed[0]} that the load would "
            f"remove. Nothing was written. First {_DELETE_FIRST}"
        )


def _prepare(rows: Node, fraction_max: float | None) -> Node:
    """Return the query that computes a load's rows."""
    if is_idle_load(rows):  # The query might not fit the columns, which are only a guess.
        nothing = replace(items_source([], None, 1), loads=find_loads(rows))
        return add_schema_step(build_read(nothing), None)
    if not fraction_max:
        return rows
    # The fraction applies to all files of the source, since the only new file may be the bad one.
    # The job itself then needs just one input that succeeds.
    nothing = items_source(pa.table({NAME: pa.array([], pa.string())}), None, 1)
    return build_node(Union(), rows, build_read(nothing))


def _check_files_are_empty(rows: Node, names: Collection[str], compute: Compute) -> None:
    """Raise BadQuery unless the new versions of some changed files have no rows at all.

    If only the query has dropped their rows, they may be bad, as an error page is.
    """
    for source in (node.source for node in walk(rows) if node.source and node.source.inputs):
        files = [
            file for load in source.loads for file in load.files.values() if file.name in names
        ]
        if files and source.is_files:
            own = replace(
                source, inputs=[entry for file in files for entry in file.inputs], loads=()
            )
            read = build_read(own)
            found = dict(
                _list_files(read if read.is_typed else add_schema_step(read, None), compute)
            )
            files = [file for file in files if file.name in found]
        for file in files:
            raise BadQuery(
                f"the query leaves no row of the new version of {file.name}, which may be bad, so "
                f"its old rows stay. Nothing was written. Repair the file. If it is right, "
                + _DELETE_FIRST
            )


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
    record: dict[str, frozenset[str]] = {}
    for name, version in _list_files(build_read(table.source(paths, table.schema)), compute):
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

    def __init__(
        self,
        jobs: WriteJobs,
        request: Request,
        table: Table,
        staged: Result,
        order: Sort | None,
        loads: Sequence[Load],
    ) -> None:
        self._loads = loads
        self._files = {file.name: file for load in loads for file in load.files.values()}
        self._unique: dict[str, str] = {}
        """The names of the files that no other file may repeat, by their contents."""
        names = dict.fromkeys([*self._files, *(name for load in loads for name in load.replaced)])
        self._names = names.keys()
        condition = expression(f"{NAME} IN ({', '.join(map(literal, names)) or 'NULL'})")
        self._condition = replace(condition, shown="the files of the load")
        request = replace(request, mode=REPLACE_WHERE, condition=self._condition)
        super().__init__(jobs, request, table, staged, order)

    def check_files(self) -> set[str]:
        """Return the files that have new rows.

        Raises BadQuery if one was not read, and BadInput if two have the same contents.
        """
        names = set()
        for name, version in _list_files(
            self._read_new_rows(), partial(self._jobs.compute, "-check")
        ):
            if name not in self._files or self._files[name].version != version:
                raise _refuse_rows(f"a row names no file that was read: {(name, version)!r:.200}")
            names.add(name)
        for load in (load for load in self._loads if load.same_contents != NEW):
            for file in (f for f in load.files.values() if f.name in names and not f.is_empty):
                first = self._unique.setdefault(file.contents, file.name)
                if first != file.name:
                    raise refuse_repeated(
                        f"{file.name} has the same contents as {first}, which is new too",
                        may_be_copy=load.same_contents is None,
                    )
        return names

    def load(self, replaced: Record) -> Job:
        """Commit the rows of the files, and remove only the versions in `replaced`."""
        target = self._request.target
        self._check_no_copy_was_loaded(self._table)
        match = Match(self._read_new_rows(), self._condition)
        rewritten, rows = self._plan_rows(match)
        record = read_record(self._table, target, rewritten, partial(self._jobs.compute, "-check"))
        for name, versions in record.items():
            if name in self._names and not versions.issubset(replaced.get(name, ())):
                raise conflict(target, f"another write has loaded {name}, and {_ONE_WRITE}")
        if self._new_rows:
            warn_of_missing_columns(target, self._layout, self._staged.schema)
        job = self._commit(match, rewritten, rows, "")
        report_load(
            replace(self._request, allow_shrink=True),
            job.name,
            self._replaced_rows or 0,
            self._new_rows,
        )
        return job

    def _may_repeat(self, match: Match, before: Table, after: Table) -> bool:
        self._check_no_copy_was_loaded(after)
        return super()._may_repeat(match, before, after)

    def _check_no_copy_was_loaded(self, table: Table) -> None:
        """Raise WriteConflict if a write since `read` has loaded a copy of one of the files."""
        target = self._request.target
        for load in self._loads if self._unique else ():
            added = [path for path in table.paths_with_rows if path not in load.parts]
            record = read_record(table, target, added, partial(self._jobs.compute, "-check"))
            for name, versions in record.items():
                for version in versions.difference(load.record.get(name, ())):
                    if (own := self._unique.get(split_version(version)[1], name)) != name:
                        raise conflict(target, f"another write has loaded {name}, a copy of {own}")

    def _read_new_rows(self) -> Node:
        return read_staged(self._staged, self._schema, self._layout)
