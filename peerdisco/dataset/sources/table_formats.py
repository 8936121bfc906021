"""Refuses to take the files of an Iceberg or Hudi table for plain Parquet files.

Such a table keeps the files of its earlier versions. It is recognized only by the names of its
metadata files, which are never parsed.
"""

import glob
import os
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

from peerdisco.client.errors import BadInput
from peerdisco.client.jobs.inputs import Input
from peerdisco.dataset.sources.files import FILES_AT_ONCE, File, list_locations
from peerdisco.spec.writing.table_folders import is_partition
from peerdisco.spec.writing.written_output import shown
from peerdisco.stores.urls import locate
from peerdisco_common.urls import is_foreign

LEVELS_MAX = 6
"""How many folders above a file are checked, besides partitions. Iceberg nests up to five."""
REMOTE_FOLDERS_MAX = 16
"""Each folder in an object store costs requests, so only the outermost folders are checked."""

_ICEBERG_SUFFIX = ".metadata.json"
_HUDI_FOLDER = ".hoodie"
_REMEDIES = {
    "Iceberg": "Load the table with pyiceberg, as in read(catalog.load_table('shop.orders'))",
    "Hudi": "Read the table with a library for Hudi, and pass the result to from_items",
}


def check_named_files(given: Sequence[Input], files: Sequence[File]) -> None:
    """Raise BadInput for the files of such a table, unless the user has named exactly one."""
    names = list(list_locations(file.place for file in files))
    is_one_named_file = len(names) == 1 and names[0] in list_locations(given)
    if not is_one_named_file and (problem := _describe_table(names)):
        raise BadInput(problem)


def refuse_if_in_table(files: Sequence[File]) -> None:
    """Raise BadInput if one of the files belongs to such a table."""
    if problem := _describe_table(list_locations(file.place for file in files)):
        raise BadInput(problem)


@contextmanager
def explain_refusal(given: Sequence[Input]) -> Iterator[None]:
    """Replace an error about the files of such a table, because it might advise a pattern."""
    try:
        yield
    except BadInput:
        folders = filter(_selects_many_files, list_locations(given))
        if problem := _describe_table(f"{name.rstrip('/')}/" for name in folders):
            raise BadInput(problem) from None
        raise


def _selects_many_files(name: str) -> bool:
    return name.endswith(("/", "*")) or os.path.isdir(name)


def _describe_table(names: Iterable[str]) -> str:
    """Return a message about the first table that contains one of the files, or ""."""
    parents = {name.rpartition("/")[0] for name in names}
    ancestors = {ancestor for parent in parents for ancestor in _list_ancestors(parent)}
    folders = sorted(ancestors, key=lambda folder: (folder.count("/"), folder))
    formats = {folder: _detect_local(folder) for folder in folders if not is_foreign(folder)}
    if remote := list(filter(is_foreign, folders))[:REMOTE_FOLDERS_MAX]:
        with ThreadPoolExecutor(FILES_AT_ONCE) as pool:
            formats.update(zip(remote, pool.map(_detect_remote, remote), strict=True))
    for folder, table_format in formats.items():
        if table_format:
            return (
                f"the files of the {table_format} table {shown(folder)} may contain deleted and "
                f"outdated rows, because read does not apply {table_format} metadata to them. "
                f"{_REMEDIES[table_format]}"
            )
    return ""


def _list_ancestors(folder: str) -> Iterator[str]:
    """Yield a folder and its nearest ancestors, except for `key=value` partition folders."""
    levels = 0
    while levels < LEVELS_MAX and folder.strip("/") and not folder.endswith((":/", "://")):
        parent, _, name = folder.rpartition("/")
        if not is_partition(name):
            yield folder
            levels += 1
        folder = parent


def _detect_local(folder: str) -> str:
    if any(glob.iglob(f"{glob.escape(folder)}/metadata/*{_ICEBERG_SUFFIX}")):
        return "Iceberg"
    return "Hudi" if os.path.isdir(f"{folder}/{_HUDI_FOLDER}") else ""


def _detect_remote(folder: str) -> str:
    with suppress(Exception):  # A user may have access to only a part of the bucket.
        system, path = locate(folder)
        metadata = f"{path}/metadata"
        names = system.ls(metadata, detail=False) if system.isdir(metadata) else ()
        if any(name.endswith(_ICEBERG_SUFFIX) for name in names):
            return "Iceberg"
        if system.isdir(f"{path}/{_HUDI_FOLDER}"):
            return "Hudi"
    return ""
