"""Listing of local and `file://` folders that are not tables, such as a folder of CSV files.

Jobs refuse such folders, because they cannot know which files are meant. `read` accepts a folder if
all its files have one format.
"""

import os
from collections.abc import Iterator, Sequence
from pathlib import Path

from peerdisco.client.errors import BadInput, NoFiles
from peerdisco.client.jobs.inputs import Input
from peerdisco.client.jobs.shared_files import shared_path, shared_url
from peerdisco.client.steps.current import read_recorded
from peerdisco.client.storage.folders import local_table
from peerdisco.spec.writing.written_output import SUCCESS, TEMPORARY, WRITES
from peerdisco_common.local_paths import with_slashes
from peerdisco_common.urls import FILE

_CLUTTER = ("desktop.ini", "thumbs.db", "__macosx")
_CLUTTER_PREFIXES = (".", "~$")
"""Names that desktops add. Excel keeps a file such as `~$sales.xlsx` beside an open workbook."""


def expand_home(entry: Input) -> Input:
    """Replace a leading `~` with the home folder, as pandas and DuckDB do."""
    is_in_home = isinstance(entry, str | Path) and with_slashes(entry).startswith("~/")
    return os.path.expanduser(str(entry)) if is_in_home and not os.path.exists("~") else entry


def path_of(entry: Input) -> str:
    """Return the path that a plain path or a `file://` URL names on this machine."""
    return shared_path(str(entry)) if str(entry).startswith(FILE) else str(entry)


def is_plain_folder(entry: Input) -> bool:
    """Return True for a folder that is neither a Parquet table nor the output of a job."""
    if not isinstance(entry, str | Path) or not os.path.isdir(path_of(entry)):
        return False
    folder = Path(path_of(entry))
    has_marker = any((folder / name).exists() for name in (SUCCESS, TEMPORARY, WRITES))
    try:
        return not (has_marker or local_table(folder))
    except OSError as error:
        raise BadInput(f"cannot read {entry}: {error.strerror}") from None


def expand_folders(inputs: Sequence[Input]) -> list[Input]:
    """Replace each plain folder with the files at any depth below it, in the order of their names.

    A table within the folder stays one input, so that only its committed files are read.
    """
    expanded: list[Input] = []
    for entry in inputs:
        found = _list_folder(str(entry)) if is_plain_folder(entry) else [entry]
        if not found:
            raise NoFiles(f"the folder {entry} has no files")
        expanded += found
    return expanded


def _list_folder(folder: str) -> list[Input]:
    paths = _walk(Path(path_of(folder)), ())
    if not folder.startswith(FILE):
        return list(paths)
    # A run must see the same files after a restart.
    return read_recorded(f"list {folder}", folder, lambda: [shared_url(path) for path in paths])


def _walk(folder: Path, ancestors: tuple[Path, ...]) -> Iterator[Path]:
    if folder.resolve() in ancestors:  # a link to a folder above
        return
    for entry in sorted(os.scandir(folder), key=lambda entry: os.path.normcase(entry.name)):
        if entry.name.lower() in _CLUTTER or entry.name.startswith(_CLUTTER_PREFIXES):
            continue
        path = folder / entry.name
        if not entry.is_file(follow_symlinks=False) and is_plain_folder(path):
            yield from _walk(path, (*ancestors, folder.resolve()))
        else:
            yield path
