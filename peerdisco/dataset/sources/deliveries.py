"""The files that `read(..., not_in=table)` has found, with their lasting names and versions.

The table is the only record of what it has loaded: each row contains the name and the version of
its file. `new_files.py` in the parent package chooses the files, and `writes/file_loads.py` commits
their rows.
"""

import os
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from hashlib import blake2b
from typing import Any

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import BadInput, NoFiles
from peerdisco.client.jobs.inputs import Input, TableFile
from peerdisco.client.steps.current import current_attempt
from peerdisco.client.table_ids import is_within
from peerdisco.client.tagging.tagnames import istag, parse_tag
from peerdisco.client.warnings import warn
from peerdisco.dataset.sources.files import File, list_files, list_locations
from peerdisco.dataset.sources.listing import as_url, read_entries
from peerdisco.spec.input_versions import ID_KEYS, TIME_KEYS, validator_of_info
from peerdisco.spec.table_changes import parse_part_path
from peerdisco.spec.writing.written_output import shown, without_credentials
from peerdisco.stores.urls import locate
from peerdisco_common.local_paths import with_slashes
from peerdisco_common.plural import plural
from peerdisco_common.rest.file_names import (
    file_name,
    printable_name,
    readable,
    stored_files,
)
from peerdisco_common.urls import BLOB, TAG, WEB, has_scheme

NAME, VERSION = COLUMNS = "source_file", "source_version"
"""The columns in which each loaded row names its file."""
NAMED_FILES_MAX = 20
"""The number of skipped files that get a warning of their own."""

NOT_FOR_TABLES = (
    "not_in= is for delivered files, and not for a table, whose rows may move to other files. "
    "Select its new rows with a filter, or write them with mode='upsert'"
)

type Record = Mapping[str, frozenset[str]]
"""The versions of which a table has rows, by the name of their file."""


@dataclass(frozen=True)
class Delivery:
    """One version of one file.

    Attributes:
        name: The absolute path, the URL, or the tag and the stored name. It does not depend on how
            the source was spelled.
        input_name: The name that a reader receives with the file's first chunk.
        inputs: The job inputs that contain the file.
    """

    name: str
    version: str
    input_name: str
    inputs: Sequence[Input]

    @property
    def is_empty(self) -> bool:
        """Whether the version shows that the file has no bytes. That of a tag never does."""
        return self.version.startswith("0-")


@dataclass(frozen=True)
class Load:
    """The files that a source reads because a table lacks them.

    Attributes:
        table: The `table_id` of that table.
        files: The files that are read, by the names that tasks know them by.
        replaced: What the table has of the files that have changed.
        listed: The number of all files in the source, including the loaded ones.
        skipped: The errors of the files that could not be read, by name.
    """

    table: str
    files: Mapping[str, Delivery]
    replaced: Record
    listed: int
    skipped: Mapping[str, str] = field(default_factory=dict)

    @property
    def inputs(self) -> list[Input]:
        """The job inputs that contain the files."""
        return [chunk for file in self.files.values() for chunk in file.inputs]

    def without(self, errors: Mapping[str, str]) -> Load:
        """Return a load that skips some files. `errors` has the same keys as `files`."""
        files = {key: file for key, file in self.files.items() if key not in errors}
        failed = {file.name: errors[key] for key, file in self.files.items() if key in errors}
        return replace(self, files=files, skipped={**self.skipped, **failed})

    def check_skipped(self, fraction_max: float) -> None:
        """Raise BadInput if more files have failed than `max_failed_inputs` allows."""
        if self.skipped and len(self.skipped) / self.listed > fraction_max:
            name, error = next(iter(self.skipped.items()))
            raise BadInput(
                f"{len(self.skipped):,} of {plural(self.listed, 'file')} cannot be loaded, and "
                f"max_failed_inputs is {fraction_max:g}. Repair or remove such files, or allow a "
                f"larger fraction. The first is {name}: {error}"
            )


def warn_of_skipped(errors: Mapping[str, str]) -> None:
    """Name the files that a load leaves out."""
    for name, error in list(errors.items())[:NAMED_FILES_MAX]:
        warn(f"skipped {name}, which the next load will try again: {error}")
    if len(errors) > NAMED_FILES_MAX:
        warn(f"skipped {plural(len(errors) - NAMED_FILES_MAX, 'more file')}")


def list_deliveries(cluster: Cluster, inputs: Iterable[Input]) -> Iterator[Delivery]:
    """Yield the files of a source without opening them. Raises BadInput or NotFound."""
    folders: dict[str, dict[str, Any]] = {}
    for entry in map(as_url, inputs):
        if isinstance(entry, str) and istag(entry):
            yield from _list_tag(cluster, entry, None, set())
            continue
        try:
            files = list_files(cluster, [entry])
        except NoFiles as error:  # Its files may have been removed after their loads.
            warn(f"there is nothing to load: {error}")
            continue
        yield from (_identify(file, folders) for file in files)


def _list_tag(
    cluster: Cluster, url: str, token: str | None, visited: set[str]
) -> Iterator[Delivery]:
    tag = parse_tag(url)
    if tag.name in visited:
        return
    visited.add(tag.name)
    token = tag.token or token
    for stored in stored_files(read_entries(cluster, tag.name, token)):
        first = stored.entries[0][0]
        urls = [readable(entry)[0] for entry in stored.entries]
        if istag(first):
            yield from _list_tag(cluster, first, token, visited)
        elif stored.name is None or not urls[0].startswith(BLOB):
            raise _refuse(f"{TAG}{tag.name}", "it has an entry that is not a pushed file")
        elif parse_part_path(stored.name.name):
            raise _refuse_table(f"{TAG}{tag.name}/{stored.name.name}")
        elif stored.name.part and stored.name.part.first:
            raise _refuse(f"{TAG}{tag.name}", f"it has only {stored.name}")
        else:
            name = printable_name(f"{TAG}{tag.name}/{stored.name.name}")
            version = blake2b(" ".join(urls).encode(), digest_size=12).hexdigest()
            yield Delivery(name, version, str(file_name(stored.entries[0])), stored.entries)


def _identify(file: File, folders: dict[str, dict[str, Any]]) -> Delivery:
    """Find the name and the version of a file outside the cluster."""
    location = next(list_locations([file.place]), "")
    if not location or location.startswith(WEB):
        raise _refuse(
            shown(file.name), "only folders, object stores and tags reveal a changed file"
        )
    attempt = current_attempt()
    if attempt and is_within(location, attempt.folder):
        raise _refuse(file.name, "it was sent with the program, and has another path in each run")
    if not has_scheme(location) and os.path.islink(location):  # such as `latest.csv`
        location = with_slashes(os.path.realpath(location))
    name = printable_name(shown(location) if has_scheme(location) else location)
    part = parse_part_path(name.rpartition("/")[2])
    if part and (part.write or isinstance(file.job_input, TableFile)):
        raise _refuse_table(name)
    try:
        if has_scheme(location):
            version = _find_remote_version(location, folders)
        else:
            status = os.stat(location)
            version = f"{status.st_size}-{status.st_mtime_ns}"
    except Exception as error:  # The errors of fsspec have no common base class.
        reason = without_credentials(f"{type(error).__name__}: {error}", location)
        raise _refuse(name, f"this machine cannot find its version ({reason})") from None
    return Delivery(name, version, file.name, [file.job_input])


def _find_remote_version(url: str, folders: dict[str, dict[str, Any]]) -> str:
    """Return an object's version. `folders` keeps the listings, which save a request per file."""
    system, path = locate(url)
    folder, _, name = path.rpartition("/")
    parent = url.rpartition("/")[0]
    if parent not in folders:
        system.invalidate_cache()
        listing: Sequence[Mapping[str, Any]] = system.ls(folder or "/", detail=True)
        folders[parent] = {info["name"].rpartition("/")[2]: info for info in listing}
    info = folders[parent].get(name) or system.info(path)
    validator = validator_of_info(info, (*ID_KEYS, *TIME_KEYS, "created"))
    if not validator:
        raise ValueError("the store reports neither an ETag nor a time")
    return f"{info['size']}-{validator}"


def _refuse_table(name: str) -> BadInput:
    return BadInput(f"{name} belongs to a table, as its name shows. {NOT_FOR_TABLES}")


def _refuse(name: str, reason: str) -> BadInput:
    return BadInput(
        f"not_in= could not recognize {name} next time, because {reason}. Put the files into a "
        "shared folder, an object store or a tag, or read them without not_in="
    )
