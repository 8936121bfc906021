"""Direct scans: DuckDB reads local Parquet files itself, instead of receiving Arrow tables.

DuckDB can then decode the columns of a filter or a join key first, and skip most of the other
columns. A direct scan is used only where both readers return the same values: for flat columns
that each file stores under their exact names and types, with bounds that can be trusted.
"""

import math
import os
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from itertools import accumulate
from pathlib import Path
from tempfile import TemporaryFile
from typing import Any, BinaryIO, NamedTuple

import pyarrow as pa
from blake3 import blake3
from pyarrow import types

from peerdisco.dataflow.columns.footers import footer_of, parse_footer
from peerdisco.dataflow.columns.parquet import BUFFERED_BATCHES, row_groups
from peerdisco.dataflow.columns.statistics import may_hold
from peerdisco.dataflow.columns.value_ranges import has_trusted_bounds
from peerdisco.dataflow.columns.widths import estimate_row_bytes
from peerdisco.dataset.execution.source_files import SourceFiles
from peerdisco.dataset.plan.python_steps import Read
from peerdisco.dataset.sources import decoding
from peerdisco.dataset.sql.engine import Query, estimate_hashed_bytes, literal, quoted
from peerdisco.dataset.sql.types import is_hidden, to_duckdb_name
from peerdisco.dataset.tables.schemas import lowercase_names
from peerdisco.errors import BadQuery
from peerdisco.functions.readers import parquet_reader
from peerdisco.spec.running_task import RUNNING
from peerdisco.worker.messages import LocalInput
from peerdisco_common.display import few

ROWS_MIN = 50_000
FILES_MIN = 4
"""A direct scan takes longer to start, so it needs this many rows or this many files."""
RUNS_MAX = 16
"""The maximum number of separate ranges of rows in a scan's condition."""
VECTOR_ROWS = 2048
"""The number of rows that DuckDB decodes at once."""
KEPT_FRACTION = 0.5
"""The fraction of its rows that a scan is assumed to keep after filters."""
DESCRIPTORS = Path("/proc/self/fd")
ROW_NUMBER = "file_row_number"

_PLAIN_TYPES = (pa.bool_(), pa.float32(), pa.float64(), pa.string(), pa.date32())


class DirectScan(NamedTuple):
    """A query that reads files, with the amount of input that the task should report.

    `names` maps the paths in the query to the file names that the user knows.
    """

    query: Query
    rows: int
    size: int
    names: dict[str, str]

    @contextmanager
    def naming_files(self) -> Iterator[None]:
        """Add the names of the files to any error that the `with` block raises."""
        try:
            yield
        except (BadQuery, OSError) as error:
            blamed = [name for path, name in self.names.items() if path in str(error)]
            error.add_note(f"The task was reading {few(blamed or list(self.names.values()))}.")
            raise


def open_direct_scan(
    step: Read, schema: pa.Schema, files: SourceFiles, ending: ExitStack
) -> DirectScan | None:
    """Prepare a task's Parquet files for DuckDB to read directly.

    The files stay open until `ending` is closed. Returns None if Arrow must read them instead.
    """
    reader: Any = files.entries.reader_of(files.name)
    is_parquet = getattr(reader, "func", None) is parquet_reader and step.decode is decoding.tables
    if not is_parquet or step.guess or step.declared or step.draws:
        return None
    if (
        not all(map(is_plain, schema))
        or not DESCRIPTORS.is_dir()
        or RUNNING.batch_limits.is_cautious
    ):
        return None
    opened = files.entries.open_local(files.name, ending)
    try:
        opened = [(local, as_file(local, file, ending)) for local, file in opened]
        footers = [footer_of(file) for _, file in opened]
        if not footers or not all(footers):
            return None
        return _scan(schema, opened, footers, reader.keywords.get("skip_unless", ()), ending)
    except OSError, pa.ArrowException:  # The Arrow reader will describe the problem.
        return None


def as_file(local: LocalInput, contents: BinaryIO, ending: ExitStack) -> BinaryIO:
    """Return a file that DuckDB can open. A small file of a combined blob is copied for that."""
    if not local.slice:
        return contents
    file = ending.enter_context(TemporaryFile(dir=RUNNING.temporary_folder))  # noqa: SIM115
    file.write(contents.read())
    file.flush()
    return file


def _scan(
    schema: pa.Schema,
    opened: Sequence[tuple[LocalInput, BinaryIO]],
    footers: Sequence[bytes],
    bounds: Sequence[tuple[str, str, Any]],
    ending: ExitStack,
) -> DirectScan | None:
    layout = parse_footer(footers[0]).schema
    if not has_exact_columns(layout, schema):
        return None
    columns = find_columns(layout, schema)
    rows = size = 0
    condition = ""
    needed_files = []
    for (local, file), footer in zip(opened, footers, strict=True):
        metadata = parse_footer(footer)
        if not metadata.schema.equals(layout):
            return None
        number, count = (local.split.number, local.split.count) if local.split else (0, 1)
        first, indexes = row_groups(metadata, number, count)
        groups = list(map(metadata.row_group, indexes))
        # DuckDB would use even the bounds that are known to be wrong.
        chunks = (group.column(index) for group in groups if group.num_rows for index in columns)
        if not all(has_trusted_bounds(metadata, chunk) for chunk in chunks):
            return None
        starts = accumulate((group.num_rows for group in groups), initial=first)
        needed = [
            range(start, start + group.num_rows)
            for start, index, group in zip(starts, indexes, groups, strict=False)
            if group.num_rows and (not bounds or may_hold(bounds, {}, metadata, index, columns))
        ]
        rows += sum(map(len, needed))
        size += os.fstat(file.fileno()).st_size // count
        if not needed:
            continue
        if not (
            can_decode(metadata, indexes, columns) and fits_memory(file, metadata, indexes, columns)
        ):
            return None
        needed_files.append((local, file, footer))
        assert not local.split or len(opened) == 1, "a split is never grouped with other files"
        if local.split or (len(opened) == 1 and len(needed) < len(groups)):
            condition = _select_rows(needed)
    if not needed_files or (rows < ROWS_MIN and len(needed_files) < FILES_MIN):
        return None
    paths = [
        _link_file(file, footer, number, ending)
        for number, (_, file, footer) in enumerate(needed_files)
    ]
    listed = ", ".join(map(literal, paths))
    table = f"read_parquet([{listed}], hive_partitioning = false, can_have_nan = true)"
    text = f"SELECT {', '.join(map(quoted, schema.names))} FROM {table} {condition}"  # noqa: S608
    origins = [local.origin or local.url for local, _, _ in needed_files]
    kept_bytes = _estimate_bytes(schema, rows)
    hashed_bytes = estimate_hashed_bytes(rows, kept_bytes)
    query = Query(schema, text, {}, kept_bytes, hashed_bytes)
    return DirectScan(query, rows, size, dict(zip(paths, origins, strict=True)))


def find_columns(layout: Any, schema: pa.Schema) -> list[int]:
    """Return the positions of a schema's columns in the schema of a Parquet file."""
    names = set(schema.names)
    return [index for index, column in enumerate(layout) if column.path in names]


def can_decode(metadata: Any, groups: Sequence[int], columns: Sequence[int]) -> bool:
    """Return False if one of these column chunks has an encoding that DuckDB lacks."""
    wide = [n for n in columns if metadata.schema.column(n).physical_type == "FIXED_LEN_BYTE_ARRAY"]
    chunks = (metadata.row_group(group).column(index) for group in groups for index in wide)
    return not any("BYTE_STREAM_SPLIT" in chunk.encodings for chunk in chunks)


def fits_memory(file: BinaryIO, metadata: Any, groups: list[int], columns: list[int]) -> bool:
    """Return False if rows are too wide for DuckDB, or row groups too large to be read whole."""
    limits = RUNNING.batch_limits
    bytes_max = BUFFERED_BATCHES * limits.bytes_max
    for number in groups if bytes_max else ():
        width = estimate_row_bytes(file, metadata, number, columns)
        limits.widest_row = max(limits.widest_row, width)
        if VECTOR_ROWS * width > limits.bytes_max:
            return False
        group = metadata.row_group(number)
        stored = (group.column(index).total_compressed_size for index in columns)
        if group.total_byte_size > bytes_max and sum(stored) > bytes_max:
            return False
    return True


def _estimate_bytes(schema: pa.Schema, rows: int) -> float:
    """Estimate the size of a scan's result, so that a join can hash its smaller side."""
    if pa.string() in schema.types:
        return math.inf
    return float(KEPT_FRACTION * max(1, rows) * sum(kind.bit_width for kind in schema.types) / 8)


def _select_rows(groups: Sequence[range]) -> str:
    """Return a `WHERE` clause that selects the rows of the given row groups.

    To keep the clause short, it may also select rows that lie between these groups.
    """
    runs = [groups[0]]
    for group in groups[1:]:
        if group.start == runs[-1].stop or len(runs) == RUNS_MAX:
            runs[-1] = range(runs[-1].start, group.stop)
        else:
            runs.append(group)
    tests = (f"{ROW_NUMBER} >= {run.start} AND {ROW_NUMBER} < {run.stop}" for run in runs)
    return f"WHERE {' OR '.join(tests)}"


def _link_file(file: BinaryIO, footer: bytes, number: int, ending: ExitStack) -> str:
    """Return a path to an open file, which stays valid if the file is replaced or removed.

    DuckDB caches footers by path, so the path contains a hash of the footer.
    """
    name = f"scan-{number}-{hash_footer(footer)}"
    link = f"{RUNNING.temporary_folder}/{name}"
    os.symlink(f"{DESCRIPTORS}/{file.fileno()}", link)
    ending.callback(os.unlink, link)
    return link


def hash_footer(footer: bytes) -> str:
    """Return a hash that identifies a Parquet footer."""
    return blake3(footer).hexdigest(16)


def is_plain(field: pa.Field) -> bool:
    """Return True for a flat column that DuckDB reads as Arrow does."""
    data_type = field.type
    if field.name != to_duckdb_name(field.name) or is_hidden(data_type):
        return False
    if types.is_timestamp(data_type):
        return bool(data_type.unit == "us")
    is_number = types.is_integer(data_type) or types.is_decimal128(data_type)
    return is_number or data_type in _PLAIN_TYPES


def has_exact_columns(layout: Any, schema: pa.Schema) -> bool:
    """Return True if a Parquet schema has each wanted column, with exactly the wanted type."""
    stored = layout.to_arrow_schema()
    names = lowercase_names(stored.names)
    if len(names) < len(stored) or ROW_NUMBER in names:
        return False
    annotations = {column.path: column.logical_type.type for column in layout}
    stored_types = dict(zip(stored.names, stored.types, strict=True))
    for field in schema:
        annotation = annotations.get(field.name)
        if field.type == pa.string():
            is_exact = annotation == "STRING"
        elif types.is_timestamp(field.type) and annotation != "TIMESTAMP":
            is_exact = False
        else:
            is_exact = annotation is not None and stored_types.get(field.name) == field.type
        if not is_exact:
            return False
    return True
