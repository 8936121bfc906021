"""`read(..., not_in=table)`: chooses the files that a table does not have yet.

See `sources/deliveries.py` for how a table records its files.
"""

import os
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import NamedTuple

import pyarrow as pa

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import BadInput
from peerdisco.client.jobs.inputs import Input
from peerdisco.client.resolve import Peer
from peerdisco.client.steps.current import read_recorded
from peerdisco.client.table_ids import table_id
from peerdisco.client.warnings import deferred_warnings
from peerdisco.dataset.sources.declared import Columns
from peerdisco.dataset.sources.deliveries import (
    NAME,
    VERSION,
    Delivery,
    Load,
    Record,
    list_deliveries,
)
from peerdisco.dataset.sources.filenames import name_in_rows, with_file_column
from peerdisco.dataset.sources.listing import as_url
from peerdisco.dataset.sources.reading import build_source
from peerdisco.dataset.sources.source import Source
from peerdisco.dataset.tables.schemas import UNKNOWN
from peerdisco.dataset.writes.file_loads import read_record
from peerdisco.dataset.writes.jobs import WriteJobs
from peerdisco.dataset.writes.table import Table
from peerdisco.errors import BadQuery
from peerdisco.spec.table_changes import REPLACE_WHERE
from peerdisco.spec.writing.write_target import WriteTarget
from peerdisco_common.plural import plural
from peerdisco_common.urls import has_scheme

type Inspect = Callable[[Sequence[Input]], Source]
"""Finds the format and the columns of some files, as `read` does."""


class Selection(NamedTuple):
    """The files to load. `example` is a loaded file that shows the columns if no new file does."""

    load: Load
    example: Delivery | None

    def read(
        self,
        cluster: Cluster,
        resolve: Callable[[Sequence[Input], Columns | None], Source],
        declared: Columns | None,
    ) -> Source:
        """Return a source for the good files, with their names and versions as columns."""
        load, inspected = _inspect_good_files(self.load, lambda inputs: resolve(inputs, declared))
        return self._complete(
            cluster, load, inspected, lambda files: resolve(files, declared), declared
        )

    def _complete(
        self,
        cluster: Cluster,
        load: Load,
        source: Source | None,
        inspect: Inspect,
        declared: Columns | None,
    ) -> Source:
        """Find the columns if the new files do not show them, and add those that name the files."""
        if all(file.is_empty for file in load.files.values()):
            source = None
        if self.example and (source is None or _has_no_types(source)):
            inputs = [] if source is None else load.inputs
            with suppress(BadInput, BadQuery), deferred_warnings():
                source = replace(
                    inspect([*self.example.inputs, *inputs]), inputs=inputs, drift=None
                )
        source = source or _build_empty_source(cluster, declared)
        source = replace(source, name=f"the new files for {load.table}", loads=(load,))
        files = load.files.items()
        source = with_file_column(source, NAME, {key: file.name for key, file in files})
        return with_file_column(source, VERSION, {key: file.version for key, file in files})


def _has_no_types(source: Source) -> bool:
    """Return True if CSV files or sheets have no values in any column whose type is inferred."""
    guess = source.read.guess
    if not (source.is_from_csv and guess):
        return False
    inferred = [field for field in source.schema or () if field.name not in guess.declared]
    are_empty = [field.type == pa.null() or field.name in guess.unseen for field in inferred]
    return bool(are_empty) and all(are_empty)


def _build_empty_source(cluster: Cluster, declared: Columns | None) -> Source:
    """Return a source without files, in which every column name is valid."""
    if not declared:  # As for any JSON, the query is checked only if it runs.
        return build_source(cluster, [], "jsonl", None, None, {})
    known = build_source(cluster, [], "csv", declared, None, {}).schema
    schema = pa.schema([*(known or ()), (UNKNOWN, pa.null())])
    source = build_source(cluster, [], "parquet", None, None, {})
    return replace(source, schema=schema, read=replace(source.read, schema=schema))


def select_new_files(
    inputs: Sequence[Input], table: object, peer: Peer, *, replaces_changed: bool
) -> Selection:
    """Compare the files of a source with those in a table. Raises BadInput or BadQuery."""
    target = WriteTarget.parse(str(as_url(table)))
    if not target.is_tag:
        raise BadInput(
            f"not_in= needs a tag, as in not_in='tag://orders', because only a tag can replace "
            f"the rows of single files; got {target}"
        )
    jobs = WriteJobs(peer, REPLACE_WHERE, {"name": "loaded-files", "show": False})
    loaded = Table(jobs.cluster, target)
    record = read_record(loaded, target, loaded.paths_with_rows, partial(jobs.compute, ""))
    compare = partial(_compare, jobs.cluster, inputs, target, record, replaces_changed)
    # A restarted run must see the same files, whatever has arrived since.
    return read_recorded("find new files", (inputs, str(target)), compare)


def _compare(
    cluster: Cluster,
    inputs: Sequence[Input],
    target: WriteTarget,
    record: Record,
    replaces_changed: bool,
) -> Selection:
    current: dict[str, Delivery] = {}
    repeated = set()
    for file in list_deliveries(cluster, inputs):  # A tag lists its latest push first.
        if current.setdefault(file.name, file).version != file.version:
            repeated.add(file.name)
    new = [file for file in current.values() if not _is_loaded(file, record)]
    changed = [file.name for file in new if file.name in record or file.name in repeated]
    if changed and not replaces_changed:
        others = f", and so have {plural(len(changed) - 1, 'other file')}" if changed[1:] else ""
        when = f"it was loaded into {target}" if changed[0] in record else "it was first pushed"
        raise BadInput(
            f"{changed[0]} has changed since {when}{others}. If the new version is a correction, "
            "pass replace_changed=True, which keeps only its rows. If it has further rows, give "
            "it a name of its own"
        )
    _check_none_has_moved(new, record, target)
    _check_none_was_unfinished(new, record, record.keys() - current.keys(), target)
    files: dict[str, Delivery] = {}
    for file in new:
        other = files.setdefault(name_in_rows(file.input_name), file)
        if other is not file:
            raise BadInput(
                f"{other.name} and {file.name} are both new, and tasks cannot tell them apart. "
                "Load their tags one after the other"
            )
    replaced = {name: record[name] for name in changed if name in record}
    loaded = [file for file in current.values() if _is_loaded(file, record)]
    load = Load(table_id(target.location), files, replaced, len(current))
    return Selection(load, loaded[-1] if loaded else None)


def _is_loaded(file: Delivery, record: Record) -> bool:
    return record.get(file.name) == frozenset([file.version])


def _check_none_has_moved(new: Iterable[Delivery], record: Record, target: WriteTarget) -> None:
    """Raise BadInput if a new local file has the size and time of a loaded file that is gone."""
    names: dict[str, list[str]] = {}
    for name, versions in record.items():
        for version in () if has_scheme(name) else versions:
            names.setdefault(version, []).append(name)
    for file in (file for file in new if file.name not in record):
        for old in (name for name in names.get(file.version, ()) if not os.path.exists(name)):
            raise BadInput(
                f"{file.name} seems to be {old}, which {target} has loaded: its size and time are "
                "the same. If it was moved, move it back or out of the source, or update the "
                f"column {NAME}. If it is another file, change its time with `touch`"
            )


def _check_none_was_unfinished(
    new: Iterable[Delivery], record: Record, gone: Iterable[str], target: WriteTarget
) -> None:
    """Raise BadInput if a new file was loaded during its upload, as `a.csv.tmp` for example."""
    uploads = {os.path.splitext(name)[0]: name for name in gone}
    for file in (file for file in new if file.name in uploads and file.name not in record):
        raise BadInput(
            f"{target} has rows of {uploads[file.name]}, which seems to have been an earlier form "
            f"of {file.name}. If so, delete those rows with replace_where on the column {NAME}, "
            "and read a pattern that matches only one form. Otherwise, rename the new file"
        )


def _inspect_good_files(load: Load, inspect: Inspect) -> tuple[Load, Source | None]:
    """Set the unreadable files aside, because only the action knows if they may be skipped."""
    if not load.files:
        return load, None
    try:
        source = inspect(load.inputs)
        if not source.lacks_declared:  # Such a file would be an error if it arrived alone.
            return load, source
    except BadInput, BadQuery:
        pass  # If no single file is at fault, the last line raises the error again.
    errors = {key: _find_error(file, inspect) for key, file in load.files.items()}
    load = load.without({key: error for key, error in errors.items() if error})
    return load, inspect(load.inputs) if load.files else None


def _find_error(file: Delivery, inspect: Inspect) -> str:
    try:
        with deferred_warnings():
            inspect(file.inputs)
    except (BadInput, BadQuery) as error:
        return str(error)
    return ""
