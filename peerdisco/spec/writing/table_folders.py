"""Parses the file names of Hive-style partitioned tables, as Spark and pandas write them.

Pure: it does no I/O and reads no clock.

    sales/_SUCCESS
    sales/year=2026/city=Oslo/part-0.parquet
    sales/year=2026/city=Oslo/.part-0.parquet.crc

`year` and `city` are *partition columns*: the files below these folders do not contain them.
A file has these columns only if it was found by listing a folder, not if it was named directly.
A `.` in its name marks this for tasks: `sales/./year=2026/city=Oslo/part-0.parquet`.
`client/storage/folders.py` lists the folders, and `parquet_reader` adds the columns.
"""

import re
from collections.abc import Iterable
from itertools import takewhile
from urllib.parse import unquote, urlsplit

from peerdisco_common.urls import FILE, WEB, file_path, split_chain

NULL = "__HIVE_DEFAULT_PARTITION__"
PARQUET = (".parquet", ".parq", ".pq")

_MARKER = re.compile(r"_SUCCESS|_(common_)?metadata|_(started|committed)_\w+|\..+\.crc")
_PARTITION = re.compile(r"[^=]+=.*")
_INTEGER = re.compile(r"0|-?[1-9][0-9]{0,17}")
_PADDED_INTEGER = re.compile(r"-?[0-9]{1,18}")
_PADDED_COLUMNS = ("year", "month", "day", "hour", "minute")
"""The columns in which leading zeros only pad a number. Elsewhere, they belong to a code."""


def is_marker(name: str) -> bool:
    """Return True for a metadata file that writers leave beside the data, such as `_SUCCESS`."""
    return _MARKER.fullmatch(_path(name).rpartition("/")[2]) is not None


def is_partition(folder: str) -> bool:
    """Return True if a folder's name has the form `column=value`."""
    return _PARTITION.fullmatch(folder) is not None


def partition_folders(name: str) -> list[str]:
    """Return the `column=value` folders directly above a file, outermost first."""
    return list(takewhile(is_partition, reversed(_path(name).split("/")[:-1])))[::-1]


def name_in_table(name: str) -> str:
    """Mark a file's name as belonging to a table, so that the file gets partition columns.

    This is for a file that was found by listing a folder.
    """
    first, chain, archive = split_chain(name)
    parts = first.split("/")
    if count := len(partition_folders(name)):
        parts.insert(-1 - count, ".")
    return "/".join(parts) + chain + archive


def partition_values(name: str, texts: Iterable[str] = ()) -> dict[str, int | str | None]:
    """Return the partition values in a file name that `name_in_table` has marked.

    Values that consist of digits become integers, except for codes with leading zeros and in the
    columns listed in `texts`.
    """
    values: dict[str, int | str | None] = {}
    folders = partition_folders(name)
    if _path(name).split("/")[: -1 - len(folders)][-1:] != ["."]:
        return values
    for folder in folders:
        column, value = map(unquote, folder.split("=", 1))
        integer = _PADDED_INTEGER if column.lower() in _PADDED_COLUMNS else _INTEGER
        is_integer = column not in texts and integer.fullmatch(value)
        values[column] = None if value == NULL else int(value) if is_integer else value
    return values


def _path(name: str) -> str:
    if name.startswith(WEB):
        return unquote(urlsplit(name).path)
    return file_path(name) if name.startswith(FILE) else split_chain(name)[0]
