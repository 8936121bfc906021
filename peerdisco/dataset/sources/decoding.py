"""The `Decode` of each format: from the entries of a job's readers to rows or tables."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from itertools import repeat
from typing import Any

import pyarrow as pa

from peerdisco.dataflow.snapshot_records import copied
from peerdisco.functions.bad_records import count_entry_as


def as_read(entries: Iterator[Any]) -> Iterator[Any]:
    """Entries that are rows already."""
    return entries


def lines(entries: Iterator[str]) -> Iterator[str]:
    """Lines without their ends."""
    return map(str.removesuffix, entries, repeat("\n"))


def files(entries: Iterator[tuple[str, bytes]]) -> Iterator[dict[str, Any]]:
    """A row for each file."""
    return ({"name": name, "content": content} for name, content in entries)


def tables(entries: Iterator[pa.RecordBatch]) -> Iterator[pa.Table]:
    """The batches of Parquet, of CSV, or of another job's results."""
    return (pa.Table.from_batches([batch]) for batch in entries)


def first_item(name: str) -> int | None:
    """Where in its list the input of this name begins; None if it is no part of one."""
    part = re.fullmatch(r"raw://(\d+)-\d+", name)
    return int(part[1]) if part else None


def items(whole: Sequence[Any], entries: Iterator[str]) -> Iterator[Any]:
    """The part of a list or a table that a task's input names, as `START-END`."""
    for entry in entries:
        part = whole[slice(*map(int, entry.split("-")))]
        count_entry_as(len(part))
        yield from [part] if isinstance(part, pa.Table) else map(copied, part)
