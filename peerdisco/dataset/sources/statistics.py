"""Cheap estimates of a source's row count, column widths and value ranges.

Statistics only guide the planner. A wrong estimate can slow a query, but never changes its result.
"""

import io
import math
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import date, datetime
from decimal import Decimal
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import pyarrow as pa

from peerdisco.client.cluster import Cluster
from peerdisco.client.file_cache import FILE_CACHE
from peerdisco.client.jobs.splitting import SPLIT_BYTES_MIN
from peerdisco.client.steps.current import current_run
from peerdisco.dataflow.columns.footers import metadata_of
from peerdisco.dataflow.columns.statistics import trusted_statistics
from peerdisco.dataflow.columns.widths import SHORT_BYTES, estimate_row_bytes
from peerdisco.dataflow.formats import text_of
from peerdisco.dataset.sources.files import FILES_AT_ONCE, File, inspect_files, limit_read_ahead
from peerdisco.dataset.sources.frequent_values import FrequentValues
from peerdisco.dataset.sources.versions import find_version
from peerdisco.dataset.tables.schemas import RequiredColumns
from peerdisco_common.grouping import group_pairs
from peerdisco_common.urls import is_foreign

FILES_MAX = 16
ROW_GROUPS_MAX = 4
"""The number of files to sample per source, and of row groups to sample per file."""
HEAD_BYTES = 2 << 20
"""The number of bytes to read from a text file in order to estimate its line count."""
COMPRESSED = (".gz", ".bz2", ".xz", ".zst")
COMPRESSED_HEAD_BYTES = 16 << 10
DECODED_BYTES_MAX = 32 << 20
"""The limits on the sample that measures how well a file is compressed."""
ROW_BYTES = 100
"""The assumed size of a row, for formats that do not store a row count."""
DISTINCT_BYTES_MIN = 4
"""The minimum stored size per row of a dictionary-encoded column with all-distinct values."""
PARSED_FOOTER_FACTOR = 4
"""The estimated ratio of a parsed footer's size in memory to its stored size."""
SKEWED_ROWS_MIN = 500_000
"""A source with fewer rows is not sampled for frequent values."""
USUAL_EXPANSION = 8
"""The ratio of decoded to stored bytes up to which file sizes decide the number of tasks."""
OTHERS = ""
"""A placeholder name for all columns whose names are unknown."""


class Column(NamedTuple):
    """Statistics about one column.

    Attributes:
        width: The average size of a value, in bytes.
        least: The minimum of a numeric or temporal column, as converted by `as_number`.
        most: The maximum, in the same form.
        is_discrete: Whether the values are integers or dates.
        repeats: Whether the column is stored so compactly that it must contain duplicates.
    """

    width: float
    least: float | None = None
    most: float | None = None
    is_discrete: bool = False
    repeats: bool = False

    @property
    def span(self) -> float | None:
        """The number of possible values from the minimum to the maximum, or None if unknown."""
        if not self.is_discrete or self.least is None or self.most is None:
            return None
        return self.most - self.least + 1


@dataclass(frozen=True)
class Statistics:
    """A source's estimated row count, column statistics and total file size.

    Columns are keyed by lowercase name. The defaults describe a source that the client cannot
    inspect, which is assumed to be large. `footers` has the metadata of the sampled Parquet files.
    """

    rows: float = 1e10
    columns: Mapping[str, Column] = field(default_factory=lambda: {OTHERS: Column(ROW_BYTES)})
    is_counted: bool = False
    file_bytes: float = math.inf
    row_groups: float = 0
    frequent_values: FrequentValues | None = field(default=None, compare=False)
    footers: Sequence[Any] = field(default=(), compare=False)

    def find_excess(self, wanted: RequiredColumns) -> int:
        """Return how many times more tasks the decoded columns need than the file sizes suggest.

        The result is a power of two, so that it rarely changes when a table grows.
        """
        if not self.row_groups:
            return 1
        excess = self.size(wanted) / self.file_bytes / USUAL_EXPANSION
        # A split that is smaller than a row group would be empty.
        excess = min(excess, SPLIT_BYTES_MIN * self.row_groups / self.file_bytes)
        return 1 << int(math.log2(max(1, excess)))

    def has_frequent_value(self, name: str, counts_nulls: bool) -> bool:
        """Return True if a sample shows that one value of a column would overload a task."""
        column = self.columns.get(name)
        if self.frequent_values is None or column is None or self.rows < SKEWED_ROWS_MIN:
            return False
        return self.frequent_values(name, counts_nulls)

    def size(self, wanted: RequiredColumns) -> float:
        """Return the estimated size of the `wanted` columns, with at least one byte per row."""
        names = self.columns.keys() if wanted is None else self.columns.keys() & {OTHERS, *wanted}
        return self.rows * max(1, sum(self.columns[name].width for name in sorted(names)))


def statistics_from_size(size: float, rows: int | None = None) -> Statistics:
    """Build source statistics from a size in bytes and an optional row count."""
    if rows is None:
        return Statistics(size / ROW_BYTES, file_bytes=size)
    return Statistics(rows, {OTHERS: Column(size / max(1, rows))}, is_counted=True, file_bytes=size)


def statistics_from_files(cluster: Cluster, files: Sequence[File]) -> Statistics:
    """Estimate source statistics from the sizes of a sample of the files."""
    sample = _sample_evenly(files, FILES_MAX)
    sizes = inspect_files(cluster, sample, _measure_file)
    if isinstance(sizes, Exception):
        return Statistics()
    pairs = [size if isinstance(size, tuple) else (size, size) for size in sizes]
    scale = len(files) / max(1, len(sample))
    rows = scale * sum(nominal for _, nominal in pairs) / ROW_BYTES
    return Statistics(rows, file_bytes=scale * sum(stored for stored, _ in pairs))


def _measure_file(content: Any, file: File) -> int | tuple[int, int]:
    """Return a file's size. If it is compressed, also return its size at the usual ratio."""
    size: int = content.seek(0, io.SEEK_END)
    if not size or not file.name.lower().endswith(COMPRESSED):
        return size
    limit_read_ahead(content)
    content.seek(0)
    head = content.read(COMPRESSED_HEAD_BYTES)
    decoded = 0
    with suppress(Exception):  # The head ends early, and each codec has its own error for that.
        text = text_of(io.BytesIO(head), file.name)
        while decoded < DECODED_BYTES_MAX and (piece := text.read(COMPRESSED_HEAD_BYTES)):
            decoded += len(piece)
    return size, max(size, size * decoded // len(head) // USUAL_EXPANSION)


def estimate_lines(cluster: Cluster, files: Sequence[File]) -> float:
    """Estimate the total line count of text files from a sample, or return 0 on failure."""

    def lines(content: Any, file: File) -> float:
        size = content.seek(0, io.SEEK_END)
        content.seek(0)
        try:
            head = text_of(content, file.name).read(HEAD_BYTES)
        except ValueError:  # the job will say what is wrong
            return math.nan
        is_whole = len(head) < HEAD_BYTES
        return float(head.count(b"\n") * (1 if is_whole else size / max(1, content.tell())))

    sample = _sample_evenly(files, FILES_MAX)
    counts = inspect_files(cluster, sample, lines)
    if isinstance(counts, Exception) or math.isnan(sum(counts)):
        return 0
    return sum(counts) * len(files) / max(1, len(sample))


def statistics_from_footers(
    cluster: Cluster, files: Sequence[File], schema: pa.Schema, compared: Collection[str]
) -> Statistics:
    """Estimate source statistics from a sample of Parquet footers.

    The minimum and maximum are collected only for the `compared` columns.
    """
    sample = _sample_evenly(files, FILES_MAX)
    inspected = _read_footers(cluster, sample)
    if isinstance(inspected, Exception):
        return Statistics()
    footers = [footer for footer, *_ in inspected]
    decoded = Counter[str]()
    for _, _, measured in inspected:
        decoded.update(measured)
    rows_inspected = sum(footer.num_rows for footer in footers)
    sizes: dict[str, int] = {}
    values: dict[str, list[Any]] = {}
    rows_seen = 0
    dictionary_encoded = set()
    for footer in footers:
        names = [footer.schema.column(n).path.lower() for n in range(footer.num_columns)]
        for group in map(
            footer.row_group, _sample_evenly(range(footer.num_row_groups), ROW_GROUPS_MAX)
        ):
            rows_seen += group.num_rows
            for index, name in enumerate(names):
                chunk = group.column(index)
                top = name.partition(".")[0]
                sizes[top] = sizes.get(top, 0) + chunk.total_uncompressed_size
                if name in compared:
                    if chunk.has_dictionary_page:
                        dictionary_encoded.add(name)
                    values.setdefault(name, []).extend(_extremes(footer, chunk))
    columns = {}
    for name, data_type in zip(map(str.lower, schema.names), schema.types, strict=True):
        stored = sizes.get(name, 0) / max(1, rows_seen)
        repeats = name in dictionary_encoded and stored < DISTINCT_BYTES_MIN
        width = decoded[name] / max(1, rows_inspected)
        width = width if width > SHORT_BYTES + stored else stored
        columns[name] = _column(data_type, width, values.get(name, ()))._replace(repeats=repeats)
    rows = rows_inspected * len(files) / max(1, len(sample))
    file_bytes = sum(size for _, size, *_ in inspected) * len(files) / max(1, len(sample))
    groups = sum(footer.num_row_groups for footer in footers) * len(files) / max(1, len(sample))
    frequent = FrequentValues(cluster, sample, footers)
    return Statistics(
        rows,
        columns,
        is_counted=True,
        file_bytes=file_bytes,
        row_groups=groups,
        frequent_values=frequent,
        footers=footers,
    )


def _read_footers(cluster: Cluster, files: Sequence[File]) -> list[Any] | Exception:
    """Return each file's metadata, size and decoded column sizes, from the cache if possible."""

    def read_footer(content: Any, _file: File) -> tuple[Any, int, dict[str, int]]:
        metadata = metadata_of(content)
        return metadata, content.seek(0, io.SEEK_END), _measure_decoded(content, metadata)

    if current_run():  # A restarted run must inspect the same files as before.
        return inspect_files(cluster, files, read_footer)
    with ThreadPoolExecutor(FILES_AT_ONCE) as pool:
        map_files = pool.map if any(map(_is_remote, files)) else map
        versions = list(map_files(partial(find_version, is_fresh=False), files))
    footers = [FILE_CACHE.get(("footer", version)) for version in versions]
    missing = [number for number, footer in enumerate(footers) if footer is None]
    inspected = inspect_files(cluster, [files[number] for number in missing], read_footer)
    if isinstance(inspected, Exception):
        return inspected
    for number, footer in zip(missing, inspected, strict=True):
        footers[number] = footer
        if versions[number] is not None:
            parsed_bytes = PARSED_FOOTER_FACTOR * footer[0].serialized_size
            FILE_CACHE.put(("footer", versions[number]), footer, parsed_bytes)
    return footers


def _measure_decoded(content: Any, metadata: Any) -> dict[str, int]:
    """Estimate the decoded size of each column of a file whose values vary in size."""
    limit_read_ahead(content)
    leaves = group_pairs(
        (column.path.lower().partition(".")[0], index)
        for index, column in enumerate(metadata.schema)
        if column.physical_type.endswith("BYTE_ARRAY") or column.max_repetition_level
    )
    groups = _sample_evenly(range(metadata.num_row_groups), ROW_GROUPS_MAX)
    rows = {group: metadata.row_group(group).num_rows for group in groups}
    scale = metadata.num_rows / max(1, sum(rows.values()))

    def measure(indexes: list[int]) -> float:
        return sum(
            float(count) * estimate_row_bytes(content, metadata, group, indexes)
            for group, count in rows.items()
        )

    return {name: int(scale * measure(indexes)) for name, indexes in leaves.items()}


def _is_remote(file: File) -> bool:
    return not isinstance(file.place, Path) and is_foreign(file.place[0])


def as_number(value: object) -> float | None:
    """Convert a number to a float, or a date or timestamp to days. Return None otherwise."""
    if isinstance(value, datetime):
        return value.toordinal() + value.hour / 24
    if isinstance(value, date):
        return value.toordinal()
    return float(value) if isinstance(value, int | float | Decimal) else None


def _extremes(footer: Any, chunk: Any) -> list[float | None]:
    try:
        known = trusted_statistics(footer, chunk)
        return [as_number(known.min), as_number(known.max)] if known else []
    except ValueError, OverflowError, pa.ArrowException:  # Python cannot represent the value.
        return []


def _column(
    data_type: pa.DataType, stored_width: float, values: Collection[float | None]
) -> Column:
    is_fixed = pa.types.is_primitive(data_type) or pa.types.is_decimal(data_type)
    width = data_type.bit_width / 8 if is_fixed and data_type != pa.null() else 12 + stored_width
    numbers = [value for value in values if value is not None and abs(value) < float("inf")]
    is_discrete = pa.types.is_integer(data_type) or pa.types.is_date(data_type)
    return Column(width, min(numbers, default=None), max(numbers, default=None), is_discrete)


def _sample_evenly[T](items: Sequence[T], count: int) -> list[T]:
    """Return up to `count` evenly spaced items, including the first and the last."""
    if len(items) <= count:
        return list(items)
    return [items[number * (len(items) - 1) // (count - 1)] for number in range(count)]
