"""`Engine`: DuckDB as the evaluator of SQL over streams of Arrow tables."""

from __future__ import annotations

import errno
import math
import os
from collections.abc import Hashable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from functools import lru_cache
from itertools import chain, islice
from typing import Any, NamedTuple

import duckdb
import pyarrow as pa
from duckdb.sqltypes import DuckDBPyType

from peerdisco.dataset.sql.types import (
    CODED_TEXT,
    fed,
    fed_name,
    fed_schema,
    fed_type,
    own_name,
    restored,
    with_encodings,
)
from peerdisco.dataset.tables.schemas import conformed, empty, fitting
from peerdisco.errors import BadQuery
from peerdisco.spec.disk_space import says_no_space
from peerdisco_common.bounded import BoundedDict

BATCH_ROWS, BATCH_BYTES = 1 << 16, 8 << 20
"""The size of the tables that pass from step to step."""
STATEMENTS_MAX = 1024
"""Of how many statements an engine remembers the columns, which take milliseconds to find."""
SQL_BYTES_DEFAULT = 1 << 30
SQL_SHARE_MIN, SQL_SHARE_MAX = 1 / 6, 1 / 3
"""DuckDB's share of a task's `memory`."""
BUFFERED_SHARE, OTHER_BYTES = 3 / 8, 140 << 20
"""What a task takes beside DuckDB's buffers: for its outputs and spools, and for batches."""
MAPPED_FACTOR = 1.6
"""How much DuckDB maps for each byte of its limit, which counts neither slack nor all texts."""
LIMIT_BYTES_PER_ROW = 4 << 10
"""With a small limit, batches have fewer rows: SQL may widen them, and several are held at once."""

_NOT_SPILLED = "failed to offload data block"
"""DuckDB reports a full disk as a lack of memory, with these words."""
_Columns = list[tuple[pa.Field, DuckDBPyType]]

_OPTIMIZERS = "expression_rewriter unused_columns column_lifetime common_subexpressions top_n"
"""The others would reorder the user's steps, or scan a stream twice."""
_LOOPS = ("asof_loop_join_threshold", "nested_loop_join_threshold", "merge_join_threshold")
"""DuckDB takes every stream for tiny, and below these sizes would compare all pairs of rows."""
_MACROS = """
CREATE MACRO sortable(x) AS x, (x INTERVAL) AS normalized_interval(x);
CREATE MACRO in_days(x) AS if(year(x) = 0 AND month(x) = 0,
    TIMESTAMP 'epoch' + x - TIMESTAMP 'epoch', x)
"""
"""An interval counts days apart from hours. `create_sort_key` would put 30 hours before 1 day."""


class Stream(NamedTuple):
    """Tables that can be read once, and their bytes if those are known.

    The engine gives them the `schema`, so they need not have it. That is faster for a source, whose
    texts and decimals then reach DuckDB as they are encoded (`types.with_encodings`).
    """

    schema: pa.Schema
    tables: Iterable[pa.Table]
    size: float = math.inf


class Query(NamedTuple):
    """A statement that has not run yet, with the streams that it reads by their names."""

    schema: pa.Schema
    text: str
    streams: Mapping[str, Stream]

    @property
    def size(self) -> float:
        return sum(stream.size for stream in self.streams.values())

    @property
    def as_input(self) -> str:
        """A subquery with durations in days and a rest; through Arrow, days have become hours."""
        names = [quoted(f.name) for f in self.schema if pa.types.is_duration(fed_type(f.type))]
        terms = ", ".join(f"in_days({name}) AS {name}" for name in names)
        return f"(SELECT * REPLACE ({terms}) FROM ({self.text}))" if names else f"({self.text})"  # noqa: S608


def quoted(name: str) -> str:
    """A name as an identifier of SQL."""
    return '"' + fed_name(name).replace('"', '""') + '"'


def literal(text: str) -> str:
    """A text as a constant of SQL."""
    return "'" + text.replace("'", "''").replace("\0", "' || chr(0) || '") + "'"


def batch_rows(sample: pa.Table) -> int:
    """How many rows like these make a batch."""
    if not (size := sample.nbytes) or not len(sample):
        return BATCH_ROWS
    for column in sample.columns:
        if column.type == CODED_TEXT:  # a result has the texts themselves
            size += sum(
                len(c) * c.dictionary.nbytes // (len(c.dictionary) or 1) for c in column.chunks
            )
    return int(max(1, min(BATCH_ROWS, BATCH_BYTES * len(sample) // size)))


def sql_bytes(task_bytes: int) -> int:
    """The limit with which DuckDB spills before a task with this `memory`, or none, runs out."""
    if not task_bytes:
        return SQL_BYTES_DEFAULT
    left = (task_bytes * (1 - BUFFERED_SHARE) - OTHER_BYTES) / MAPPED_FACTOR
    return int(max(task_bytes * SQL_SHARE_MIN, min(left, task_bytes * SQL_SHARE_MAX)))


class Engine:
    """A database without tables. It starts no thread, so the caller's reads the streams.

    Its methods raise BadQuery, MemoryError and OSError.
    """

    def __init__(self) -> None:
        settings: dict[str, Any] = {
            "threads": 1,
            "async_threads": 0,
            "autoinstall_known_extensions": False,
            "python_enable_replacements": False,
        }
        self._folder, self._rows_max = os.curdir, BATCH_ROWS
        self._known_columns: BoundedDict[Hashable, _Columns] = BoundedDict(STATEMENTS_MAX)
        self._database = duckdb.connect(config=settings)
        known = (name for (name,) in self._database.execute("FROM duckdb_optimizers()").fetchall())
        others = ",".join(name for name in known if name not in _OPTIMIZERS.split())
        self._database.execute(
            "".join(f"SET GLOBAL {name} = 0; " for name in _LOOPS)
            + f"SET GLOBAL disabled_optimizers = '{others}'; SET GLOBAL TimeZone = 'UTC'; {_MACROS}"
        )

    def limit(self, memory_bytes: int, folder: str) -> None:
        """Spill into a folder beyond so much memory. The folder cannot change once it is used."""
        self._folder = folder
        self._rows_max = max(1, min(BATCH_ROWS, memory_bytes // LIMIT_BYTES_PER_ROW))
        self._database.execute(f"SET memory_limit = '{memory_bytes}B'")
        self._database.execute("SET temp_directory = ?", [folder])

    def rows(self, text: str, *parameters: object) -> list[tuple[Any, ...]]:
        """Run a statement that reads no table."""
        with self._cursor() as cursor:
            return list(cursor.execute(text, parameters).fetchall())

    def columns(self, text: str, schemas: Mapping[str, pa.Schema]) -> _Columns:
        """The columns of a statement over tables of these schemas, with their types in SQL."""
        key = (
            text,
            tuple(
                (name, fed_schema(one).serialize().to_pybytes()) for name, one in schemas.items()
            ),
        )
        if (found := self._known_columns.get(key)) is None:
            self._known_columns.put(key, found := self._columns(text, schemas))
        return list(found)

    def _columns(self, text: str, schemas: Mapping[str, pa.Schema]) -> _Columns:
        with self._cursor() as cursor:
            for name, schema in schemas.items():
                cursor.register(name, empty(fed_schema(schema)).to_reader())
            relation = cursor.sql(text)
            kinds = relation.types
            schema = relation.limit(0).to_arrow_table().schema
            fields = (field.with_name(own_name(field.name)) for field in schema)
            return list(zip(fields, kinds, strict=True))

    def run(self, query: Query) -> Iterator[pa.Table]:
        """Yield a query's rows. What its streams raise is raised as it is."""
        failures: list[BaseException] = []
        readers, rows = {}, self._rows_max
        for name, stream in query.streams.items():
            tables = iter(stream.tables)
            first = list(islice(tables, 1))
            rows = min([rows, *map(batch_rows, first)])
            schema = with_encodings(stream.schema, first[0].schema) if first else stream.schema
            readers[name] = _reader(schema, chain(first, tables), failures)
        try:
            with self._cursor() as cursor:
                for name, reader in readers.items():
                    cursor.register(name, reader)
                for batch in cursor.sql(query.text).to_arrow_reader(rows):
                    yield _restored(batch, query.schema)
        except Exception:
            if not failures:
                raise
        if failures:
            raise failures[0]

    @contextmanager
    def _cursor(self) -> Iterator[duckdb.DuckDBPyConnection]:
        try:
            with self._database.cursor() as cursor:
                cursor.execute("SET enable_progress_bar = false")
                yield cursor
        except (duckdb.Error, OSError) as error:  # within a stream, Arrow makes an OSError of all
            message = str(error).partition("\nLINE ")[0].strip()  # the excerpt is not the user's
            if _NOT_SPILLED in message or (
                message.startswith("IO Error") and says_no_space(message)
            ):
                raise OSError(
                    errno.ENOSPC,
                    f"{os.strerror(errno.ENOSPC)}: the disk of {self._folder} is too full for what "
                    "SQL spills. Free some space, or give the query more partitions= or memory=",
                ) from None
            if message.startswith("Out of Memory") or "bad_alloc" in message:
                raise MemoryError(message.partition("\n")[0]) from None
            raise (OSError if message.startswith("IO Error") else BadQuery)(message) from None


def _reader(
    schema: pa.Schema, tables: Iterable[pa.Table], failures: list[BaseException]
) -> pa.RecordBatchReader:
    fed_as = fed_schema(schema)
    is_plain = fed_as == schema

    def as_fed(batch: pa.RecordBatch) -> pa.RecordBatch:
        return pa.RecordBatch.from_arrays(list(map(fed, batch.columns)), schema=fed_as)

    def batches() -> Iterator[pa.RecordBatch]:
        try:
            for table in filter(len, tables):
                given = conformed(table, schema).to_batches()
                yield from given if is_plain else map(as_fed, given)
        except (Exception, KeyboardInterrupt, SystemExit) as error:
            failures.append(error)
            raise OSError("a step before this one has failed") from None

    return pa.RecordBatchReader.from_batches(fed_as, batches())


def _restored(batch: pa.RecordBatch, schema: pa.Schema) -> pa.Table:
    if batch.schema.equals(schema, check_metadata=True):
        return pa.Table.from_batches([batch])
    arrays = []
    for field, array in zip(schema, batch.columns, strict=True):
        with fitting(field):
            arrays.append(restored(array, field.type))
    return pa.Table.from_arrays(arrays, schema=schema)


def planning_engine() -> Engine:
    """The engine with which this process parses and checks SQL."""
    return _engine_of(os.getpid())


@lru_cache(1)
def _engine_of(_process: int) -> Engine:
    return Engine()
