"""The files that `read(..., not_in=table)` has found, with their lasting names and versions.

The table is the only record of what it has loaded: each row contains the name and the version of
its file. A version consists of a *stamp*, which shows without opening the file that it is
unchanged, and of its contents (`contents.py`). `new_files.py` in the parent package chooses the
files, and `writes/file_loads.py` commits their rows.
"""

import os
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from hashlib import blake2b
from typing import Any

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import BadInput, NoFiles
from peerdisco.client.jobs.inputs import Input, TableFile
from peerdisco.client.steps.current import current_attempt
from peerdisco.client.table_ids import identify_url, is_within
from peerdisco.client.tagging.tagnames import istag, parse_tag
from peerdisco.client.warnings import warn
from peerdisco.dataset.sources.files import File, list_files, list_locations
from peerdisco.dataset.sources.listing import as_url, read_entries
from peerdisco.spec.input_versions import ID_KEYS, TIME_KEYS, validator_of_info, version_of_file
from peerdisco.spec.table_changes import parse_part_path
from peerdisco.spec.writing.written_output import shown, without_credentials
from peerdisco.stores.urls import locate
from peerdisco_common.local_paths import with_slashes
from peerdisco_common.plural import plural
from peerdisco_common.rest.file_names import (
    file_name,
    is_file,
    printable_name,
    readable,
    stored_files,
)
from peerdisco_common.urls import BLOB, TAG, WEB, has_scheme

NAME, VERSION = COLUMNS = "source_file", "source_version"
"""The columns in which each loaded row names its file."""
COPY, NEW = "copy", "new"
"""The values of the option `same_contents`."""
_BEFORE_CONTENTS = " b3-"
BLOB_BYTES = 1 << 20
"""The assumed size of a blob, which a tag does not list."""
NAMED_FILES_MAX = 20
"""The number of skipped files that get a warning of their own."""

NOT_FOR_TABLES = (
    "not_in= is for delivered files, and not for a table, whose rows may move to other files. "
    "Select its new rows with a filter, or write them with mode='upsert'"
)

type Record = Mapping[str, frozenset[str]]
"""The versions of which a table has rows, by the name of their file."""


def split_version(version: str) -> tuple[str, str]:
    """Return the stamp and the contents in a version. Release 0.11.0 recorded no contents."""
    stamp, _, contents = version.partition(_BEFORE_CONTENTS)
    return stamp, contents


@dataclass(frozen=True)
class Delivery:
    """One version of one file, or of one sheet of a workbook.

    Attributes:
        name_without_sheet: The absolute path, the URL, or the tag and the stored name. It does not
            depend on how the source was spelled.
        stamp: The stored size with the time or the ETag, or a hash of a tag's entries.
        input_name: The name that a reader receives with the file's first chunk.
        inputs: The job inputs that contain the file.
        whole: The file, unless a tag stores it in chunks.
        location: The path or the URL with its credentials, unless the file is in a tag.
        guard: Like `stamp`, but it also changes if a local file is swapped and put back.
        suffix: `#` and the chosen sheet, or a digest if the name is taken by other rows.
        beginnings: The contents of those beginnings of the file that may be loaded files.
        error: Why the file cannot be loaded, if that is known.
        replaces: What the table has of the files whose rows this file replaces.
    """

    name_without_sheet: str
    stamp: str
    input_name: str
    inputs: Sequence[Input]
    whole: File | None
    location: str = ""
    guard: str = ""
    suffix: str = ""
    contents: str = ""
    beginnings: Sequence[str] = ()
    error: str = ""
    replaces: Record = field(default_factory=dict)

    @property
    def name(self) -> str:
        """The name in the file's rows."""
        return self.name_without_sheet + self.suffix

    @property
    def former_name(self) -> str:
        """The name that release 0.11.0 has given to the file."""
        is_url = has_scheme(self.location)
        return printable_name(shown(self.location)) if is_url else self.name_without_sheet

    @property
    def version(self) -> str:
        """The version in the file's rows."""
        return f"{self.stamp}{_BEFORE_CONTENTS}{self.contents}"

    @property
    def stored_bytes(self) -> int:
        """The size of the file as it is stored. For a tag, this is an estimate."""
        return int(self.stamp.partition("-")[0]) if self.location else len(self.inputs) * BLOB_BYTES

    @property
    def size(self) -> int:
        """The size of the contents."""
        return int(self.contents.partition("-")[0])

    @property
    def is_empty(self) -> bool:
        """Whether the file has nothing but white space after decompression."""
        return self.contents.startswith("0-")


@dataclass(frozen=True)
class Load:
    """The files that a source reads because a table lacks them.

    Attributes:
        table: The `table_id` of that table.
        files: The files that are read, by the names that tasks know them by.
        listed: The number of all files in the source, including the loaded ones.
        parts: The table's parts that the files were compared with.
        record: The files whose rows are in those parts.
        same_contents: The option of `read`.
        copies: The name of the original of each file that is left out as a copy.
        skipped: The errors of the files that could not be read, by name.
        is_stored: Whether the rows are already computed, so that no further file can fail.
    """

    table: str
    files: Mapping[str, Delivery]
    listed: int
    parts: frozenset[str]
    record: Record
    same_contents: str | None
    copies: Mapping[str, str]
    skipped: Mapping[str, str] = field(default_factory=dict)
    is_stored: bool = False

    @property
    def inputs(self) -> list[Input]:
        """The job inputs that contain the files."""
        return [chunk for file in self.files.values() for chunk in file.inputs]

    @property
    def replaced(self) -> Record:
        """What the table has of the files whose rows the load replaces."""
        return dict(item for file in self.files.values() for item in file.replaces.items())

    def without(self, errors: Mapping[str, str]) -> Load:
        """Return a load that skips some files. `errors` has the same keys as `files`."""
        files = {key: file for key, file in self.files.items() if key not in errors}
        failed = {key: file for key, file in self.files.items() if key in errors}
        skipped = {**self.skipped, **{file.name: errors[key] for key, file in failed.items()}}
        load = replace(self, files=files, skipped=skipped)
        holders = {name: file.name for file in failed.values() for name in file.replaces}
        blocked = {
            key: f"its earlier rows can only be replaced by those of {holders[file.name]}"
            for key, file in files.items()
            if file.name in holders
        }
        return load.without(blocked) if blocked else load

    def find_changes(self) -> dict[str, str]:
        """Return an error for each file that has changed since it was listed, by its key."""
        folders: dict[str, dict[str, Any]] = {}
        errors = {}
        for key, file in self.files.items():
            with suppress(FileNotFoundError):  # The program may remove a file that it has read.
                if file.location and _find_stamp(file.location, folders)[1] != file.guard:
                    errors[key] = (
                        "it has changed since read was called. Load it when it no longer changes"
                    )
        return errors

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
            stamp = blake2b(" ".join(urls).encode(), digest_size=12).hexdigest()
            entry = stored.entries[0]
            whole = File(entry, name, entry[:1]) if is_file(entry) else None
            yield Delivery(name, stamp, str(file_name(entry)), stored.entries, whole)


def _identify(file: File, folders: dict[str, dict[str, Any]]) -> Delivery:
    """Find the name and the stamp of a file outside the cluster."""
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
    name = printable_name(identify_url(location) if has_scheme(location) else location)
    part = parse_part_path(name.rpartition("/")[2])
    if part and (part.write or isinstance(file.job_input, TableFile)):
        raise _refuse_table(shown(name))
    try:
        stamp, guard = _find_stamp(location, folders)
    except Exception as error:  # The errors of fsspec have no common base class.
        reason = without_credentials(f"{type(error).__name__}: {error}", location)
        raise _refuse(shown(location), f"this machine cannot find its version ({reason})") from None
    return Delivery(name, stamp, file.name, [file.job_input], file, location, guard)


def _find_stamp(url: str, folders: dict[str, dict[str, Any]]) -> tuple[str, str]:
    """Return a file's stamp and guard. `folders` keeps the listings, which save many requests."""
    if not has_scheme(url):
        status = os.stat(url)
        return f"{status.st_size}-{status.st_mtime_ns}", version_of_file(status)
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
    stamp = f"{info['size']}-{validator}"
    return stamp, stamp


def _refuse_table(name: str) -> BadInput:
    return BadInput(f"{name} belongs to a table, as its name shows. {NOT_FOR_TABLES}")


def _refuse(name: str, reason: str) -> BadInput:
    return BadInput(
        f"not_in= could not recognize {name} next time, because {reason}. Put the files into a "
        "shared folder, an object store or a tag, or read them without not_in="
    )
