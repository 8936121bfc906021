"""Tables that are folders of files, as Spark, Hive and pandas write them. Pure: names only.

    sales/_SUCCESS
    sales/year=2026/city=Oslo/part-0.parquet
    sales/year=2026/city=Oslo/.part-0.parquet.crc

`year` and `city` are *partition columns*: the files below these folders do not contain them.
A file has them only if it was found in a folder, not if it was given by itself. Its name tells a
task so by a `.` before them: `sales/./year=2026/city=Oslo/part-0.parquet`.
Next: `client/storage/folders.py`, which lists folders, and `parquet_reader`.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from itertools import takewhile
from urllib.parse import unquote, urlsplit

from peerdisco_common.urls import FILE, WEB, file_path, split_chain

NULL = "__HIVE_DEFAULT_PARTITION__"
PARQUET = (".parquet", ".parq", ".pq")

_MARKER = re.compile(r"_SUCCESS|_(common_)?metadata|_(started|committed)_\w+|\..+\.crc")
_PARTITION = re.compile(r"[^=]+=.*")
_INTEGER = re.compile(r"-?[0-9]{1,18}")


def is_marker(name: str) -> bool:
    """Whether a file is one of those that writers leave beside the data."""
    return _MARKER.fullmatch(_path(name).rpartition("/")[2]) is not None


def is_partition(folder: str) -> bool:
    """Whether the name of a folder gives the value of a column."""
    return _PARTITION.fullmatch(folder) is not None


def partition_folders(name: str) -> list[str]:
    """The folders directly above a file that give the values of columns, outermost first."""
    return list(takewhile(is_partition, reversed(_path(name).split("/")[:-1])))[::-1]


def name_in_table(name: str) -> str:
    """Mark the name of a file found in a folder, so that it gets its partition columns."""
    first, chain, archive = split_chain(name)
    parts = first.split("/")
    if count := len(partition_folders(name)):
        parts.insert(-1 - count, ".")
    return "/".join(parts) + chain + archive


def partition_values(name: str, texts: Iterable[str] = ()) -> dict[str, int | str | None]:
    """The partition columns of a `name_in_table`. Digits are an integer, except in `texts`."""
    values: dict[str, int | str | None] = {}
    folders = partition_folders(name)
    if _path(name).split("/")[: -1 - len(folders)][-1:] != ["."]:
        return values
    for folder in folders:
        column, value = map(unquote, folder.split("=", 1))
        is_integer = column not in texts and _INTEGER.fullmatch(value)
        values[column] = None if value == NULL else int(value) if is_integer else value
    return values


def _path(name: str) -> str:
    if name.startswith(WEB):
        return unquote(urlsplit(name).path)
    return file_path(name) if name.startswith(FILE) else split_chain(name)[0]
