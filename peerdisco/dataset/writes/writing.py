"""The entry point of a dataset write, which inspects the target and submits the job.

`table.py` finds the target's schema, `merging.py` handles upserts and `replace_where`, and
`committing.py` runs the job.
"""

import dataclasses
import os
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import pyarrow as pa
from msgspec.structs import replace

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import BadJob
from peerdisco.client.job import Job
from peerdisco.client.jobs.output import check_target
from peerdisco.client.resolve import Peer
from peerdisco.client.simulating import check_write
from peerdisco.client.steps.appends import announce_file, has_added_to, note_addition
from peerdisco.client.steps.rewrites import classified_write
from peerdisco.client.table_ids import table_id
from peerdisco.dataflow.columns.folders import decode_note
from peerdisco.dataset.execution.folders import Layout
from peerdisco.dataset.execution.running import Run, pin_listings
from peerdisco.dataset.plan.nodes import Node, has_unsampled_column, is_from_csv, walk
from peerdisco.dataset.sources.files import list_files, list_locations
from peerdisco.dataset.sources.folders import expand_home, is_plain_folder, path_of
from peerdisco.dataset.sources.formats import EXCEL
from peerdisco.dataset.sources.listing import Listing
from peerdisco.dataset.writes import forgotten_mode, notices, reloading, repeating
from peerdisco.dataset.writes.committing import (
    add_partition_step,
    build_snapshot,
    commit,
    note_own_write,
)
from peerdisco.dataset.writes.csv_strings import keep_csv_strings
from peerdisco.dataset.writes.file_loads import is_load, load_files
from peerdisco.dataset.writes.merging import merge
from peerdisco.dataset.writes.partition_loads import load_partitions
from peerdisco.dataset.writes.request import Request
from peerdisco.dataset.writes.rewriting import is_rewrite, reads_only
from peerdisco.dataset.writes.table import Table
from peerdisco.dataset.writes.workbook import check_workbook, save_workbook
from peerdisco.messages import TableChange
from peerdisco.spec.table_changes import (
    APPEND,
    MERGES,
    REPLACE,
    REPLACE_PARTITIONS,
    REPLACE_WHERE,
    kind_of,
)
from peerdisco.spec.writing.output_guards import parts_with_rows
from peerdisco.spec.writing.write_target import WriteTarget
from peerdisco.spec.writing.written_output import PARQUET
from peerdisco_common.local_paths import with_slashes


def write(rows: Node, peer: Peer, request: Request, options: Mapping[str, Any]) -> Job:
    """Write a query's rows to the requested target, and return the finished job.

    Raises BadJob or BadQuery for an invalid request, or any exception from `Job.result`.
    """
    check_write(request.target.location)
    if request.format == EXCEL and options.keys() & {"sheet", "sheet_name", "worksheet"}:
        raise TypeError(
            "write replaces the whole workbook with one sheet, and takes no sheet name. For "
            "several sheets, call to_pandas(), and use pandas.ExcelWriter"
        )
    run = Run(peer, options)
    adds_files = is_load(rows, request.target.location, request.mode)
    with classified_write(is_rewrite=not adds_files and is_rewrite(rows, request)):
        if request.target.is_file:
            return _write_file(run, rows, request.target.location, request.format)
        job = _write_table(run, rows, peer, request, options)
    if request.mode != REPLACE or (
        not request.is_mode_given and all(map(has_added_to, reloading.list_whole_tables(rows)))
    ):
        note_addition(request.target.location)
    return job


def _write_table(
    run: Run, rows: Node, peer: Peer, request: Request, options: Mapping[str, Any]
) -> Job:
    check_target(run.cluster, request.target)
    if request.mode != REPLACE and is_from_csv(rows):
        request = dataclasses.replace(request, is_from_csv=True)
        rows = keep_csv_strings(rows, Table(run.cluster, request.target))
    if is_load(rows, request.target.location, request.mode):
        return load_files(rows, peer, request, options)
    is_partial = request.mode in (REPLACE_WHERE, REPLACE_PARTITIONS)
    is_cleanup = is_partial and reads_only(rows, table_id(request.target.location))
    if is_cleanup:  # There is no source that could have forgotten rows.
        request = dataclasses.replace(request, allow_shrink=True)
    listings: Sequence[Listing] = ()
    query = rows
    if request.mode != APPEND:  # an append removes nothing, whatever it has read
        rows, listings = pin_listings(rows, run.cluster, request.target.location)
        listings = [listing.after_own_writes() for listing in listings]
    if not request.is_mode_given:
        guard = forgotten_mode.check_write(run.cluster, query, request, listings)
        request = dataclasses.replace(request, guard=guard)
    if request.mode in MERGES:
        return merge(rows, peer, request, options, listings)
    write_parts = partial(_write_parts, request=request, listings=listings)
    removes_rows = not (is_cleanup or repeating.keeps_all_rows(rows, request.target))
    if request.mode == REPLACE_PARTITIONS and removes_rows and reloading.is_guarded_load(request):
        return load_partitions(rows, peer, request, options, write_parts)
    return write_parts(run, rows)


def _write_parts(run: Run, rows: Node, request: Request, listings: Sequence[Listing]) -> Job:
    rows = add_partition_step(rows, request.partition_by)
    notices.warn_if_later_parts_stay(run.cluster, request, listings)
    if request.mode == REPLACE:
        with forgotten_mode.reporting_refusal(run.cluster, request.target):
            job = _replace(run, rows, request, listings)
    else:
        job = _add(run, rows, request, listings)
    note_own_write(job, request, listings)
    if not listings:
        reloading.note_own_rows(job.name)
    return job


def _write_file(run: Run, rows: Node, target: str, form: str) -> Job:
    target = str(expand_home(target))
    if with_slashes(target).endswith("/") or Path(target).is_dir():
        raise BadJob(
            f"cannot write {target}: a plain path must name one file, not a folder. To write "
            "several files, write to tag://name, or to file:///folder if all nodes share that "
            "folder"
        )
    _check_outside_sources(rows, target)
    if form == EXCEL:
        check_workbook(target, _known_schema(rows))
        _check_is_not_read(run.cluster, rows, target)
    try:
        Path(target).parent.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise BadJob(f"cannot create the folder of {target}: {error.strerror}") from None
    result = run.result(rows)
    announce_file(target)
    if form == EXCEL:
        save_workbook(result.rows(), target)
    else:
        result.rows().save(target, form)
    return result.job


def _check_outside_sources(rows: Node, target: str) -> None:
    """Raise BadJob if the query reads a whole folder that would contain its own output."""
    sources = (node.source for node in walk(rows) if node.source and node.source.is_folder)
    for folder in (entry for source in sources for entry in source.anchored_inputs):
        if (
            is_plain_folder(folder)
            and Path(path_of(folder)).resolve() in Path(target).resolve().parents
        ):
            raise BadJob(
                f"cannot write {target}: the query reads all files in {folder}, so its next run "
                "would read these rows too. Write them to another folder"
            )


def _check_is_not_read(cluster: Cluster, rows: Node, workbook: str) -> None:
    """Raise BadJob if the query would replace a workbook from which it reads a sheet."""
    sources = (node.source for node in walk(rows) if node.source and node.source.is_from_csv)
    files = (file for source in sources for file in list_files(cluster, source.anchored_inputs))
    paths = map(os.path.realpath, list_locations(file.place for file in files))
    if os.path.realpath(workbook) in paths:
        raise BadJob(
            f"cannot write {workbook}: the query reads that workbook, which would lose its other "
            "sheets, its formulas and its formatting. Write to another file"
        )


def _add(run: Run, rows: Node, request: Request, listings: Sequence[Listing]) -> Job:
    """Append rows or replace partitions, keeping the schema compatible with existing files."""
    table = Table(run.cluster, request.target)
    table.check_partitioning(request.partition_by)
    known = _known_schema(rows)
    layout, change = table.plan_change(request, known)
    if known is not None:
        notices.warn_of_missing_columns(request.target, layout, known)
    change = replace(change, snapshot=build_snapshot(request.target, listings))
    if request.mode == APPEND and repeating.is_repeatable(rows, run.cluster, request.target):
        change = replace(change, is_repeatable=True)
    if request.mode != APPEND and repeating.keeps_all_rows(rows, request.target):
        change = replace(change, keeps_all_rows=True)
    has_earlier_rows = not reloading.has_only_own_rows(parts_with_rows(table.parts))
    if request.mode == APPEND and has_earlier_rows and not change.is_repeatable:
        repeating.check_first_append(str(request.target))
    result = commit(run, rows, request, layout, change)
    if known is None:
        notices.warn_of_missing_columns(request.target, layout, result.schema)
    return result.job


def _replace(run: Run, rows: Node, request: Request, listings: Sequence[Listing]) -> Job:
    if request.is_plain and not listings:
        return run.result(rows, **request.output_options).job
    change = TableChange(
        REPLACE,
        snapshot=build_snapshot(request.target, listings),
        keeps_all_rows=repeating.keeps_all_rows(rows, request.target),
    )
    if request.format != PARQUET:
        return commit(run, rows, request, None, change).job
    layout = Layout(request.partition_by)
    known = _known_schema(rows)
    if known is not None:
        note = layout.note(known, has_rows=False)
        fitting = _equivalent_kinds(run.cluster, request.target, note) if listings else ()
        change = replace(change, kind=kind_of(note), fitting=fitting)
    return commit(run, rows, request, layout, change).job


def _equivalent_kinds(cluster: Cluster, target: WriteTarget, note: bytes) -> tuple[str, ...]:
    """Return the target table's schema ID if its columns match the write's, in any order.

    `note` is the write's serialized schema. The result is a tuple, which is empty without a match.

    Files from concurrent appends carry that ID, and are compatible with this write.
    """
    schema, partition_by = decode_note(note)
    with suppress(BadJob):  # a table that takes no appends can still be replaced
        table = Table(cluster, target)
        if set(table.schema) == set(schema) and table.partition_by == partition_by:
            return (kind_of(table.note),)
    return ()


def _known_schema(rows: Node) -> pa.Schema | None:
    return None if has_unsampled_column(rows) else rows.schema
