"""`Statistics`: how many rows a source has and what is in them, as far as a quick look tells.

They only guide the planner, so a wrong figure costs time and never changes a result.
"""

from __future__ import annotations

import io
import math
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import date, datetime
from decimal import Decimal
from typing import Any, NamedTuple, TypeVar

import pyarrow as pa
from pyarrow import parquet

from peerdisco.client.cluster import Cluster
from peerdisco.dataflow.formats import text_of
from peerdisco.dataset.sources.files import File, of_each

T = TypeVar("T")

FILES_MAX, ROW_GROUPS_MAX = 16, 4
"""How many files of a source are opened, and at how many row groups of each is looked."""
HEAD_BYTES = 2 << 20
"""How much of a text is read to estimate its lines."""
ROW_BYTES = 100
"""The size of a row in a format that does not count its rows."""
DISTINCT_BYTES_MIN = 4
"""What a row takes at least, if the dictionary of its column has a value for each."""
OTHERS = ""
"""Stands for the columns whose names are unknown."""


class Column(NamedTuple):
    """The bytes of one value; and for numbers and times the extremes, by `as_number`.

    Attributes:
        is_discrete: Whether there are no values between whole numbers.
        repeats: Whether it is stored in so few bytes that it cannot have a value for each row.
    """

    width: float
    least: float | None = None
    most: float | None = None
    is_discrete: bool = False
    repeats: bool = False

    @property
    def span(self) -> float | None:
        """How many values lie between its extremes, if that is known."""
        if not self.is_discrete or self.least is None or self.most is None:
            return None
        return self.most - self.least + 1


@dataclass(frozen=True)
class Statistics:
    """The rows of a source, its columns by their names in lower case, and the size of its files.

    The default stands for a source that cannot be seen from here, which counts as large.
    """

    rows: float = 1e10
    columns: Mapping[str, Column] = field(default_factory=lambda: {OTHERS: Column(ROW_BYTES)})
    is_counted: bool = False
    file_bytes: float = math.inf


def of_size(size: float, rows: int | None = None) -> Statistics:
    """The statistics of so many bytes, and perhaps rows."""
    if rows is None:
        return Statistics(size / ROW_BYTES, file_bytes=size)
    return Statistics(rows, {OTHERS: Column(size / max(1, rows))}, is_counted=True, file_bytes=size)


def of_files(cluster: Cluster, files: Sequence[File]) -> Statistics:
    """The statistics of files of which only the size is known."""
    some = _spread(files, FILES_MAX)
    sizes = of_each(cluster, some, lambda content, _: content.seek(0, io.SEEK_END))
    if isinstance(sizes, Exception):
        return Statistics()
    return of_size(sum(sizes) * len(files) / max(1, len(some)))


def lines_of(cluster: Cluster, files: Sequence[File]) -> float:
    """About how many lines texts have, by the beginnings of some; 0 if they cannot be read."""

    def lines(content: Any, file: File) -> float:
        size, _ = content.seek(0, io.SEEK_END), content.seek(0)
        try:
            text = text_of(content, file.name)
            head = text.read(HEAD_BYTES)
        except ValueError:  # the job will say what is wrong
            return math.nan
        is_whole = len(head) < HEAD_BYTES
        return float(head.count(b"\n") * (1 if is_whole else size / max(1, content.tell())))

    some = _spread(files, FILES_MAX)
    found = of_each(cluster, some, lines)
    if isinstance(found, Exception) or math.isnan(sum(found)):
        return 0
    return sum(found) * len(files) / max(1, len(some))


def of_footers(
    cluster: Cluster, files: Sequence[File], schema: pa.Schema, compared: Collection[str]
) -> Statistics:
    """The statistics of Parquet files, with the extremes of the `compared` columns."""
    some = _spread(files, FILES_MAX)
    found = of_each(
        cluster, some, lambda one, _: (parquet.read_metadata(one), one.seek(0, io.SEEK_END))
    )
    if isinstance(found, Exception):
        return Statistics()
    footers = [footer for footer, _ in found]
    sizes: dict[str, int] = {}
    values: dict[str, list[Any]] = {}
    rows_seen, coded = 0, set()
    for footer in footers:
        names = [footer.schema.column(n).path.lower() for n in range(footer.num_columns)]
        for group in map(footer.row_group, _spread(range(footer.num_row_groups), ROW_GROUPS_MAX)):
            rows_seen += group.num_rows
            for place, name in enumerate(names):
                chunk, top = group.column(place), name.partition(".")[0]
                sizes[top] = sizes.get(top, 0) + chunk.total_uncompressed_size
                if name in compared:
                    coded.update([name] * chunk.has_dictionary_page)
                    values.setdefault(name, []).extend(_extremes(chunk))
    columns = {}
    for name, kind in zip(map(str.lower, schema.names), schema.types, strict=True):
        stored = sizes.get(name, 0) / max(1, rows_seen)
        repeats = name in coded and stored < DISTINCT_BYTES_MIN
        columns[name] = _column(kind, stored, values.get(name, ()))._replace(repeats=repeats)
    rows = sum(footer.num_rows for footer in footers) * len(files) / max(1, len(some))
    file_bytes = sum(size for _, size in found) * len(files) / max(1, len(some))
    return Statistics(rows, columns, is_counted=True, file_bytes=file_bytes)


def as_number(value: object) -> float | None:
    """A value's place on a line, in days for times; None for texts and the like."""
    if isinstance(value, datetime):
        return value.toordinal() + value.hour / 24
    if isinstance(value, date):
        return value.toordinal()
    return float(value) if isinstance(value, int | float | Decimal) else None


def _extremes(chunk: Any) -> list[float | None]:
    try:
        known = chunk.statistics
        return [as_number(known.min), as_number(known.max)] if known else []
    except (ValueError, OverflowError, pa.ArrowException):  # Python has no such value
        return []


def _column(kind: pa.DataType, stored_width: float, values: Collection[float | None]) -> Column:
    is_fixed = pa.types.is_primitive(kind) or pa.types.is_decimal(kind)
    width = kind.bit_width / 8 if is_fixed and kind != pa.null() else 12 + stored_width
    numbers = [one for one in values if one is not None and abs(one) < float("inf")]
    is_discrete = pa.types.is_integer(kind) or pa.types.is_date(kind)
    return Column(width, min(numbers, default=None), max(numbers, default=None), is_discrete)


def _spread(items: Sequence[T], count: int) -> list[T]:
    """At most so many items at equal distances, with the first and the last."""
    if len(items) <= count:
        return list(items)
    return [items[number * (len(items) - 1) // (count - 1)] for number in range(count)]
