"""What `Dataset.write` does: checks its arguments and its target, and runs the job.

Next: `execution/folders.py` for the tasks, and `peerdisco/spec/table_changes.py` for the commit.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import pyarrow as pa

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import BadJob
from peerdisco.client.job import Job
from peerdisco.client.jobs.output import check_target, parts_in
from peerdisco.client.resolve import Peer
from peerdisco.client.warnings import did_you_mean
from peerdisco.dataflow.columns.folders import NOTE, note_of, noted
from peerdisco.dataflow.columns.footers import metadata_of
from peerdisco.dataset.execution.folders import Layout
from peerdisco.dataset.execution.running import Run
from peerdisco.dataset.plan.binding import node_of
from peerdisco.dataset.plan.nodes import Node, has_unseen
from peerdisco.dataset.plan.partitions import Partition
from peerdisco.dataset.plan.sql_steps import Sort
from peerdisco.dataset.results import Rows
from peerdisco.dataset.sources.files import File, of_each
from peerdisco.dataset.tables.schemas import lowered, unified
from peerdisco.errors import BadQuery
from peerdisco.messages import TableChange
from peerdisco.spec.table_changes import MODES, REPLACE, REPLACE_PARTITIONS, kind_of, parsed
from peerdisco.spec.written_output import EXTENSIONS, FORMATS, PARQUET, shown, without_credentials
from peerdisco_common.urls import has_scheme

_FOLDER_NAME = re.compile(r"[^\W_][\w .-]*")
"""Other readers skip a folder that begins with `_` or `.`, and differ on quoted column names."""


def write(
    rows: Node,
    peer: Peer,
    target: str,
    format: str | None,  # noqa: A002 - as of `Dataset.write`
    partition_by: str | Sequence[str] | None,
    mode: str,
    options: Mapping[str, Any],
) -> Job:
    """Write the rows of a plan. Raises BadJob, BadQuery, and what `Job.result` raises."""
    form, keys = _format(target, format), _keys(partition_by)
    is_plain = not keys and mode == REPLACE
    if not is_plain:
        _check_mode(target, form, keys, mode)
    run = Run(peer, options)
    if not has_scheme(target):
        return _write_file(run, rows, target, form)
    check_target(run.cluster, target)
    if is_plain:
        return run.result(rows, output=target, output_format=form).job
    note, kinds = (b"", ()) if mode == REPLACE else _look_at(run.cluster, target, keys)
    layout, rows = Layout(keys, note), _partitioned(rows, keys) if keys else rows
    if rows.schema is not None and not has_unseen(rows):
        note = layout.note(rows.schema, has_rows=False)
    change = TableChange(mode, kind_of(note), kinds)
    return run.result(rows, layout, output=target, output_format=form, output_change=change).job


def _format(target: str, given: str | None) -> str:
    ends = target.rstrip("/").rpartition("/")[2].lower().split(".")[:0:-1] or [PARQUET]
    form = str(given or "") or next((EXTENSIONS[e] for e in ends if e in EXTENSIONS), ends[0])
    if form not in FORMATS:
        raise BadJob(f"unknown format {form!r}: pass one of {', '.join(FORMATS)}")
    return form


def _keys(partition_by: str | Sequence[str] | None) -> tuple[str, ...]:
    keys = (partition_by,) if isinstance(partition_by, str) else tuple(partition_by or ())
    for key in keys:
        if not isinstance(key, str):
            raise TypeError(f"partition_by takes names of columns; got {key!r:.100}")
        if not _FOLDER_NAME.fullmatch(key):
            raise BadQuery(
                f"cannot partition by {key!r}: name a column that begins with a letter, and has "
                "only letters, digits, blanks and _ . -, such as with_columns(day='t::date') makes"
            )
    if len(lowered(keys)) < len(keys):
        raise BadQuery(f"partition_by names a column twice: {', '.join(keys)}")
    return keys


def _check_mode(target: str, form: str, keys: Sequence[str], mode: str) -> None:
    if mode not in MODES:
        hint = did_you_mean(str(mode).replace("overwrite", REPLACE), MODES) or "."
        raise BadJob(f"unknown mode {mode!r:.100}{hint} There are {', '.join(MODES)}")
    what = "partition_by" if keys else f"mode={mode!r}"
    if mode == REPLACE_PARTITIONS and not keys:
        raise BadJob(f"{what} needs partition_by, the columns of the partitions")
    if not has_scheme(target):
        raise BadJob(
            f"{what} needs a tag or a folder, and a path names one file: write to tag://name, or "
            f"to {Path(target).absolute().as_uri()} if all nodes see that folder"
        )
    if form != PARQUET:
        raise BadJob(
            f"{what} needs Parquet, since {form} does not say which types its columns have: write "
            "Parquet, or each piece to a target of its own"
        )


def _write_file(run: Run, rows: Node, target: str, form: str) -> Job:
    if target.endswith("/") or Path(target).is_dir() or not Path(target).parent.is_dir():
        raise BadJob(
            f"cannot write {target}: a path names one file in an existing folder. For parts, write "
            "to tag://name, or to file:///folder if all nodes see it"
        )
    result = run.result(rows)
    Rows(result.urls, result.schema, result.job).save(target, form)
    return result.job


def _partitioned(rows: Node, keys: tuple[str, ...]) -> Node:
    """Add the shuffle by the partition columns, in place of a sort at the end."""
    if isinstance(rows.step, Sort) and rows.step.count is None:
        return node_of(Partition(keys, rows.step.order), *rows.inputs)
    node = rows
    while len(node.inputs) == 1 and node.step.shuffle_keys(0) is None:
        node = node.inputs[0]
    if isinstance(node.step, Sort):
        raise BadQuery(
            "partition_by would lose the order of an earlier sort: make a sort the last step "
            "before write, which orders the rows within each file"
        )
    return node_of(Partition(keys), rows)


def _look_at(cluster: Cluster, target: str, keys: Sequence[str]) -> tuple[bytes, tuple[str, ...]]:
    """The note that new parts must have, if any, and the kinds of the parts that are there."""
    places = parts_in(cluster, target)
    parts = {path: part for path in places if (part := parsed(path))}
    samples = {part.kind: path for path, part in parts.items()}
    if other := next((path for path in samples.values() if not path.endswith(PARQUET)), None):
        raise BadJob(f"{shown(target)} has {other}, and only Parquet can be added to: replace it")
    files = [File(places[path], path, places[path]) for path in samples.values()]
    notes = of_each(cluster, files, _note)
    if isinstance(notes, Exception):
        reason = without_credentials(f"{type(notes).__name__}: {notes}", target)
        raise BadJob(f"cannot read the columns of {shown(target)}, which rows must fit: {reason}")
    if not notes:
        return b"", ()
    schema, theirs = noted(notes[0])
    if any(noted(one) != (schema, theirs) for one in notes):
        raise BadJob(f"the parts of {shown(target)} differ in their columns: replace it")
    if [name.lower() for name in theirs] != [name.lower() for name in keys]:
        has = f"is partitioned by {', '.join(theirs)}" if theirs else "has no partitions"
        raise BadJob(
            f"{shown(target)} {has}: pass partition_by={list(theirs) or None}, or replace all of it"
        )
    is_untyped = pa.null() in schema.types and all(one.keeps_columns for one in parts.values())
    return b"" if is_untyped else notes[0], tuple(samples)


def _note(content: Any, _file: File) -> bytes:
    stored = metadata_of(content).schema.to_arrow_schema()
    return (stored.metadata or {}).get(NOTE) or note_of(unified([stored]), ())
