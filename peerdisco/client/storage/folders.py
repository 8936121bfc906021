"""Which files of a folder are the table that Spark or pandas wrote there; see `table_folders.py`.

Any other folder is refused, since only its user knows which of its files are meant.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

from peerdisco.client.errors import BadInput
from peerdisco.client.storage.sources import File, NamedFile
from peerdisco.client.warnings import warn
from peerdisco.spec.table_folders import (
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
"""Folders that log which files of a table are current; other files may hold outdated rows."""


def with_tables(files: Iterable[File | NamedFile]) -> Iterator[File | NamedFile]:
    """Yield the files to push; a table's folder becomes its files, named with their partitions.

    Warns of a file that is passed by itself and would lose such columns.
    """
    is_warned = False
    for file in files:
        name = with_slashes(file) if isinstance(file, str | Path) else ""
        if is_table(name):
            yield from ((Path(name, one), name_in_table(one)) for one in local_table(Path(name)))
            continue
        if not is_warned and name.endswith(PARQUET) and (folders := partition_folders(name)):
            is_warned = True
            warn(
                f"{name} is stored without its partition columns, {'/'.join(folders)}: to keep "
                "them, push the folder of the whole table, without -r (--recursive)"
            )
        yield file


def with_partition_types(reader: Any, names: Iterable[str]) -> tuple[Any, dict[str, str]]:
    """Set a `parquet_reader` to read partition columns as text that are no distinct integers.

    Tasks cannot decide that, since each sees the name of one file only. Returns the reader (any
    other kind unchanged) and the types of the partition columns that it reads; the key "" stands
    for columns that only the nodes will find. Raises BadInput if `text_partitions` names an unknown
    column.
    """
    if reader is None:
        return None, {}
    from peerdisco.functions.readers import parquet_reader  # it loads zstandard

    if getattr(reader, "func", reader) is not parquet_reader:
        return reader, {}
    options = getattr(reader, "keywords", {})
    wanted, given = options.get("columns"), options.get("text_partitions", ())
    texts, names = [given] if isinstance(given, str) else list(given), list(names)
    known = dict.fromkeys(column for name in names for column in partition_values(name))
    if known and (unknown := [column for column in texts if column not in known]):
        raise BadInput(
            f"text_partitions names {unknown[0]!r}, which is no partition column of the inputs: "
            f"they have {', '.join(known)}"
        )
    found = {(key, type(one)) for name in names for key, one in partition_values(name).items()}
    read = sorted(column for column in {*known, *texts} if wanted is None or column in wanted)
    mixed = [column for column in read if {(column, int), (column, str)} <= found]
    mixed += [one for one in read if one not in (*mixed, *texts) and _would_merge(one, names)]
    types = {column: INTEGERS for column in read if (column, int) in found}
    types |= {
        column: TEXT for column in read if column in (*texts, *mixed) or (column, str) in found
    }
    typed = partial(reader, text_partitions=[*texts, *mixed]) if mixed else reader
    return typed, types if known else {"": INTEGERS, **types}


def _would_merge(column: str, names: Iterable[str]) -> bool:
    """Whether two folders differ only in leading zeros, as `shop=01234` and `shop=1234` do."""
    pairs = {
        (partition_values(name).get(column), partition_values(name, [column]).get(column))
        for name in names
    }
    return len(dict(pairs)) < len(pairs)


def is_table(name: str) -> bool:
    """Whether a name is that of a folder on this machine that holds a table."""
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
    for place, folders, files in os.walk(folder, onerror=fail, followlinks=True):
        inside = Path(place).relative_to(folder)
        names += [(inside / name).as_posix() for name in files]
        # Folders that are not partitions are listed but not entered: their names are enough.
        names += [f"{(inside / name).as_posix()}/" for name in folders if not is_partition(name)]
        folders[:] = filter(is_partition, folders)
    return table_files(str(folder), names)


def table_files(folder: str, names: Iterable[str]) -> list[str]:
    """Select a table's files from the relative paths below its folder; none if it is no table.

    Raises BadInput for a table that would be read wrongly.
    """
    paths = [name.split("/") for name in sorted(names)]
    if log := next((LOGS[path[0]] for path in paths if path[0] in LOGS), None):
        remedy = "export it as Parquet"
        if log == LOGS["_delta_log"]:
            remedy += ", or read it as a dataset with read(folder, 'delta')"
        raise BadInput(f"{folder} is a table of {log}, whose log says which files count: {remedy}")
    data = [path for path in paths if not any(map(_is_hidden, path))]
    is_parquet = all(path[-1].endswith(PARQUET) for path in data)
    deepest = max(data, key=len, default=[])
    is_table = is_parquet or ["_SUCCESS"] in paths
    if not data or not is_table or not all(is_partition(one) for path in data for one in path[:-1]):
        return []
    if len(deepest) > 1 and not is_parquet:
        pattern = "/".join([folder, *"*" * len(deepest)])
        raise BadInput(
            f"{folder} has partition columns such as {deepest[0]}, which only Parquet files get: "
            f"pass '{pattern}', and take them from `this_inputs()`"
        )
    return ["/".join(path) for path in data]


def _is_hidden(name: str) -> bool:
    return name.startswith(".") or (name.startswith("_") and not is_partition(name))
