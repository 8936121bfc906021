"""Runs a statement whose result arrives as Arrow batches, and checks its types and values."""

import warnings
from collections.abc import Iterator
from typing import Any

import pyarrow as pa

from peerdisco.dataset.databases.drivers.checks import Checks, check_types
from peerdisco.dataset.databases.drivers.duckdb import AdbcDuckdbChecks, DuckdbChecks
from peerdisco.dataset.databases.drivers.postgres import TYPE_KEY, PostgresChecks
from peerdisco.dataset.databases.drivers.sqlite import SqliteChecks
from peerdisco.dataset.databases.statement import Statement
from peerdisco.errors import BadQuery

_METHODS = ("to_arrow_reader", "fetch_record_batch")
"""The cursor methods of DuckDB and of ADBC that return a `RecordBatchReader`."""
_ADBC_CHECKS: dict[str, type[Checks]] = {
    "postgresql": PostgresChecks,
    "redshift": PostgresChecks,
    "sqlite": SqliteChecks,
    "duckdb": AdbcDuckdbChecks,
}


def choose_adbc_checks(connection: Any) -> Checks | None:
    """Return the checks for a connection of a tested ADBC driver, however it was loaded."""
    if not hasattr(connection, "adbc_get_info"):
        return None
    try:
        info = connection.adbc_get_info()
    except connection.Error:
        return None
    vendor = str(info.get("vendor_name")).lower()
    driver = str(info.get("driver_name", vendor)).lower()
    # Another driver, such as Flight SQL, may reach the same database but convert differently.
    is_tested = vendor in _ADBC_CHECKS and any(name in driver for name in _ADBC_CHECKS)
    return _ADBC_CHECKS[vendor]() if is_tested else None


def choose_cursor_checks(cursor: Any) -> Checks:
    """Return the checks for DuckDB's own cursor, even if it is wrapped, or for any other driver."""
    return DuckdbChecks() if hasattr(cursor, "duplicate") and hasattr(cursor, "sql") else Checks()


class ArrowResult:
    """The result of a statement. Raises BadQuery if its values might not arrive unchanged.

    With `keeps_error_types`, fetching raises the same exception classes as ADBC's `fetchmany`.
    Otherwise, Arrow turns most errors into OSError, and the task is retried.
    """

    def __init__(
        self, cursor: Any, statement: Statement, checks: Checks, *, keeps_error_types: bool = False
    ) -> None:
        method = next((name for name in _METHODS if hasattr(cursor, name)), None)
        if method is None:
            raise BadQuery(
                f"the driver {type(cursor).__module__} offers no Arrow batches: use an ADBC "
                "driver, or leave out arrow=True"
            )
        with checks.translating_errors():
            checks.execute(cursor, statement)
            with warnings.catch_warnings():  # DuckDB advises an API that the user cannot choose.
                warnings.filterwarnings("ignore", "Arrow output on a DB-API result")
                self._reader = getattr(cursor, method)()
        if keeps_error_types:  # ADBC has no public way to this wrapper of the same reader.
            self._reader = getattr(getattr(cursor, "_results", None), "reader", self._reader)
        self.schema: pa.Schema = self._reader.schema
        is_postgres = any(TYPE_KEY in (field.metadata or {}) for field in self.schema)
        self._checks = PostgresChecks() if is_postgres else checks
        statement.check_columns(self.schema.names)
        check_types(self._checks, self.schema, statement)
        self._checks.check_source(cursor, statement, self.schema)

    def read_batches(self) -> Iterator[pa.RecordBatch]:
        """Yield the driver's batches, each after its values have been checked."""
        rows_before = 0
        while (batch := self._fetch()) is not None:
            for field, column in zip(self.schema, batch.columns, strict=True):
                self._checks.check_values(field, column, rows_before)
            yield batch
            rows_before += len(batch)

    def _fetch(self) -> pa.RecordBatch | None:
        try:
            with self._checks.translating_errors():
                return self._reader.read_next_batch()
        except StopIteration:
            return None
        except Exception as error:
            if not _is_unspecific(error):
                raise
            if explanation := self._checks.explain_error(str(error).strip(), self.schema):
                raise BadQuery(explanation) from None
            raise


def _is_unspecific(error: Exception) -> bool:
    """Return True for the classes that stand for an outage as well as for a mismatch of types."""
    is_operational = type(error).__name__ == "OperationalError"  # ADBC may not be installed.
    return is_operational or isinstance(error, OSError | pa.ArrowInvalid)
