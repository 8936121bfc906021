"""`read(..., not_in=table)`: chooses the files that a table does not have yet.

See `sources/deliveries.py` for how a table records its files, and `file_choice.py` for the rules.
"""

import json
import os
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any, NamedTuple

import pyarrow as pa

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import BadInput
from peerdisco.client.jobs.inputs import Input
from peerdisco.client.local_files import hash_cache
from peerdisco.client.resolve import Peer
from peerdisco.client.steps.current import read_recorded
from peerdisco.client.table_ids import table_id
from peerdisco.client.warnings import deferred_warnings
from peerdisco.dataset.file_choice import (
    DELETE_ROWS,
    FileChoice,
    Rules,
    refuse_changed,
    refuse_repeated,
)
from peerdisco.dataset.sources.contents import Scanner
from peerdisco.dataset.sources.declared import Columns
from peerdisco.dataset.sources.deliveries import (
    COPY,
    NAME,
    NEW,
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

type Inspect = Callable[[Sequence[Input]], Source]
"""Finds the format and the columns of some files, as `read` does."""


class Selection(NamedTuple):
    """The files to load. `example` is a loaded file that shows the columns if no new file does."""

    load: Load
    example: Delivery | None

    def read(self, cluster: Cluster, inspect: Inspect, declared: Columns | None) -> Source:
        """Return a source for the good files, with their names and versions as columns."""
        load, source = _inspect_good_files(self.load, inspect)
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
    inputs: Sequence[Input],
    table: object,
    peer: Peer,
    options: Mapping[str, Any],
    *,
    replace_changed: bool,
    same_contents: str | None,
) -> Selection:
    """Compare the files of a source with those in a table. Raises BadInput or BadQuery."""
    target = WriteTarget.parse(str(as_url(table)))
    if not target.is_tag:
        raise BadInput(
            f"not_in= needs a tag, as in not_in='tag://orders', because only a tag can replace "
            f"the rows of single files; got {target}"
        )
    if same_contents not in (None, COPY, NEW):
        raise BadInput(f"same_contents must be {COPY!r} or {NEW!r}; got {same_contents!r:.100}")
    jobs = WriteJobs(peer, REPLACE_WHERE, {"name": "loaded-files", "show": False})
    loaded = Table(jobs.cluster, target)
    record = read_record(loaded, target, loaded.paths_with_rows, partial(jobs.compute, ""))
    rules = Rules(table_id(target.location), replace_changed, same_contents)

    def compare_names() -> FileChoice:
        sheet = f"#{options['sheet']}" if "sheet" in options else ""
        listed = (replace(file, suffix=sheet) for file in list_deliveries(jobs.cluster, inputs))
        choice = FileChoice(_keep_latest(listed, record, rules), record, rules)
        choice.check_rows_without_contents(os.path.exists)
        return choice

    # A restarted run must see the same files, whatever has arrived since.
    choice = read_recorded("list new files", (inputs, str(target)), compare_names)
    files: dict[str, Delivery] = {}
    for file in _choose_by_contents(choice, rules, options, peer):
        other = files.setdefault(name_in_rows(file.input_name), file)
        if other is not file:
            raise BadInput(
                f"{other.name} and {file.name} are both new, and tasks cannot tell them apart. "
                "Load their tags one after the other"
            )
    parts = frozenset(loaded.paths_with_rows)
    load = Load(rules.table, files, len(choice.files), parts, record, same_contents, choice.copies)
    load = load.without({key: file.error for key, file in files.items() if file.error})
    return Selection(load, next(reversed(choice.unchanged.values()), None))


def _keep_latest(listed: Iterable[Delivery], record: Record, rules: Rules) -> dict[str, Delivery]:
    """Return the files by name. A tag may list several pushes of a name, with the latest first."""
    files: dict[str, Delivery] = {}
    repeated = [
        file.name
        for file in listed
        if files.setdefault(file.name, file).stamp != file.stamp and file.name not in record
    ]
    if repeated and not rules.replace_changed:
        raise refuse_changed(list(dict.fromkeys(repeated)), "it was first pushed")
    return files


def _choose_by_contents(
    choice: FileChoice, rules: Rules, options: Mapping[str, Any], peer: Peer
) -> list[Delivery]:
    """Read the files that their stamps do not identify, and return those that must be loaded.

    A copy or a touched file leaves no trace in the table. This machine's cache remembers its
    contents, so that not every later load has to read it again.
    """
    suspects = {file.name: file for file in choice.list_suspects()}
    files = [*choice.unknown, *suspects.values()]
    keys = {file.name: hash_cache.make_key("contents", rules.table, file.name) for file in files}
    cache = read_recorded("recall digests", list(keys), partial(hash_cache.load, keys.values()))
    known: dict[str, Delivery] = {}
    originals = {}
    for file in files:
        guard, contents, is_copy = json.loads(cache.get(keys[file.name], b'["", "", false]'))
        original = choice.find_original(contents)
        originals[file.name] = original if is_copy else ""
        if guard == file.stamp + file.guard and (original or file.name in suspects):
            known[file.name] = replace(file, contents=contents)
    unknown = [file for file in files if file.name not in known]
    # Of two equal new files, the first is loaded. That should not be an earlier copy.
    unknown.sort(key=lambda file: bool(originals[file.name]))
    scanned = Scanner.looking_for(choice.list_former_contents(), options).scan_all(unknown, peer)
    chosen = choice.choose([*known.values(), *scanned])
    for file in (file for file in chosen if rules.same_contents != NEW and not file.error):
        is_stale = file.name in known and rules.replace_changed
        if (original := originals.get(file.name, "")) and (is_stale or not file.replaces):
            raise BadInput(
                f"{file.name} was left out as a copy of {original}, and one of them has changed "
                f"since. Remove the copy from the source. If the copy is the correction, keep it, "
                f"remove the original, and {DELETE_ROWS}. If it is a new delivery, rename it"
            )
        for name in (name for name in file.replaces if name not in choice.files):
            if os.path.exists(name):
                problem = f"{file.name} begins with {name}, which still exists outside the source"
                raise refuse_repeated(f"{problem}, and is loaded", may_be_copy=False)
    names = {file.name for file in chosen}
    hash_cache.save(
        {
            keys[file.name]: json.dumps(
                [file.stamp + file.guard, file.contents, file.name in choice.copies]
            ).encode()
            for file in scanned
            if file.name not in names
        }
    )
    return chosen


def _inspect_good_files(load: Load, inspect: Inspect) -> tuple[Load, Source | None]:
    """Set the unreadable files aside, because only the action knows if they may be skipped."""
    if not load.files:
        return load, None
    # If no single file is at fault, the last line raises the error again.
    with suppress(BadInput, BadQuery):
        source = inspect(load.inputs)
        if not source.lacks_declared:  # Such a file would be an error if it arrived alone.
            return load, source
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
