"""A wrapper around DuckDB that runs SQL over streams of Arrow tables."""

import errno
import math
import os
import re
import threading
from collections.abc import Generator, Hashable, Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from dataclasses import dataclass
from functools import lru_cache
from itertools import chain, islice
from typing import Any, NamedTuple

import duckdb
import pyarrow as pa
from duckdb.sqltypes import DuckDBPyType

from peerdisco.dataset.sql.list_lookups import ListLookups
from peerdisco.dataset.sql.long_lists import shorten_lists
from peerdisco.dataset.sql.types import (
    CODED_TEXT,
    TYPES_MAX,
    check_range,
    from_duckdb_array,
    from_duckdb_name,
    has_infinite_nanoseconds,
    to_duckdb_array,
    to_duckdb_name,
    to_duckdb_schema,
    to_duckdb_type,
    with_encodings,
)
from peerdisco.dataset.tables.schemas import conformed, report_invalid_values
from peerdisco.dataset.task_warnings import warn_in_task
from peerdisco.errors import BadQuery
from peerdisco.spec.disk_space import says_no_space
from peerdisco.spec.resources import ask_for_memory
from peerdisco.spec.running_task import RUNNING
from peerdisco_common.bounded import BoundedDict

BATCH_ROWS = 1 << 16
BATCH_BYTES = 8 << 20
"""The maximum size of the tables that pass between steps, in rows and in bytes."""
STATEMENTS_MAX = 1024
"""The number of statements whose result columns are cached. Each lookup takes milliseconds."""
SQL_BYTES_DEFAULT = 1 << 30
SQL_FRACTION_MIN = 1 / 6
SQL_FRACTION_MAX = 1 / 3
"""The minimum and maximum fraction of a task's `memory` that DuckDB may use."""
BUFFERED_FRACTION = 3 / 8
OTHER_BYTES = 140 << 20
"""The memory that a task needs outside DuckDB: a fraction for buffers, plus a fixed amount."""
MAPPED_FACTOR = 1.6
"""The ratio of DuckDB's actual memory use to its limit, which omits slack and some strings."""
GROWTH_FACTOR = 3
"""A task without `memory=` that reaches the limit runs again with this multiple of it."""
LIMIT_BYTES_PER_ROW = 4 << 10
"""The memory to allow per row of a batch, so that a small memory limit gives smaller batches."""
HASHED_ROW_BYTES = 48
"""The overhead of each row in a hash table."""
REWRITTEN_DISTINCTS_MAX = 16
"""DuckDB turns distinct aggregates into joins, but takes seconds to order a hundred of those."""

_NOT_SPILLED = "failed to offload data block"
"""The text by which a DuckDB out-of-memory error reveals that the disk is full."""
_NOT_ALLOCATED = re.compile("bad_alloc|executing the UDF: (Arrow)?MemoryError")
_INTERRUPTED = "Invalid Input Error: Python exception occurred while executing the UDF: Keyboard"
"""DuckDB reports an exception in a function of `list_lookups.py` only by its name."""
type _Columns = list[tuple[pa.Field, DuckDBPyType]]

_OPTIMIZERS = "expression_rewriter unused_columns column_lifetime common_subexpressions top_n"
"""The DuckDB optimizers that stay enabled. Others could reorder steps or scan a stream twice."""
_SCAN_OPTIMIZERS = "filter_pushdown join_filter_pushdown"
"""The additional optimizers for a statement that reads Parquet files.

`statistics_propagation` must stay off: it takes `min` and `max` from the bounds in footers.
"""
_UNSAFE_OPTIMIZERS = (
    "statistics_propagation",
    "in_clause",  # Its join loses the order of the rows. `list_lookups.py` replaces it.
    # These replace a window's sort, which breaks the ties of its rows.
    *("top_n_window_elimination", "window_self_join", "window_rewriter"),
)
"""The optimizers that stay off even for a whole query."""
_WATCHING = """
SET enable_progress_bar = true; SET enable_progress_bar_print = false; SET progress_bar_time = 0;
SET enable_profiling = 'no_output'
"""
_LOOPS = ("asof_loop_join_threshold", "nested_loop_join_threshold", "merge_join_threshold")
"""Thresholds that are set to 0, since DuckDB assumes streams are tiny and would pick loop joins."""
_MACROS = """
CREATE MACRO sortable(x) AS x, (x INTERVAL) AS normalized_interval(x);
CREATE MACRO in_days(x) AS if(year(x) = 0 AND month(x) = 0,
    TIMESTAMP 'epoch' + x - TIMESTAMP 'epoch', x)
"""
"""SQL macros that normalize intervals. Otherwise, 30 hours would sort before 1 day."""


class Stream(NamedTuple):
    """A sequence of Arrow tables that a query reads once, with its size in bytes if known.

    The engine casts the tables to `schema`. Strings and decimals from a source can therefore reach
    DuckDB in their stored encoding, which is faster (see `types.with_encodings`).
    """

    schema: pa.Schema
    tables: Iterable[pa.Table]
    size: float = math.inf


class Query(NamedTuple):
    """A SQL statement, its result schema, and the input streams that it reads by name.

    Attributes:
        scan_bytes: If the statement also reads Parquet files directly, the estimated size of the
            rows that it keeps from them.
        hashed_bytes: The estimated size of a hash table of the task's own rows in this statement.
            The rows of broadcasts do not count.
    """

    schema: pa.Schema
    text: str
    streams: Mapping[str, Stream]
    scan_bytes: float = 0
    hashed_bytes: float = math.inf

    @property
    def has_scan(self) -> bool:
        return self.scan_bytes > 0

    @property
    def size(self) -> float:
        return self.scan_bytes + sum(stream.size for stream in self.streams.values())

    @property
    def as_input(self) -> str:
        """The statement as a subquery, with durations normalized to days plus a remainder.

        This is needed because passing through Arrow converts days to hours.
        """
        terms = []
        for field in self.schema:
            name = quoted(field.name)
            data_type = to_duckdb_type(field.type)
            if pa.types.is_duration(data_type):
                terms.append(f"in_days({name}) AS {name}")
            elif pa.types.is_list(data_type) and pa.types.is_duration(data_type.value_type):
                terms.append(f"list_transform({name}, lambda item: in_days(item)) AS {name}")
        if not terms:
            return f"({self.text})"
        return f"(SELECT * REPLACE ({', '.join(terms)}) FROM ({self.text}))"  # noqa: S608


@dataclass(slots=True)
class WholeQuery:
    """Asks for threads and all safe optimizers for a statement, and lets the caller watch it.

    Attributes:
        cursor: The cursor that runs the statement, while it runs.
        profile: DuckDB's JSON profile, once the statement has ended.
    """

    threads: int
    cursor: duckdb.DuckDBPyConnection | None = None
    profile: str = ""

    def find_percent(self) -> int:
        """Return DuckDB's estimate of the progress. Another thread may call this."""
        cursor = self.cursor
        with suppress(duckdb.Error):  # The statement may just have ended.
            return max(0, int(cursor.query_progress())) if cursor else 0
        return 0


def quoted(name: str) -> str:
    """Quote a column name as a SQL identifier."""
    return '"' + to_duckdb_name(name).replace('"', '""') + '"'


def literal(text: str) -> str:
    """Quote a string as a SQL literal."""
    return "'" + text.replace("'", "''").replace("\0", "' || chr(0) || '") + "'"


def batch_rows(sample: pa.Table) -> int:
    """Return the number of rows per batch, based on the average row size in `sample`."""
    size = sample.nbytes
    if not size or not len(sample):
        return BATCH_ROWS
    for column in sample.columns:
        if column.type == CODED_TEXT:  # Query results contain the decoded strings.
            size += sum(
                len(chunk) * chunk.dictionary.nbytes // (len(chunk.dictionary) or 1)
                for chunk in column.chunks
            )
    return int(max(1, min(BATCH_ROWS, BATCH_BYTES * len(sample) // size)))


def estimate_hashed_bytes(rows: float, size: float) -> float:
    """Estimate the size of a join's hash table, which also indicates the time to build it."""
    return size + HASHED_ROW_BYTES * rows


def sql_bytes(task_bytes: int, reserved_bytes: int = 0) -> int:
    """Return DuckDB's memory limit for a task with `task_bytes` of memory (0 if unlimited).

    `reserved_bytes` is the memory that the task has received because earlier attempts lacked it.
    """
    if not task_bytes:
        return max(SQL_BYTES_DEFAULT, int(reserved_bytes / MAPPED_FACTOR))
    left = (task_bytes * (1 - BUFFERED_FRACTION) - OTHER_BYTES) / MAPPED_FACTOR
    return int(max(task_bytes * SQL_FRACTION_MIN, min(left, task_bytes * SQL_FRACTION_MAX)))


class Engine:
    """An in-memory DuckDB connection that runs SQL over Arrow streams.

    It starts threads only for a `WholeQuery`. Otherwise, input streams are read on the caller's
    thread. Its methods raise BadQuery for SQL errors, MemoryError if memory runs out, and OSError
    for disk errors.
    """

    def __init__(self) -> None:
        settings: dict[str, Any] = {
            "threads": 1,
            "async_threads": 0,
            "autoinstall_known_extensions": False,
            "python_enable_replacements": False,
        }
        self._folder = os.curdir
        self._limit_bytes = 0
        self._of_thread = threading.local()
        self._rows_max = BATCH_ROWS
        self._known_columns: BoundedDict[Hashable, _Columns] = BoundedDict(STATEMENTS_MAX)
        self._arrow_types: BoundedDict[str, pa.DataType] = BoundedDict(TYPES_MAX)
        self._database = duckdb.connect(config=settings)
        self._lookups = ListLookups(self._database)
        known = self._database.execute("FROM duckdb_optimizers()").fetchall()
        self._optimizers = [name for (name,) in known]
        self._enabled = ""
        self._enable_optimizers(_OPTIMIZERS)
        self._database.execute(
            "".join(f"SET GLOBAL {name} = 0; " for name in _LOOPS)
            + "SET GLOBAL parquet_metadata_cache = true; "
            # Some writers store page indexes that would make DuckDB skip all rows.
            + "SET GLOBAL parquet_use_page_index = false; "
            + "SET GLOBAL enable_external_file_cache = false; "
            + f"SET GLOBAL TimeZone = 'UTC'; {_MACROS}"
        )

    def _enable_optimizers(self, names: str) -> None:
        if names != self._enabled:
            others = ",".join(name for name in self._optimizers if name not in names.split())
            self._database.execute(f"SET GLOBAL disabled_optimizers = '{others}'")
            self._enabled = names

    def limit(self, memory_bytes: int, folder: str) -> None:
        """Set DuckDB's memory limit and spill folder. The folder cannot change after first use."""
        if memory_bytes != self._limit_bytes:  # DuckDB would release its warm memory.
            self._limit_bytes = memory_bytes
            self._rows_max = max(1, min(BATCH_ROWS, memory_bytes // LIMIT_BYTES_PER_ROW))
            self._database.execute(f"SET memory_limit = '{memory_bytes}B'")
        if folder != self._folder:
            self._folder = folder
            self._database.execute("SET temp_directory = ?", [folder])

    def rows(self, text: str, *parameters: object) -> list[tuple[Any, ...]]:
        """Run a SQL statement that reads no input tables, and return all its rows."""
        with self._planning_cursor() as cursor:
            return list(cursor.execute(text, parameters).fetchall())

    def columns(self, text: str, schemas: Mapping[str, pa.Schema]) -> _Columns:
        """Return the Arrow field and DuckDB type of each column that a statement produces."""
        key = text, *((name, schema.serialize().to_pybytes()) for name, schema in schemas.items())
        columns = self._known_columns.get(key)
        if columns is None:
            columns = self._columns(text, schemas)
            self._known_columns.put(key, columns)
        return list(columns)

    def _columns(self, text: str, schemas: Mapping[str, pa.Schema]) -> _Columns:
        with self._cursor_with_views(schemas) as cursor:
            relation = cursor.sql(shorten_lists(text))
            kinds = relation.types
            names = relation.columns
            arrow_types = [self._arrow_types.get(str(kind)) for kind in kinds]
            # Running a statement takes longer than binding it, so run it only for new types.
            if any(known is None for known in arrow_types):
                arrow_types = relation.limit(0).to_arrow_table().schema.types
                for kind, arrow_type in zip(kinds, arrow_types, strict=True):
                    self._arrow_types.put(str(kind), arrow_type)
            fields = map(pa.field, map(from_duckdb_name, names), arrow_types)
            return list(zip(fields, kinds, strict=True))

    def explain(self, text: str, schemas: Mapping[str, pa.Schema]) -> str:
        """Return a statement's unoptimized plan as JSON, which shows all implicit casts."""
        with self._cursor_with_views(schemas) as cursor:
            cursor.execute("SET explain_output = 'all'")
            return str(
                dict(cursor.execute(f"EXPLAIN (FORMAT JSON) {text}").fetchall())["logical_plan"]
            )

    @contextmanager
    def _cursor_with_views(
        self, schemas: Mapping[str, pa.Schema]
    ) -> Iterator[duckdb.DuckDBPyConnection]:
        """Yield this thread's planning cursor, with an empty table for each schema."""
        with self._planning_cursor() as cursor, ExitStack() as ending:
            for name, schema in schemas.items():
                reader = pa.RecordBatchReader.from_batches(to_duckdb_schema(schema), [])
                cursor.register(name, _OpaqueStream(reader))
                ending.callback(cursor.unregister, name)
            yield cursor

    def run(self, query: Query, whole: WholeQuery | None = None) -> Generator[pa.Table]:
        """Run a query and yield its result tables. Input stream errors propagate unchanged."""
        failures: list[BaseException] = []
        readers = {}
        rows = self._rows_max
        for name, stream in query.streams.items():
            tables = iter(stream.tables)
            first = list(islice(tables, 1))
            rows = min([rows, *map(batch_rows, first)])
            schema = with_encodings(stream.schema, first[0].schema) if first else stream.schema
            readers[name] = _reader(schema, chain(first, tables), failures)
        rows = RUNNING.batch_limits.fit_result_rows(rows)
        try:
            with self._cursor_for(query, whole) as cursor, ExitStack() as ending:
                for name, reader in readers.items():
                    cursor.register(name, _OpaqueStream(reader))
                result = cursor.sql(ending.enter_context(self._lookups.using(query.text, cursor)))
                sql_types = result.types
                suspects = _list_new_nanoseconds(query, sql_types)
                for batch in result.to_arrow_reader(rows):
                    _warn_of_infinity(batch, query.schema, suspects)
                    yield _restore_types(batch, query.schema, sql_types)
        except Exception:
            if not failures:
                raise
        if failures:
            raise failures[0]

    @contextmanager
    def _cursor_for(
        self, query: Query, whole: WholeQuery | None
    ) -> Iterator[duckdb.DuckDBPyConnection]:
        """Yield a new cursor, with the optimizers and the threads that a query may use."""
        threads = self._using_threads(whole.threads) if whole else nullcontext()
        with self._translating_errors(), threads, self._open_cursor() as cursor:
            if whole is None:
                further = f" {_SCAN_OPTIMIZERS}" if query.has_scan else ""
                self._enable_optimizers(_OPTIMIZERS + further)
                yield cursor
                return
            omitted = set(_UNSAFE_OPTIMIZERS)
            if query.text.count("(DISTINCT ") > REWRITTEN_DISTINCTS_MAX:
                omitted.add("distinct_aggregate_rewrite")
            self._enable_optimizers(" ".join(n for n in self._optimizers if n not in omitted))
            cursor.execute(_WATCHING)
            whole.cursor = cursor
            try:
                yield cursor
            finally:
                whole.cursor = None
            whole.profile = cursor.get_profiling_information(format="json")

    @contextmanager
    def _using_threads(self, threads: int) -> Iterator[None]:
        if threads == 1:
            yield
            return
        self._database.execute(f"SET threads = {threads}")
        try:
            yield
        finally:
            self._database.execute("SET threads = 1")  # This joins the other threads.

    @contextmanager
    def _planning_cursor(self) -> Iterator[duckdb.DuckDBPyConnection]:
        """Yield this thread's reusable cursor for short statements.

        Opening a new cursor would take longer than running such a statement.
        """
        with self._translating_errors():
            if not hasattr(self._of_thread, "cursor"):
                self._of_thread.cursor = self._open_cursor()
            yield self._of_thread.cursor

    def _open_cursor(self) -> duckdb.DuckDBPyConnection:
        cursor = self._database.cursor()
        cursor.execute("SET enable_progress_bar = false")
        return cursor

    @contextmanager
    def _translating_errors(self) -> Iterator[None]:
        try:
            yield
        except (duckdb.Error, OSError) as error:  # Arrow wraps any error in a stream in an OSError.
            # Drop the excerpt of our generated SQL.
            message = str(error).partition("\nLINE ")[0].strip()
            if message.startswith(_INTERRUPTED):
                raise KeyboardInterrupt from None
            if _NOT_SPILLED in message or (
                message.startswith("IO Error") and says_no_space(message)
            ):
                raise OSError(
                    errno.ENOSPC,
                    f"{os.strerror(errno.ENOSPC)}: the disk of {self._folder} is too full for the "
                    "temporary files of this query. Free some space, or give the query more "
                    "partitions= or memory=",
                ) from None
            if message.startswith("Out of Memory") or _NOT_ALLOCATED.search(message):
                lack = MemoryError(message.partition("\n")[0])
                ask_for_memory(lack, int(GROWTH_FACTOR * MAPPED_FACTOR * self._limit_bytes))
                raise lack from None
            raise (OSError if message.startswith("IO Error") else BadQuery)(message) from None


class _OpaqueStream:
    """A wrapper that hides the class of an Arrow reader from DuckDB.

    This stops DuckDB from delegating filters to pyarrow.
    """

    def __init__(self, reader: pa.RecordBatchReader) -> None:
        self._reader = reader

    def __arrow_c_schema__(self) -> object:
        return self._reader.schema.__arrow_c_schema__()

    def __arrow_c_stream__(self, requested_schema: object = None) -> object:
        return self._reader.__arrow_c_stream__(requested_schema)


def _reader(
    schema: pa.Schema, tables: Iterable[pa.Table], failures: list[BaseException]
) -> pa.RecordBatchReader:
    target = to_duckdb_schema(schema)
    is_plain = target == schema

    def convert(batch: pa.RecordBatch) -> pa.RecordBatch:
        return pa.RecordBatch.from_arrays(list(map(to_duckdb_array, batch.columns)), schema=target)

    def batches() -> Iterator[pa.RecordBatch]:
        try:
            for table in filter(len, tables):
                parts = conformed(table, schema).to_batches()
                yield from parts if is_plain else map(convert, parts)
        except (Exception, KeyboardInterrupt, SystemExit) as error:
            failures.append(error)
            raise OSError("an earlier step of the query has failed") from None

    return pa.RecordBatchReader.from_batches(target, batches())


def _list_new_nanoseconds(query: Query, sql_types: Iterable[DuckDBPyType]) -> list[int]:
    """Return the indexes of the result columns with newly computed nanosecond timestamps.

    Columns that are passed through from an input are not included.
    """
    inputs = [field for stream in query.streams.values() for field in stream.schema]
    return [
        index
        for index, (field, sql_type) in enumerate(zip(query.schema, sql_types, strict=True))
        if "TIMESTAMP_NS" in str(sql_type) and field not in inputs
    ]


def _warn_of_infinity(batch: pa.RecordBatch, schema: pa.Schema, suspects: list[int]) -> None:
    """Warn about each column in `suspects` that contains an infinite timestamp.

    Such a column is then removed from the list.

    This is no error, because the same value can also be the largest timestamp of pandas.
    """
    for index in [index for index in suspects if has_infinite_nanoseconds(batch.column(index))]:
        suspects.remove(index)
        warn_in_task(
            f"the column {schema[index].name!r} has the type TIMESTAMP_NS, in which 'infinity' "
            "becomes a time in the year 2262, and '-infinity' a time in 1677: use NULL, or cast "
            "it to varchar"
        )


def _restore_types(
    batch: pa.RecordBatch, schema: pa.Schema, sql_types: Iterable[DuckDBPyType]
) -> pa.Table:
    for field, array, sql_type in zip(schema, batch.columns, sql_types, strict=True):
        check_range(field.name, array, sql_type)
    if batch.schema.equals(schema, check_metadata=True):
        return pa.Table.from_batches([batch])
    arrays = []
    for field, array in zip(schema, batch.columns, strict=True):
        with report_invalid_values(field):
            arrays.append(from_duckdb_array(array, field.type))
    return pa.Table.from_arrays(arrays, schema=schema)


def planning_engine() -> Engine:
    """Return this process's shared DuckDB engine for parsing and validating SQL."""
    return _engine_of(os.getpid())


@lru_cache(1)
def _engine_of(_process: int) -> Engine:
    return Engine()
