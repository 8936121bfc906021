"""The client's side of a job's `output` option.

This module checks the target before submission, commits the output of inline jobs, and selects the
committed parts when such an output is read as an input. See
`peerdisco/spec/writing/written_output.py` for the file layout.
"""

import os
import re
from collections import Counter
from collections.abc import Callable, Container, Iterable, Sequence
from functools import cache
from http import HTTPStatus
from importlib.util import find_spec
from pathlib import Path
from typing import Any
from urllib.parse import quote, unquote

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import BadInput, BadJob, NotFound, Refused, TokenNeeded
from peerdisco.client.steps.current import current_attempt, peeking, read_recorded
from peerdisco.client.storage.chunks import whole
from peerdisco.client.storage.entries import entry_of
from peerdisco.client.storage.folders import table_files
from peerdisco.client.storage.upload import upload
from peerdisco.client.tagging.tagnames import WRITE_TOKEN_VARIABLE, default_token
from peerdisco.client.warnings import warn
from peerdisco.messages import Input, JobSpec
from peerdisco.spec.messages.stage_messages import Grouping, StageSpec
from peerdisco.spec.table_changes import (
    APPEND,
    REPLACE,
    Misfit,
    Write,
    kind_of_write,
    parse_part_path,
)
from peerdisco.spec.writing.output_guards import APPENDED, Refusal, check, find_last_write
from peerdisco.spec.writing.table_folders import PARQUET, partition_folders
from peerdisco.spec.writing.write_summaries import summarize_write
from peerdisco.spec.writing.write_target import WriteTarget
from peerdisco.spec.writing.written_output import (
    COMMIT,
    EXTENSIONS,
    FORMATS,
    SUCCESS,
    TEMPORARY,
    WRITES,
    is_part,
    part_names,
    shown,
    without_credentials,
)
from peerdisco.stores.ledger import COPIED, Ledger, read_ledger
from peerdisco.stores.urls import locate, open_store
from peerdisco_common.codec import decode
from peerdisco_common.local_paths import with_slashes
from peerdisco_common.plural import plural
from peerdisco_common.rest.file_names import file_name
from peerdisco_common.urls import FILE, file_path, has_scheme, is_foreign, split_chain, tag_name

_STAGED = re.compile(rf"(?<![^/]){TEMPORARY}/[0-9a-f]{{8}}/[^/]+\Z")
_RECORD = re.compile(rf"(?<![^/]){WRITES}/[0-9a-f]{{8}}-[0-9a-f]{{16}}\Z")
RACES_MAX = 16
"""How many times an inline job tries to update a tag that others are changing concurrently."""


def with_output(stages: tuple[StageSpec, ...], values: dict[str, Any]) -> tuple[StageSpec, ...]:
    """Return a job's stages, plus a final stage that commits its `output`, if it has one.

    A missing `output_format` in `values` is inferred from the output's extension. Raises BadJob if
    the output options are invalid.
    """
    if (output := values.get("output")) is None:
        for name in values.keys() & {"output_format", "output_columns", "row_group_rows", "mode"}:
            raise BadJob(f"{name} needs an output: pass output='tag://name' or a URL")
        return stages
    for name in values.keys() & {"temporary", "save", "save_results"}:
        raise BadJob(
            f"a job that sets output= cannot have {name}, because its results are only a list of "
            "the written files"
        )
    if any(stage.name == COMMIT for stage in stages):
        raise BadJob(
            f"a job that sets output= reserves the stage name {COMMIT!r}. Rename your stage"
        )
    extension = re.split(r"[.@]", shown(output).rstrip("/").rpartition("/")[2].lower())[1:][-1:]
    if not values.setdefault("output_format", EXTENSIONS.get("".join(extension), "")):
        raise BadJob(f"the output {shown(output)} needs an output_format: {', '.join(FORMATS)}")
    if "row_group_rows" in values and values["output_format"] != "parquet":
        raise BadJob("row_group_rows needs output_format='parquet'")
    commit = StageSpec(COMMIT, Grouping.GROUP_ALL, cpus=0, gpus=0)  # it only moves files
    return (*stages, commit)


def check_output(cluster: Cluster, output: str) -> None:
    """Raise BadJob if a job evidently cannot write to its `output`.

    An empty `output` is accepted. `check_target` performs the checks.
    """
    if output:
        check_target(cluster, WriteTarget.parse(output))


def is_known_to_be_empty(cluster: Cluster, output: str) -> bool:
    """Return True if this machine can tell that a job's output has nothing to lose."""
    target = WriteTarget.parse(output)
    if target.is_tag:
        try:
            with peeking():
                return not cluster.tag(target.tag).urls
        except NotFound:
            return True
    if not output.startswith(FILE):
        return False
    folder = Path(file_path(output))
    return folder.parent.is_dir() and not _list_folder(output)[0]


def check_target(cluster: Cluster, target: WriteTarget) -> None:
    """Raise BadJob if the client can already tell that a job could not write to the target."""
    if target.is_tag:
        with peeking():
            _check_tag(cluster, target)
    elif target.location.startswith(FILE) and find_spec("fsspec"):
        from peerdisco.worker.loading import BadFunctions
        from peerdisco.worker.output.folder import Folder

        try:
            Folder(target.location, "").check()
        except BadFunctions as error:
            raise BadJob(str(error)) from None


def _check_tag(cluster: Cluster, target: WriteTarget) -> None:
    files = []
    try:
        tag = cluster.tag(target.tag, token=default_token(write=False))
        needs_token = tag.write_protected
        files = list(map(file_name, tag.urls))
    except NotFound:
        needs_token = default_token(write=True) is not None  # the user expects the tag to get it
    except TokenNeeded:
        needs_token = True  # as far as can be known before the job's end
    if needs_token:
        raise BadJob(
            f"the output {target} needs a write token, or would be protected with "
            f"{WRITE_TOKEN_VARIABLE}. A job cannot hold a token, because every user can read the "
            "job. Write to an unprotected tag instead, and then move its blobs: DDFS().put(tag, "
            "DDFS().blobs(other))"
        )
    if not all(file and parse_part_path(file.name) for file in files):
        raise BadJob(
            f"the output {target} has data that is not the output of a job, and writing would "
            "delete that data. Choose another tag, or delete this one first (peerdisco ddfs rm "
            f"{target.tag})"
        )


def store_parts(
    cluster: Cluster, spec: JobSpec, parts: Sequence[Input], paths: Input | None
) -> None:
    """Upload the output files of an inline job, and update its output tag.

    Raises BadJob if the output cannot be written.

    If the job has an `output_change`, `paths` is the file in which the commit lists the paths of
    the output files.
    """
    name = tag_name(spec.output)
    blobs = upload(cluster, [whole(Path(file_path(part.urls[0]))) for part in parts], tag=name)
    change = spec.output_change
    if paths is None or change is None:
        new_paths = list(part_names(spec.name, spec.output_format, len(parts)))
    else:
        new_paths = decode(Path(file_path(paths.urls[0])).read_bytes(), list[str])
    for _ in range(RACES_MAX):
        version, entries = _read_tag(cluster, name)
        names = [str(file.name if (file := file_name(entry)) else "") for entry in entries]
        removed, added = set(names), new_paths
        try:
            if change is not None:
                removed, added = Write(spec.name, change).in_tag(names, new_paths)
            if spec.output_guard and removed:
                last_write = last_write_of(cluster, WriteTarget.parse(spec.output))
                check(spec.output_guard, removed, added, last_write)
        except (Misfit, Refusal) as error:
            raise BadJob(f"cannot write the output {spec.output}: {error}") from None
        kept = [entry for entry, path in zip(entries, names, strict=True) if path not in removed]
        try:
            cluster.replace(
                name,
                [*kept, *map(entry_of, blobs, added)],
                if_version=version,
                as_append=change is not None and change.mode != REPLACE,
                summary=summarize_write(change, None),
                kind=kind_of_write(change),
            )
            return
        except Refused as refusal:
            if refusal.status != HTTPStatus.CONFLICT:
                raise
    raise BadJob(
        f"other writers keep changing the output {spec.output}. Nothing was written: try again"
    )


def _read_tag(cluster: Cluster, name: str) -> tuple[int, Sequence[Sequence[str]]]:
    """Return a tag's version and entries, or version 0 and no entries if it does not exist."""
    try:
        tag = cluster.tag(name, token=default_token(write=False))
    except NotFound:
        return 0, ()
    return tag.version, tag.urls


def parts_in(cluster: Cluster, target: WriteTarget) -> dict[str, Sequence[str]]:
    """Return the committed data files of an output table, as a map from path to URLs.

    Raises BadInput or BadJob if the table cannot be read.
    """
    if target.is_tag:
        entries = _read_tag(cluster, target.tag)[1]
        return {file.name: entry for entry in entries if (file := file_name(entry))}
    folder = target.location
    return read_recorded(f"list the parts of {target}", folder, lambda: _parts_in_folder(folder))


def _parts_in_folder(output: str) -> dict[str, Sequence[str]]:
    ledger = _load_ledger(output)
    is_copy = ledger.uncommitted and TEMPORARY not in _list_folder(f"{output.rstrip('/')}/")[0]
    if is_copy and not _load_ledger(output).records:  # as the commit would find, after all the work
        raise BadJob(f"the output {shown(output)} has {ledger.uncommitted[0]}, {COPIED}")
    return {path: (_join_path(output, path),) for path in ledger.parts}


def last_write_of(cluster: Cluster, target: WriteTarget) -> str:
    """Return the kind of the last write to an existing table, as `output_guards.check` takes it."""
    if target.is_tag:
        history = cluster.tag_history(target.tag, token=default_token(write=False))
        return find_last_write(history.events)
    records = _list_folder(f"{target.location.rstrip('/')}/{WRITES}/")[0]
    return APPEND if APPENDED in records else REPLACE


def is_external(entry: object) -> bool:
    """Return True if `entry` is an input outside DDFS, and this program runs on the cluster.

    A run must record its listings of such inputs, which are object stores, `file://` URLs, and
    tables that jobs have written to folders.
    """
    attempt = current_attempt()
    if attempt is None:
        return False
    place = str(entry[0] if isinstance(entry, list | tuple) and entry else entry)
    if not os.path.isabs(place) or place.startswith(attempt.folder):
        return place.startswith(FILE) or is_foreign(place)
    is_table = any(os.path.exists(f"{place}/{marker}") for marker in (WRITES, SUCCESS))
    return is_table or parse_part_path(os.path.basename(place)) is not None


def committed_parts(folder: str) -> list[str]:
    """Return the paths of the committed data files of the table in a folder.

    Raises BadInput if the table cannot be read.
    """
    if not is_external(folder):
        return _load_ledger(folder).parts
    return read_recorded(f"list {shown(folder)}", folder, lambda: _load_ledger(folder).parts)


def parts_by_table(names: Iterable[str]) -> dict[str, list[str]]:
    """Group the paths or URLs of jobs' output files by the folder of their table.

    Other files are ignored.
    """
    has_ledger = cache(lambda root: WRITES in _list_folder(root)[0])
    tables: dict[str, list[str]] = {}
    for name in names:
        if part := parse_part_path(name.rpartition("/")[2]):
            *outer, innermost = _possible_roots(name)
            root = next(filter(has_ledger, outer if part.write else ()), innermost)
            path = name.removeprefix(root)
            tables.setdefault(root, []).append(unquote(path) if name.startswith(FILE) else path)
    return tables


def _possible_roots(name: str) -> list[str]:
    """Return the parent folders of an output file that could be its table's root.

    The outermost folder comes first.
    """
    folders = name.split("/")[:-1]
    depths = range(len(folders) - len(partition_folders(name)), len(folders) + 1)
    return ["".join(f"{folder}/" for folder in folders[:depth]) for depth in depths]


def written_table(entry: str | Path) -> list[str] | None:
    """Return the paths or URLs of the committed data files of a table that jobs have written.

    Raises BadInput if the table cannot be read, or contains Parquet files that no job has written.

    Return None if the folder has no ledger, which is the manifest of its commits.
    """
    folder = with_slashes(entry)
    if is_foreign(folder):
        has_ledger = (
            folder.endswith("/") and "*" not in folder and WRITES in _list_folder(folder)[0]
        )
    else:
        has_ledger = os.path.isdir(
            f"{file_path(folder) if has_scheme(folder) else folder}/{WRITES}"
        )
    if not has_ledger:
        return None
    ledger = _load_ledger(folder)
    if others := table_files(folder, [other for other in ledger.others if other.endswith(PARQUET)]):
        raise BadInput(
            f"{shown(folder)} contains {others[0]}, which no job has written. Move that file out "
            "of the folder"
        )
    if not ledger.parts:
        raise BadInput(f"{shown(folder)} has no committed part file. Write the table again")
    _warn_of_uncommitted(folder, ledger.uncommitted)
    return [_join_path(folder, path) for path in ledger.parts]


def _load_ledger(folder: str) -> Ledger:
    try:
        path = os.path.abspath(file_path(folder) if folder.startswith(FILE) else folder)
        return read_ledger(open_store(folder if is_foreign(folder) else FILE + with_slashes(path)))
    except Exception as error:  # the errors of fsspec's file systems have no common base
        reason = without_credentials(f"{type(error).__name__}: {error}", folder)
        raise BadInput(f"cannot list {shown(folder) or '.'}: {reason}") from None


def _join_path(folder: str, path: str) -> str:
    if not has_scheme(folder):
        return with_slashes(Path(folder, path))
    first, chain, archive = split_chain(folder)
    path = quote(path, safe="/=") if folder.startswith(FILE) else path
    return f"{first.rstrip('/')}/{path}{chain}{archive}"


def _warn_of_uncommitted(folder: str, paths: Sequence[str]) -> None:
    if not paths:
        return
    # A job that is committing, or has failed at it, still has its temporary folder.
    marks = _list_folder(f"{folder.rstrip('/') or '.'}/{TEMPORARY}/")[0]
    orphans = [path for path in paths if (part := parse_part_path(path)) and part.mark not in marks]
    still_uncommitted = set(_load_ledger(folder).uncommitted) if orphans else set()
    if copied := [path for path in orphans if path in still_uncommitted]:
        warn(
            f"left out {plural(len(copied), 'part')} in {shown(folder) or '.'}, such as "
            f"{copied[0]}. Parts that are moved or copied in from another table do not count. To "
            "add their rows, move them out again, read them, and write them with mode='append'"
        )
    if count := len(paths) - len(orphans):
        warn(
            f"left out {plural(count, 'part')} in {shown(folder) or '.'} of a job that has not "
            "committed. Other programs would still read these files. If the job has failed, "
            "resume or purge it"
        )


def _find_uncommitted(names: Iterable[str]) -> set[str]:
    """Return those output files in `names` that are not part of their table's committed state.

    Such a file is in the table's folder, but not in the ledger, the table's list of commits.
    """
    files = cache(lambda root: _list_folder(root)[0])
    ledgers = cache(_load_ledger)
    tables = cache(lambda root: set(ledgers(root).parts))
    dropped = set()
    uncommitted: dict[str, list[str]] = {}
    for name in names:
        if not ((part := parse_part_path(name.rpartition("/")[2])) and part.write):
            continue
        for root in _possible_roots(name):
            if WRITES in files(root):
                path = name.removeprefix(root)
                path = unquote(path) if name.startswith(FILE) else path
                if path not in tables(root):
                    dropped.add(name)
                    if f"{part.mark}-{part.write}" not in ledgers(root).records:
                        uncommitted.setdefault(root, []).append(path)
                break
            if TEMPORARY in files(root):
                raise _unfinished_output_error(root)
    for root, paths in uncommitted.items():
        _warn_of_uncommitted(root, paths)
    return dropped


def only_committed[L: Path | tuple[str, ...]](inputs: Sequence[L], named: Container[L]) -> list[L]:
    """Remove the files that a job has not committed from a list of inputs.

    This applies to the files in a job's output folder. Raises BadInput if the folder is incomplete
    or unreadable.

    Files in `named`, which the user listed explicitly, are kept, except for a `_SUCCESS` marker in
    a folder with parts.
    """
    names = [with_slashes(entry) if isinstance(entry, Path) else entry[0] for entry in inputs]
    places = [name.rpartition("/") for name in names]
    with_parts = {folder + slash for folder, slash, file in places if is_part(file)}
    listed_parts = cache(_read_listed_parts)
    dropped = _find_uncommitted(
        name for entry, name in zip(inputs, names, strict=True) if entry not in named
    )
    kept = []
    left_out = Counter[str]()
    for entry, name, (parent, slash, file) in zip(inputs, names, places, strict=True):
        folder = parent + slash
        if name in dropped or (file == SUCCESS and folder in with_parts):
            continue
        if entry in named:
            kept.append(entry)
        elif staged := _STAGED.search(name):
            listed_parts(name[: staged.start()])  # raises BadInput if the job has not committed
        elif _RECORD.search(name):
            continue
        elif (
            (part := parse_part_path(file))
            and not part.write
            and listed_parts(folder)
            and file not in listed_parts(folder)
        ):
            left_out[folder] += 1
        else:
            kept.append(entry)
    for folder, count in left_out.items():
        warn(
            f"left out {plural(count, 'part')} in {shown(folder) or '.'} that its {SUCCESS} does "
            f"not list. To read the parts of several jobs, list each file, or remove {SUCCESS}"
        )
    return kept


def check_ended(entry: object) -> None:
    """Raise BadInput if an input folder contains only the temporary files of an unfinished job.

    For a pattern, the folder that the pattern searches is checked.
    """
    if isinstance(entry, str | Path):
        folder = re.sub(r"(/[^/]*\*[^/]*)*/?\Z", "", with_slashes(entry), count=1) + "/"
        if {name for name in _list_folder(folder)[0] if name[0] != "."} == {TEMPORARY}:
            raise _unfinished_output_error(folder)


def _unfinished_output_error(folder: str) -> BadInput:
    return BadInput(
        f"{shown(folder) or '.'} has no {SUCCESS}: the job that writes it has failed or not ended"
    )


def _list_folder(folder: str) -> tuple[set[str], Callable[[], bytes]]:
    """Return a folder's file names, and a function that reads its `_SUCCESS` file.

    The set of names is empty if this machine cannot list the folder.
    """
    try:
        if is_foreign(folder):
            system, path = locate(folder)
            system.invalidate_cache()
            files = {
                entry.rstrip("/").rpartition("/")[2] for entry in system.ls(path, detail=False)
            }
            return files - {""}, lambda: system.cat_file(f"{path.rstrip('/')}/{SUCCESS}")
        place = Path(file_path(folder) if folder.startswith(FILE) else folder)
        return set(os.listdir(place)), (place / SUCCESS).read_bytes
    except Exception:  # perhaps only the nodes can list the folder
        return set(), bytes


def _read_listed_parts(folder: str) -> set[str]:
    """Return the names of the committed output files in a folder.

    They are read from the folder's ledger (its list of commits) or `_SUCCESS` file. The set is
    empty if the folder has neither.
    """
    files, read = _list_folder(folder)
    if WRITES in files:
        return {WRITES, *_load_ledger(folder).parts}
    try:
        parts = set(read().decode().split()) if SUCCESS in files else set()
    except Exception as error:  # the errors of fsspec's file systems have no common base
        reason = without_credentials(str(error), folder)
        raise BadInput(f"cannot read {shown(folder)}{SUCCESS}: {reason}") from None
    if not parts and TEMPORARY in files:
        raise _unfinished_output_error(folder)
    if missing := sorted(parts - files):
        raise BadInput(
            f"the folder {shown(folder)} lacks the file {missing[0]}, which its {SUCCESS} lists"
        )
    return parts
