"""The client's part in a job's `output`: early checks, inline jobs, and such output as an input.

Next: `peerdisco/spec/written_output.py`.
"""

from __future__ import annotations

import os
import re
from collections import Counter
from collections.abc import Callable, Container, Sequence
from functools import cache
from importlib.util import find_spec
from pathlib import Path
from typing import Any, TypeVar

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import BadInput, BadJob, NotFound, TokenNeeded
from peerdisco.client.storage.chunks import whole
from peerdisco.client.storage.entries import entry_of
from peerdisco.client.storage.upload import upload
from peerdisco.client.tagging.tagnames import WRITE_TOKEN_VARIABLE, default_token
from peerdisco.client.warnings import warn
from peerdisco.messages import Grouping, Input, JobSpec, StageSpec
from peerdisco.spec.written_output import (
    COMMIT,
    EXTENSIONS,
    FORMATS,
    SUCCESS,
    TEMPORARY,
    is_part,
    is_tag,
    part_names,
    shown,
    without_credentials,
)
from peerdisco.stores.urls import locate
from peerdisco_common.plural import plural
from peerdisco_common.rest.file_names import file_name
from peerdisco_common.urls import FILE, file_path, is_foreign, tag_name

L = TypeVar("L", bound=Path | tuple[str, ...])

_STAGED = re.compile(rf"(?<![^/]){TEMPORARY}/[0-9a-f]{{8}}/[^/]+\Z")


def with_output(stages: tuple[StageSpec, ...], values: dict[str, Any]) -> tuple[StageSpec, ...]:
    """Append the commit stage if there is an `output`, and fill in its format. Raises BadJob."""
    if (output := values.get("output")) is None:
        for name in values.keys() & {"output_format", "output_columns"}:
            raise BadJob(f"{name} needs an output: pass output='tag://name' or a URL")
        return stages
    for name in values.keys() & {"temporary", "save", "save_results"}:
        raise BadJob(f"a job with an output cannot have {name}: its results only name the parts")
    if any(stage.name == COMMIT for stage in stages):
        raise BadJob(f"a job with an output has its own stage {COMMIT!r}: rename yours")
    extension = re.split(r"[.@]", shown(output).rstrip("/").rpartition("/")[2].lower())[1:][-1:]
    if not values.setdefault("output_format", EXTENSIONS.get("".join(extension), "")):
        raise BadJob(f"the output {shown(output)} needs an output_format: {', '.join(FORMATS)}")
    commit = StageSpec(COMMIT, Grouping.GROUP_ALL, cpus=0, gpus=0)  # it only moves files
    return (*stages, commit)


def check_target(cluster: Cluster, output: str) -> None:
    """Raises BadJob for an output that the job could not write, as far as that is known here."""
    if is_tag(output):
        _check_tag(cluster, output)
    elif output.startswith(FILE) and find_spec("fsspec"):
        from peerdisco.worker.loading import BadFunctions
        from peerdisco.worker.output.folder import Folder

        try:
            Folder(output, "").check()
        except BadFunctions as error:
            raise BadJob(str(error)) from None


def _check_tag(cluster: Cluster, output: str) -> None:
    files = []
    try:
        tag = cluster.tag(tag_name(output), token=default_token(write=False))
        needs_token, files = tag.write_protected, list(map(file_name, tag.urls))
    except NotFound:
        needs_token = default_token(write=True) is not None  # the user expects the tag to get it
    except TokenNeeded:
        needs_token = True  # as far as can be known before the job's end
    if needs_token:
        raise BadJob(
            f"the output {output} needs a write token, or would get that of {WRITE_TOKEN_VARIABLE}"
            ", but a job cannot hold a token, since every user can read it. Without one, write to "
            "another tag, and move its blobs: DDFS().put(tag, DDFS().blobs(other))"
        )
    if not all(file and is_part(file.name) for file in files):
        raise BadJob(
            f"the output {output} has data that is not the output of a job, which would be lost: "
            f"name another tag, or delete this one first (peerdisco ddfs rm {tag_name(output)})"
        )


def store_parts(cluster: Cluster, spec: JobSpec, parts: Sequence[Input]) -> None:
    """Upload the local parts of an inline job, and make them the contents of its output tag."""
    name = tag_name(spec.output)
    blobs = upload(cluster, [whole(Path(file_path(one.urls[0]))) for one in parts], tag=name)
    names = part_names(spec.name, spec.output_format, len(parts))
    cluster.replace(name, list(map(entry_of, blobs, names)))


def only_committed(found: Sequence[L], named: Container[L]) -> list[L]:
    """Drop the inputs that lie in a job's output but are not committed parts. Raises BadInput.

    Files that the user has `named` one by one stay, except for a `_SUCCESS` beside parts.
    """
    names = [str(one) if isinstance(one, Path) else one[0] for one in found]
    places = [name.rpartition("/") for name in names]
    with_parts = {folder + slash for folder, slash, file in places if is_part(file)}
    listed = cache(_listed)
    kept, left_out = [], Counter[str]()
    for one, name, (above, slash, file) in zip(found, names, places, strict=True):
        folder = above + slash
        if file == SUCCESS and folder in with_parts:
            continue
        if one in named:
            kept.append(one)
        elif staged := _STAGED.search(name):
            listed(name[: staged.start()])
        elif is_part(file) and listed(folder) and file not in listed(folder):
            left_out[folder] += 1
        else:
            kept.append(one)
    for folder, count in left_out.items():
        warn(
            f"left out {plural(count, 'part')} in {shown(folder) or '.'} that its {SUCCESS} does "
            f"not list: to read the parts of several jobs, name each, or remove {SUCCESS}"
        )
    return kept


def check_ended(entry: object) -> None:
    """Raise BadInput for a folder, or a pattern in one, that has only uncommitted parts."""
    if isinstance(entry, str | Path):
        folder = re.sub(r"(/[^/]*\*[^/]*)*/?\Z", "", str(entry), count=1) + "/"
        if {name for name in _files(folder)[0] if name[0] != "."} == {TEMPORARY}:
            raise _not_ended(folder)


def _not_ended(folder: str) -> BadInput:
    return BadInput(
        f"{shown(folder) or '.'} has no {SUCCESS}: the job that writes it has failed or not ended"
    )


def _files(folder: str) -> tuple[set[str], Callable[[], bytes]]:
    """Return a folder's file names (none if unlistable), and a function that reads `_SUCCESS`."""
    try:
        if is_foreign(folder):
            system, path = locate(folder)
            system.invalidate_cache()
            files = {one.rstrip("/").rpartition("/")[2] for one in system.ls(path, detail=False)}
            return files - {""}, lambda: system.cat_file(f"{path.rstrip('/')}/{SUCCESS}")
        place = Path(file_path(folder) if folder.startswith(FILE) else folder)
        return set(os.listdir(place)), (place / SUCCESS).read_bytes
    except Exception:  # perhaps only the nodes can list the folder
        return set(), bytes


def _listed(folder: str) -> set[str]:
    """Return the parts that a folder's `_SUCCESS` lists; none if that file cannot be found."""
    files, read = _files(folder)
    try:
        parts = set(read().decode().split()) if SUCCESS in files else set()
    except Exception as error:  # the errors of fsspec's file systems have no common base
        reason = without_credentials(str(error), folder)
        raise BadInput(f"cannot read {shown(folder)}{SUCCESS}: {reason}") from None
    if not parts and TEMPORARY in files:
        raise _not_ended(folder)
    if missing := sorted(parts - files):
        raise BadInput(f"{shown(folder)} lacks {missing[0]}, which its {SUCCESS} lists")
    return parts
