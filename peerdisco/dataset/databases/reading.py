"""The job behind `read_sql`, which stores the result of one statement in the cluster.

Queries read the stored rows, as they do after `persist`. They therefore all see one snapshot, and
neither a retry nor a second use of the dataset reaches the database.
"""

import json
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

import pyarrow as pa

from peerdisco.client.errors import BadInput
from peerdisco.client.jobs.progress import show_warnings
from peerdisco.client.jobs.side_results import values_of_job
from peerdisco.client.steps.current import is_scheduled
from peerdisco.client.warnings import did_you_mean
from peerdisco.dataflow.columns.columns import uncopied
from peerdisco.dataset.databases import dbapi
from peerdisco.dataset.databases.address import Address, check_address
from peerdisco.dataset.databases.arrow_batches import ArrowDriver
from peerdisco.dataset.databases.jobs import OPTIONS, run_database_job
from peerdisco.dataset.databases.lineage import list_read_tables
from peerdisco.dataset.databases.read_tables import note_statement, note_used_tables
from peerdisco.dataset.databases.statement import Parameters, Statement
from peerdisco.dataset.execution.finished import Result
from peerdisco.dataset.sources import decoding
from peerdisco.dataset.sources.declared import Columns, arrow_type, types_of
from peerdisco.dataset.sources.source import Source
from peerdisco.dataset.tables.schemas import common_column_type, conformed, empty_table
from peerdisco.functions.task import put

FIRST_PARTS = 8
PART_ROWS_MIN = 64
"""The first batch is divided into parts, so that a small result is processed in parallel too."""
PART_FRACTION = 1 / 3
PART_BYTES_MAX = 64 << 20
"""The size of the result is unknown, so each part is a fraction of all earlier parts together."""
SCHEMA_KEY = "schema"
TABLES_KEY = "tables"


def database_source(
    query: str,
    connection: object,
    parameters: Parameters,
    columns: Columns | None,
    options: Mapping[str, Any],
    *,
    arrow: bool = False,
) -> Source:
    """Run a statement in a job, and return a source that reads its stored rows."""
    for name in options.keys() - set(OPTIONS):
        raise TypeError(f"read_sql has no option {name!r}{did_you_mean(name, OPTIONS)}")
    if not isinstance(query, str) or re.match(r"\s*[\w+]+://", query):
        raise TypeError(
            "read_sql takes a SQL string first, and then the connection. Pass values with params="
        )
    if isinstance(parameters, str | bytes) or not isinstance(parameters, Sequence | Mapping | None):
        raise TypeError("params must be a list or a dictionary of values, as in params=[5]")
    declared = {
        name: common_column_type(name, [arrow_type(name, given, is_stored_as_text=True)])
        for name, given in types_of(columns or {}).items()
    }
    database = _check_connection(connection)
    driver = _choose_driver(database, arrow)
    note_statement(query)
    job = run_database_job(
        "read",
        query.strip(),
        ReadTask(driver, Statement(query, parameters, declared), reports_tables=is_scheduled()),
        None if callable(database) else database,
        {**options, "name": options.get("name") or "read_sql"},
    )
    if not options.get("runner"):
        show_warnings(job.cluster.events(job.name))
    if is_scheduled():
        used, *_ = *values_of_job(job, TABLES_KEY), b"null"
        note_used_tables(query, json.loads(used))
    (serialized,) = values_of_job(job, SCHEMA_KEY)
    schema = pa.ipc.read_schema(pa.py_buffer(serialized))
    source = Result(job, job.status(), job.results()[1], schema).source()
    return replace(
        source,
        read=replace(source.read, decode=partial(decode_tables, schema)),
        listings=() if callable(database) else list_read_tables(database, query),
        may_hide_totals=not _only_selects(query),
    )


def _only_selects(query: str) -> bool:
    """Return True for a statement that plainly lists columns of one table, perhaps filtered."""
    plain = r'\s*select\s+(\*|[\w\s,."]+)\s+from\s+[\w."]+(\s+(where|order)\s.*)?[\s;]*'
    is_plain = re.fullmatch(plain, query, re.IGNORECASE | re.DOTALL) is not None
    return is_plain and query.lower().count("select") == 1


def _check_connection(connection: object) -> Address | Callable[[], Any]:
    if not callable(connection) or hasattr(connection, "cursor"):  # SQLite's is callable.
        return check_address(connection)
    return connection


def _choose_driver(
    database: Address | Callable[[], Any], arrow: object
) -> Address | Callable[[], Any] | ArrowDriver:
    if not isinstance(arrow, bool):
        raise TypeError(f"arrow must be True or False; got {arrow!r:.100}")
    if not arrow:
        return database
    if not callable(database):
        raise BadInput(
            "arrow=True needs a function that returns an ADBC connection. A PostgreSQL URL or "
            "secret is already read in bulk, so leave the option out"
        )
    return ArrowDriver(database)


def decode_tables(schema: pa.Schema, entries: Iterator[pa.RecordBatch]) -> Iterator[pa.Table]:
    """Cast stored batches to the final schema, which was known only after the last batch."""
    return (conformed(table, schema) for table in decoding.tables(entries))


@dataclass(frozen=True)
class ReadTask:
    """The task that runs a statement, and stores its rows in several parts."""

    database: Address | Callable[[], Any] | ArrowDriver
    statement: Statement
    reports_tables: bool = False

    def __call__(self, interface: Any, _state: None, _label: int, _records: Any) -> None:
        parts = _Parts(interface)
        if isinstance(self.database, ArrowDriver):
            schema = self.database.read_rows(self.statement, parts.add)
        elif callable(self.database):
            schema = dbapi.read_rows(self.database, self.statement, parts.add)
        else:
            from peerdisco.dataset.databases.postgres.exporting import read_rows

            report = _report_tables if self.reports_tables else None
            schema = read_rows(self.database, self.statement, parts.add, report)
        if parts.is_empty:
            parts.add(empty_table(schema))
        put(SCHEMA_KEY, schema.serialize().to_pybytes())


def _report_tables(identities: list[str]) -> None:
    put(TABLES_KEY, json.dumps(identities).encode())


class _Parts:
    """Writes consecutive rows to consecutive outputs, which preserves their order."""

    def __init__(self, interface: Any) -> None:
        self._interface = interface
        self._label = 0
        self._part_bytes = 0
        self._earlier_bytes = 0
        self.is_empty = True

    def add(self, table: pa.Table) -> None:
        for piece in self._divide(table) if self.is_empty else [table]:
            self._interface.output(self._label).add(uncopied(piece, (), ""))
            self._part_bytes += piece.nbytes
            limit = min(PART_BYTES_MAX, PART_FRACTION * self._earlier_bytes)
            if self.is_empty or self._part_bytes >= limit:
                self._label += 1
                self._earlier_bytes += self._part_bytes
                self._part_bytes = 0
        self.is_empty = False

    @staticmethod
    def _divide(table: pa.Table) -> Iterable[pa.Table]:
        rows = max(PART_ROWS_MIN, -(-len(table) // FIRST_PARTS))
        return (table.slice(start, rows) for start in range(0, max(1, len(table)), rows))
