"""Parsing and binding of a whole statement by DuckDB, which never runs it.

Binding uses empty tables in a database that has no access to files or extensions. It reports the
user's mistakes in DuckDB's words, and determines the names and types that the result must have.
"""

from __future__ import annotations

import json
import os
from collections.abc import Mapping
from functools import lru_cache
from typing import Any, NamedTuple

import duckdb
import pyarrow as pa

from peerdisco.dataset.query.grammar import check_syntax, refuse
from peerdisco.dataset.sql.bare_dates import check_dates_are_quoted
from peerdisco.dataset.sql.engine import planning_engine
from peerdisco.dataset.sql.expressions import Sql, Tree, replace_nodes, substitute_parameter
from peerdisco.dataset.sql.types import from_duckdb_name, to_duckdb_schema
from peerdisco.dataset.tables.schemas import empty_table, visible_schema
from peerdisco.errors import BadQuery

_SETTINGS: dict[str, Any] = {
    "threads": 1,
    "async_threads": 0,
    "enable_external_access": False,
    "autoinstall_known_extensions": False,
    "autoload_known_extensions": False,
    "python_enable_replacements": False,
}


class ResultColumn(NamedTuple):
    """The name and SQL type that DuckDB gives to a column of a query's result."""

    name: str
    sql_type: str


def parse_statement(text: str) -> Tree:
    """Parse one SELECT statement, raising BadQuery if it is invalid or unsupported."""
    if "\0" in text:
        raise BadQuery("the query contains a NUL character: write chr(0), or pass a parameter")
    parsed = json.loads(planning_engine().rows("SELECT json_serialize_sql(?)", text)[0][0])
    if parsed["error"]:
        _explain_parse_error(text)
    if len(parsed["statements"]) != 1:
        raise BadQuery(
            f"a query is one SELECT statement, but the text has {len(parsed['statements'])}"
        )
    check_dates_are_quoted(text)
    statement: Tree = parsed["statements"][0]
    check_syntax(statement)
    return statement


def _explain_parse_error(text: str) -> None:
    try:
        with _database(os.getpid()).cursor() as cursor:
            kinds = [statement.type.name for statement in cursor.extract_statements(text)]
    except duckdb.Error as error:
        raise BadQuery(str(error)) from None
    # DuckDB expands a PIVOT to several statements, which create types and then select.
    if "MULTI" in kinds and "pivot" in text.lower():
        refuse("PIVOT and UNPIVOT", "use aggregates with FILTER, or UNION ALL")
    kind = next((kind for kind in kinds if kind != "SELECT"), "PRAGMA")
    refuse(f"{kind} statements", "write one SELECT, and then write or explain its dataset")


def parameter_names(statement: Tree) -> list[str]:
    """Return the names of a statement's `$name` parameters."""
    return sorted(entry["key"] for entry in statement["named_param_map"])


def bind_statement(
    statement: Tree, source: Sql, schemas: Mapping[str, pa.Schema]
) -> list[ResultColumn]:
    """Return the columns of a statement's result, or raise BadQuery if DuckDB rejects it."""
    has_parameters = bool(parameter_names(statement))
    text = _with_values(statement, source) if has_parameters else source.text
    try:
        with _database(os.getpid()).cursor() as cursor:
            for name, schema in schemas.items():
                rows = empty_table(to_duckdb_schema(with_sql_durations(visible_schema(schema))))
                cursor.register(name, rows.to_reader())
            result = cursor.sql(text)
            names = map(from_duckdb_name, result.columns)
            return list(map(ResultColumn, names, map(str, result.types)))
    except duckdb.Error as error:
        message = str(error)
        if has_parameters:  # The excerpt would show their values, which may be secret.
            message = message.partition("\nLINE ")[0]
        raise BadQuery(message.strip()) from None


def with_sql_durations(schema: pa.Schema) -> pa.Schema:
    """Give nanosecond durations the type that they have when a step computes with them."""
    return pa.schema(
        field.with_type(pa.duration("us")) if field.type == pa.duration("ns") else field
        for field in schema
    )


def _with_values(statement: Tree, source: Sql) -> str:
    """Return the text of a statement, with constants in place of its parameters."""
    query = replace_nodes(statement["node"], lambda node: substitute_parameter(node, source))
    return query_to_sql(query)


def query_to_sql(query: Tree) -> str:
    """Convert the syntax tree of a whole query back to SQL."""
    document = json.dumps({"error": False, "statements": [{"node": query}]})
    return str(planning_engine().rows("SELECT json_deserialize_sql(?)", document)[0][0])


@lru_cache(1)
def _database(_process: int) -> duckdb.DuckDBPyConnection:
    return duckdb.connect(config=_SETTINGS)
