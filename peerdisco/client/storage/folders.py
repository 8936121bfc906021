"""Finds the data files in a folder that holds a table written by Spark or pandas.

Other folders are rejected, because only the user knows which of their files to read. See also
`spec/writing/table_folders.py`.
"""

import os
from collections.abc import Iterable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

from peerdisco.client.errors import BadInput
from peerdisco.client.storage.sources import File, NamedFile
from peerdisco.spec.writing.table_folders import (
    PARQUET,
    is_partition,
    name_in_table,
    partition_folders,
    partition_values,
)
from peerdisco_common.local_paths import with_slashes

INTEGERS, TEXT = "integers", "text"
"""The types of partition columns."""
LOGS = {"_delta_log": "Delta Lake", ".hoodie": "Hudi", "_spark_metadata": "Spark's streaming"}
"""The folders in which table formats log their current files.

Other files may hold outdated rows.
"""


def with_tables(files: Iterable[File | NamedFile]) -> Iterator[File | NamedFile]:
    """Yield the files to push, replacing each table's folder with the data files in it.

    The name of each data file includes its partition folders.

    Raises BadInput for a file that is passed individually, and would lose its partition columns.
    """
    for file in files:
        name = with_slashes(file) if isinstance(file, str | Path) else ""
        if is_table(name):
            yield from (
                (Path(name, relative), name_in_table(relative))
                for relative in local_table(Path(name))
            )
            continue
        if name.endswith(PARQUET) and (folders := partition_folders(name)):
            raise BadInput(
                f"{name} would be stored without its partition columns, {'/'.join(folders)}. Push "
                "the folder of the whole table without -r (--recursive), or choose the files' "
                "names with --keep-paths or (file, name) pairs"
            )
        yield file


def with_partition_types(reader: Any, names: Iterable[str]) -> tuple[Any, dict[str, str]]:
    """Configure a `parquet_reader` with the partition columns that must be read as strings.

    A column is read as strings if some of its values are not integers, or if two values would
    become the same integer. Tasks cannot decide this, because each task sees the name of only one
    file.

    Return the reader, unchanged if it is of another kind, and the types of the partition columns
    that it reads. The key "" stands for columns that only the nodes will find. Raises BadInput if
    `text_partitions` names an unknown column.
    """
    if reader is None:
        return None, {}
    from peerdisco.functions.readers import parquet_reader  # slow to import

    if getattr(reader, "func", reader) is not parquet_reader:
        return reader, {}
    options = getattr(reader, "keywords", {})
    wanted = options.get("columns")
    given = options.get("text_partitions", ())
    texts = [given] if isinstance(given, str) else list(given)
    names = list(names)
    known = dict.fromkeys(column for name in names for column in partition_values(name))
    if known and (unknown := [column for column in texts if column not in known]):
        raise BadInput(
            f"text_partitions names {unknown[0]!r}, which is not a partition column of the inputs. "
            f"Their partition columns are {', '.join(known)}"
        )
    value_types = {
        (key, type(value)) for name in names for key, value in partition_values(name).items()
    }
    read = sorted(column for column in {*known, *texts} if wanted is None or column in wanted)
    mixed = [column for column in read if {(column, int), (column, str)} <= value_types]
    mixed += [
        column for column in read if column not in (*mixed, *texts) and _would_merge(column, names)
    ]
    types = {column: INTEGERS for column in read if (column, int) in value_types}
    types |= {
        column: TEXT
        for column in read
        if column in (*texts, *mixed) or (column, str) in value_types
    }
    typed = partial(reader, text_partitions=[*texts, *mixed]) if mixed else reader
    return typed, types if known else {"": INTEGERS, **types}


def _would_merge(column: str, names: Iterable[str]) -> bool:
    """Return True if two values of a column are equal as integers, like `01234` and `1234`."""
    pairs = {
        (partition_values(name).get(column), partition_values(name, [column]).get(column))
        for name in names
    }
    return len(dict(pairs)) < len(pairs)


def is_table(name: str) -> bool:
    """Return True if a name is the path of a local folder that contains a table."""
    try:
        # Path.is_dir raises for long URLs.
        return os.path.isdir(name) and bool(local_table(Path(name)))
    except BadInput:
        return False


def local_table(folder: Path) -> list[str]:
    """List the files of a local table, relative to its folder; see `table_files`."""

    def fail(error: OSError) -> None:
        raise error

    names: list[str] = []
    for parent, folders, files in os.walk(folder, onerror=fail, followlinks=True):
        inside = "".join(f"{part}/" for part in Path(parent).relative_to(folder).parts)
        names += [inside + name for name in files]
        # Folders that are not partitions are listed but not entered: their names are enough.
        names += [f"{inside}{name}/" for name in folders if not is_partition(name)]
        folders[:] = filter(is_partition, folders)
    return table_files(str(folder), names)


def table_files(folder: str, names: Iterable[str]) -> list[str]:
    """Select a table's data files from the relative paths in a folder, if it is a table.

    Raises BadInput for a table that would be read incorrectly.
    """
    paths = [name.split("/") for name in sorted(names)]
    if log := next((LOGS[path[0]] for path in paths if path[0] in LOGS), None):
        remedy = "export it as Parquet"
        if log == LOGS["_delta_log"]:
            remedy += ", or read it as a dataset with read(folder, 'delta')"
        raise BadInput(
            f"{folder} is a table of {log}, so only its transaction log shows which files are "
            f"current: {remedy}"
        )
    data = [path for path in paths if not any(map(_is_hidden, path))]
    is_parquet = all(path[-1].endswith(PARQUET) for path in data)
    deepest = max(data, key=len, default=[])
    is_table = is_parquet or ["_SUCCESS"] in paths
    if (
        not data
        or not is_table
        or not all(is_partition(part) for path in data for part in path[:-1])
    ):
        return []
    if len(deepest) > 1 and not is_parquet:
        pattern = "/".join([folder, *"*" * len(deepest)])
        raise BadInput(
            f"{folder} has partition columns such as {deepest[0]}, which are supported only for "
            f"Parquet files. Instead, pass '{pattern}', and take the values from `this_inputs()`"
        )
    return ["/".join(path) for path in data]


def _is_hidden(name: str) -> bool:
    return name.startswith(".") or (name.startswith("_") and not is_partition(name))
