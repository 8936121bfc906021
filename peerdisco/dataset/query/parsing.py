"""Parsing and binding of a whole statement by DuckDB, which never runs it.

Binding uses empty tables in a database that has no access to files or extensions. It reports the
user's mistakes in DuckDB's words, and determines the names and types that the result must have.
"""

import os
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import lru_cache
from typing import Any, NamedTuple

import duckdb
import pyarrow as pa

from peerdisco.dataset.query.grammar import UNLISTED_PIVOT, check_syntax, refuse
from peerdisco.dataset.sql.bare_dates import check_dates_are_quoted
from peerdisco.dataset.sql.engine import quoted
from peerdisco.dataset.sql.expressions import (
    Sql,
    Tree,
    document_to_sql,
    parse_document,
    replace_nodes,
    substitute_parameter,
)
from peerdisco.dataset.sql.long_lists import shorten_lists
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


SPLIT_IT = "split the query, and call persist() on its first part"
TOO_DEEP = f"the query is nested too deeply: {SPLIT_IT}"

Name = tuple[str, ...]
"""The parts of a dotted name, such as `("shop", "orders")`."""


class Statement(NamedTuple):
    """A SELECT statement and its syntax tree."""

    text: str
    tree: Tree


class ViewDefinition(NamedTuple):
    """A view or a temporary table that a script defines.

    `columns` contains new names for its first columns.
    """

    query: Statement
    columns: Sequence[str]
    is_temporary: bool
    is_table: bool


class Namespace(NamedTuple):
    """What the table names of a statement refer to.

    Attributes:
        views: Each view comes after the views that it reads.
        schema: The schema that USE has chosen.
    """

    tables: Mapping[Name, pa.Schema]
    views: Mapping[Name, ViewDefinition] = {}
    schema: Name = ()


class ResultColumn(NamedTuple):
    """The name and SQL type that DuckDB gives to a column of a query's result."""

    name: str
    sql_type: str


def split_statements(text: str) -> list[str]:
    """Split a script into its statements, raising BadQuery for a syntax error."""
    if "\0" in text:
        raise BadQuery("the query contains a NUL character: write chr(0), or pass a parameter")
    if len(parse_document(text).get("statements", ())) == 1:
        return [text]
    return [statement.query for statement in _extract_statements(text)]


def is_query(text: str) -> bool:
    """Return True if a text has the syntax of a SELECT statement."""
    return not parse_document(text)["error"]


def parse_statement(text: str) -> Statement:
    """Parse one SELECT statement, raising BadQuery if it is invalid or unsupported."""
    parsed = parse_document(text)
    if parsed["error"]:
        kinds = (statement.type.name for statement in _extract_statements(text))
        refuse(
            f"{next((kind for kind in kinds if kind != 'SELECT'), 'PRAGMA')} statements",
            "write one SELECT, and then write or explain its dataset",
        )
    check_dates_are_quoted(text)
    (tree,) = parsed["statements"]
    check_syntax(tree)
    return Statement(text, tree)


def _extract_statements(text: str) -> list[duckdb.Statement]:
    try:
        with _database(os.getpid()).cursor() as cursor:
            statements = list(cursor.extract_statements(text))
    except duckdb.Error as error:
        raise BadQuery(str(error)) from None
    # DuckDB expands a PIVOT that must find its values to several statements, without a syntax tree.
    if "pivot" in text.lower() and any(each.type.name == "MULTI" for each in statements):
        refuse(*UNLISTED_PIVOT)
    return statements


def parameter_names(statement: Tree) -> list[str]:
    """Return the names of a statement's `$name` parameters."""
    return sorted(entry["key"] for entry in statement["named_param_map"])


def bind_statement(
    query: Statement, parameters: Mapping[str, Any], namespace: Namespace
) -> list[ResultColumn]:
    """Return the columns of a statement's result, or raise BadQuery if DuckDB rejects it."""
    # All cursors of a database would see its schemas and views.
    is_private = namespace.views or namespace.schema or any(name[1:] for name in namespace.tables)
    try:
        with (
            duckdb.connect(config=_SETTINGS) if is_private else _database(os.getpid()).cursor()
        ) as cursor:
            _create_namespace(cursor, namespace, parameters)
            result = _bind(cursor, _with_values(query, parameters))
            names = map(from_duckdb_name, result.columns)
            return list(map(ResultColumn, names, map(str, result.types)))
    except duckdb.Error as error:
        message = str(error)
        statements = (query, *(view.query for view in namespace.views.values()))
        if any(parameter_names(statement.tree) for statement in statements):
            message = message.partition("\nLINE ")[0]  # It would show values that may be secret.
        raise BadQuery(message.strip()) from None


def _bind(cursor: duckdb.DuckDBPyConnection, text: str) -> duckdb.DuckDBPyRelation:
    """Bind a query without most items of its long lists, unless a name or an error shows them."""
    if "pivot" not in text.lower() and (short := shorten_lists(text)) != text:
        with suppress(duckdb.Error):
            result = cursor.sql(short)
            if not any("," in name for name in result.columns):
                return result
    return cursor.sql(text)


def _create_namespace(
    cursor: duckdb.DuckDBPyConnection, namespace: Namespace, parameters: Mapping[str, Any]
) -> None:
    names = (*namespace.tables, *namespace.views)
    for schema in filter(None, dict.fromkeys([*(name[:-1] for name in names), namespace.schema])):
        if schema[1:]:
            cursor.execute(f"ATTACH IF NOT EXISTS ':memory:' AS {quoted(schema[0])}")
        cursor.execute(f"CREATE SCHEMA IF NOT EXISTS {_quote_name(schema)}")
    for number, (name, columns) in enumerate(namespace.tables.items()):
        rows = empty_table(to_duckdb_schema(with_sql_durations(visible_schema(columns))))
        registered = f"peerdisco: table {number}" if name[1:] else name[0]
        cursor.register(registered, rows.to_reader())
        if name[1:]:
            cursor.execute(f"CREATE VIEW {_quote_name(name)} AS FROM {quoted(registered)}")
    if namespace.schema:
        cursor.execute(f"USE {_quote_name(namespace.schema)}")
    for name, view in namespace.views.items():
        kind = "TEMP VIEW" if view.is_temporary else "VIEW"
        target = _quote_name(name if name[1:] or view.is_temporary else ("main", *name))
        aliases = f"({', '.join(map(quoted, view.columns))})" if view.columns else ""
        cursor.execute(f"CREATE {kind} {target}{aliases} AS {_with_values(view.query, parameters)}")


def _quote_name(name: Name) -> str:
    return ".".join(map(quoted, name))


def with_sql_durations(schema: pa.Schema) -> pa.Schema:
    """Return a schema with its nanosecond duration columns changed to microseconds.

    That is the type they have when a SQL step computes with them.
    """
    return pa.schema(
        field.with_type(pa.duration("us")) if field.type == pa.duration("ns") else field
        for field in schema
    )


def _with_values(statement: Statement, parameters: Mapping[str, Any]) -> str:
    """Return the text of a statement, with constants in place of its parameters."""
    if not parameter_names(statement.tree):
        return statement.text
    source = Sql(statement.text, parameters)
    query = replace_nodes(statement.tree["node"], lambda node: substitute_parameter(node, source))
    return query_to_sql(query)


def query_to_sql(query: Tree) -> str:
    """Convert the syntax tree of a whole query back to SQL."""
    return document_to_sql({"error": False, "statements": [{"node": query}]})


@lru_cache(1)
def _database(_process: int) -> duckdb.DuckDBPyConnection:
    return duckdb.connect(config=_SETTINGS)
