"""The task that runs a whole query as one statement. `plan/statements.py` writes the SQL.

DuckDB scans the large sources itself. The task reads any other source in advance, and buffers it.
If the statement turns out to be the wrong plan, the task gives up, and the client runs the stages.
"""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from functools import partial
from typing import Any

import pyarrow as pa

from peerdisco.dataset.execution.evaluation import Evaluation
from peerdisco.dataset.execution.folders import Layout
from peerdisco.dataset.execution.inference import Bindings, own_notes
from peerdisco.dataset.execution.row_counts import add_to_counter
from peerdisco.dataset.execution.sending import Sender, as_part, as_result
from peerdisco.dataset.execution.session import Session
from peerdisco.dataset.execution.source_files import SourceFiles
from peerdisco.dataset.execution.spool import Spools
from peerdisco.dataset.execution.tasks import SPOOL_FRACTION
from peerdisco.dataset.execution.whole_scans import WholeScans
from peerdisco.dataset.plan.nodes import walk
from peerdisco.dataset.plan.programs import Operator
from peerdisco.dataset.plan.statements import EMPTY_PROGRAM, RESULT, Statement, Table
from peerdisco.dataset.sql.engine import Query, Stream, WholeQuery
from peerdisco.dataset.sql.profiles import Scanned, list_operators
from peerdisco.dataset.tables.schemas import empty_table
from peerdisco.errors import BadQuery, PeerdiscoError
from peerdisco.functions.findings import findings
from peerdisco.spec.reports.statement_reports import GIVES_UP, LACKS_MEMORY, THREADS
from peerdisco.spec.running_task import RUNNING
from peerdisco.worker.failure import blame_shortage
from peerdisco_common.plural import plural
from peerdisco_common.units import format_size

UNSCANNED_BYTES_MAX = 256 << 20
"""A task gives up if it would have to buffer a larger source, because DuckDB cannot scan it."""


class _StatementFailed(PeerdiscoError):
    """A permanent error of a statement, after which the client runs the stages."""


@dataclass(frozen=True, eq=False)
class StatementProcess:
    """The function of the only task of a statement's job. The other fields are as in `Process`."""

    statement: Statement
    is_written: bool
    session: Callable[[int, int], Session]
    layout: Layout | None = None
    read_options: tuple[tuple[str, str], ...] = ()

    peerdisco_ignores_labels = True
    peerdisco_spans_stages = True

    def peerdisco_trait(self, _described: set[int]) -> object:
        """Return what must be unchanged for `resume` to reuse the task."""
        statement = self.statement
        buffered = (table.rows for table in statement.tables if not table.is_scanned)
        schemas = (table.rows.schema for table in statement.tables)
        encoded = [schema.serialize().to_pybytes() for schema in schemas if schema is not None]
        return statement.text, statement.shared, encoded, [node.step for node in walk(*buffered)]

    def __call__(self, interface: Any, _state: None, _label: int, records: Any) -> None:
        session = self.session(interface.memory_bytes, interface.grown_bytes)
        RUNNING.batch_limits.enable(interface.memory_bytes, is_cautious=False)
        records.point_at(None)
        add_to_counter(THREADS, interface.threads)
        with _giving_up_on_errors(interface.may_give_up), ExitStack() as ending:
            tables = _Tables(session, records, interface, ending)
            views = [tables.open(table) for table in self.statement.tables]
            self._check_load(tables.decoded_bytes, interface)
            text = f"WITH {', '.join([*views, *self.statement.shared])} {self.statement.text}"
            query = Query(self.statement.schema, text, tables.streams)
            # DuckDB promises to keep the order of a file, but not that of a buffered table.
            has_threads = RUNNING.may_start_threads and len(tables.streams) < len(views)
            whole = WholeQuery(interface.threads if has_threads else 1)
            RUNNING.find_percent = whole.find_percent
            ending.callback(setattr, RUNNING, "find_percent", None)
            finish = as_part if self.is_written else as_result
            sender = Sender(EMPTY_PROGRAM, interface, session, Spools(0), finish, self.layout)
            rows = ending.enter_context(closing(session.engine.run(query, whole)))
            sender.send(RESULT, rows, partial(empty_table, query.schema))
        assert RUNNING.facts is not None
        RUNNING.facts.operators[:] = list_operators(whole.profile, tables.sources)

    def _check_load(self, decoded_bytes: float, interface: Any) -> None:
        is_overloaded = decoded_bytes > interface.threads * self.statement.thread_bytes_max
        if is_overloaded and interface.may_give_up:
            raise _give_up(
                f"only {plural(interface.threads, 'slot')} of its node could read "
                f"{format_size(int(decoded_bytes))} of columns"
            )


def _give_up(reason: str) -> Exception:
    return blame_shortage(_StatementFailed(GIVES_UP.format(reason)), reason)


@contextmanager
def _giving_up_on_errors(may_give_up: bool) -> Iterator[None]:
    """Make errors permanent, because the stages are a better second attempt than a retry."""
    try:
        yield
    except (MemoryError, OSError, BadQuery) as error:
        if not may_give_up:
            raise
        if isinstance(error, MemoryError):
            raise _give_up(LACKS_MEMORY) from None
        raise _StatementFailed(str(error)) from None


class _Tables:
    """Opens the sources of a statement.

    Attributes:
        streams: The buffered sources, by the names under which the statement reads them.
        sources: Each source, by the names that identify it in DuckDB's profile.
        decoded_bytes: The size of the columns that DuckDB will scan.
    """

    def __init__(self, session: Session, records: Any, interface: Any, ending: ExitStack) -> None:
        self._session = session
        self._records = records
        self._interface = interface
        self._ending = ending
        self._scans = WholeScans(session.engine, ending)
        self._buffer_bytes = int(interface.buffer_bytes * SPOOL_FRACTION)
        self.streams: dict[str, Stream] = {}
        self.sources: dict[str, Scanned] = {}
        self.decoded_bytes = 0.0

    def open(self, table: Table) -> str:
        """Return the definition of the `WITH` query from which the statement reads a source."""
        name = table.rows.name
        files = SourceFiles(self._records.source_files, table.read.name)
        scan = self._scans.open(table.rows.schema, files) if table.is_scanned else None
        if scan is not None:
            files.entries.count_read(scan.rows, scan.size)
            self.decoded_bytes += scan.rows * table.row_bytes
            self.sources |= dict.fromkeys(scan.links, _describe(table, scan.rows))
            return f"{name} AS NOT MATERIALIZED ({scan.text})"
        self.streams[f"{name}_rows"] = Stream(table.rows.schema, self._buffer(table, files))
        return f"{name} AS MATERIALIZED (FROM {name}_rows)"  # A stream can be read only once.

    def _buffer(self, table: Table, files: SourceFiles) -> Iterator[pa.Table]:
        """Read a whole source as the stages do, and return its buffered tables."""
        # DuckDB's threads read several sources at once, so each source needs its own spill file.
        spools = self._ending.enter_context(closing(Spools(self._buffer_bytes)))
        running = walk(table.rows)
        exchange = Operator(RESULT, (table.rows,))
        bindings = Bindings(self._session.engine, running, own_notes, findings)
        count = 0
        with ExitStack() as ending:
            evaluation = Evaluation(
                bindings, self._session, running, [exchange], files, self._records, spools, ending
            )
            for rows in evaluation.sent(exchange):
                spools.add(exchange, rows)
                count += len(rows)
                if spools.sizes[exchange] > UNSCANNED_BYTES_MAX and self._interface.may_give_up:
                    raise _give_up(f"DuckDB cannot scan {table.label} directly")
        self.sources[table.rows.name] = _describe(table, count)
        self._buffer_bytes = max(0, self._buffer_bytes - spools.sizes.get(exchange, 0))
        return spools.read(exchange)


def _describe(table: Table, rows: int) -> Scanned:
    assert table.rows.schema is not None
    return Scanned(table.label, rows, table.rows.schema.names)
