"""Decoders that convert the records from a job's readers to dataset rows or tables.

Job packs refer to these functions by name, so they must not be renamed.
"""

import re
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import repeat
from typing import Any, BinaryIO

import pyarrow as pa

from peerdisco.dataflow.reader_kinds import ReaderKind, reads
from peerdisco.dataflow.snapshot_records import deep_copy
from peerdisco.dataset.tables.schemas import RequiredColumns, is_wanted
from peerdisco.functions.bad_records import count_entry_as
from peerdisco.functions.readers import file_reader

PRUNED_BYTES_MIN = 1 << 20
"""A smaller table of items travels whole, which costs little."""


def as_read(entries: Iterator[Any]) -> Iterator[Any]:
    """Return the records unchanged, for readers that already produce rows."""
    return entries


def lines(entries: Iterator[str]) -> Iterator[str]:
    """Strip the trailing newline from each line."""
    return map(str.removesuffix, entries, repeat("\n"))


@reads(ReaderKind.STORED)
def exact_file_reader(
    fd: BinaryIO, size: int = 0, url: str = "", params: Any = None
) -> Iterator[tuple[str, bytes]]:
    """Like `file_reader`, but receives the file as it is stored, even if it is compressed."""
    return file_reader(fd, size, url, params)


def files(entries: Iterator[tuple[str, bytes]]) -> Iterator[dict[str, Any]]:
    """Convert `(name, content)` pairs to one row per file."""
    return ({"name": name, "content": content} for name, content in entries)


def tables(entries: Iterator[pa.RecordBatch]) -> Iterator[pa.Table]:
    """Wrap each Arrow record batch in a table."""
    return (pa.Table.from_batches([batch]) for batch in entries)


def first_item(name: str) -> int | None:
    """Return the start index in a `from_items` input name, or None for any other input."""
    part = re.fullmatch(r"raw://(\d+)-\d+", name)
    return int(part[1]) if part else None


def items(whole: Sequence[Any], entries: Iterator[str]) -> Iterator[Any]:
    """Yield the parts of a list or table that are selected by index ranges such as "0-100"."""
    for entry in entries:
        part = whole[slice(*map(int, entry.split("-")))]
        count_entry_as(len(part))
        yield from [part] if isinstance(part, pa.Table) else map(deep_copy, part)


def find_items(decode: Callable[..., Any]) -> Sequence[Any] | pa.Table | None:
    """Return the list or table in memory that a decoder reads, or None for any other decoder."""
    return decode.args[0] if isinstance(decode, partial) and decode.func is items else None


def without_unused_columns(decode: Callable[..., Any], wanted: RequiredColumns) -> Any:
    """Return the decoder of a large table of items with fewer columns, or else the same decoder."""
    table = find_items(decode)
    if wanted is None or not isinstance(table, pa.Table) or table.nbytes < PRUNED_BYTES_MIN:
        return decode
    used = [index for index, name in enumerate(table.column_names) if is_wanted(name, wanted)]
    narrowest = min(range(table.num_columns), key=lambda index: table[index].nbytes)
    return partial(items, table.select(used or [narrowest]))  # One column must count the rows.
