"""Streams the result of one statement out of PostgreSQL, with `COPY ... TO STDOUT`."""

from __future__ import annotations

import re
import selectors
from collections.abc import Callable, Iterator, Sequence
from functools import cache, partial

import psycopg
import pyarrow as pa
from psycopg import pq
from psycopg.errors import error_from_result
from psycopg.pq.abc import PGconn, PGresult
from pyarrow import csv

from peerdisco.dataset.databases.address import Address
from peerdisco.dataset.databases.postgres.column_types import look_up_type
from peerdisco.dataset.databases.postgres.parsing import ColumnParser
from peerdisco.dataset.databases.postgres.session import Connection, transaction
from peerdisco.dataset.databases.statement import BATCH_BYTES, Statement
from peerdisco.errors import BadQuery

_QUOTED_OR_COMMENT = re.compile(
    r"""\b[eE]'(?:[^'\\]|\\.|'')*'|'[^']*'|"[^"]*"|(?<![\w$])(\$\w*\$).*?\1|--[^\r\n]*|/\*""",
    re.DOTALL,
)
_COMMENT_DELIMITER = re.compile(r"/\*|\*/")
_PLACEHOLDER = re.compile(r"%(\([^)]*\))?[sbt]")
_FIRST_LINE = b"skipped\n"
"""Precedes each batch, because Arrow would drop a byte order mark from the first value."""


def read_rows(
    address: Address, statement: Statement, store: Callable[[pa.Table], None]
) -> pa.Schema:
    """Pass the statement's rows to `store` in batches, and return their final schema."""
    with transaction(address, "run the statement", is_read_only=True) as connection:
        query = _bind_parameters(connection, statement).encode()
        parsers = _describe(connection, query, statement)
        for data in _copy_out(connection.pgconn, query):
            store(_parse_batch(data, parsers))
    return pa.schema({parser.name: parser.final_type for parser in parsers})


def _bind_parameters(connection: Connection, statement: Statement) -> str:
    """Return the statement with its values, and without a final semicolon.

    `COPY` takes no parameters, so the driver quotes the values. That is safe only for placeholders
    outside of quotes and comments.
    """
    text = statement.text
    pieces = []
    end = 0
    while match := _QUOTED_OR_COMMENT.search(text, end):
        pieces.append(text[end : match.start()])
        end = _find_comment_end(text, match.start()) if match[0] == "/*" else match.end()
        enclosed = text[match.start() : end]
        if statement.parameters is not None and _PLACEHOLDER.search(enclosed.replace("%%", "")):
            raise BadQuery(
                f"the statement has a placeholder inside {enclosed}. Write placeholders without "
                "quotes, and write a percent sign as %%"
            )
        pieces.append((" " if enclosed.startswith(("--", "/*")) else "x") * len(enclosed))
    code = "".join([*pieces, text[end:]]).rstrip()
    if code.endswith(";"):
        text = text[: len(code) - 1]
    return str(psycopg.ClientCursor(connection).mogrify(text, statement.parameters))


def _find_comment_end(text: str, start: int) -> int:
    """Return the position after a block comment, which may contain other block comments."""
    depth = 0
    for delimiter in _COMMENT_DELIMITER.finditer(text, start):
        depth += 1 if delimiter[0] == "/*" else -1
        if depth == 0:
            return delimiter.end()
    return len(text)


def _describe(connection: Connection, query: bytes, statement: Statement) -> list[ColumnParser]:
    """Return a parser for each result column, without running the query.

    Preparing the query proves that it is one complete statement. It also locks the query's tables,
    so their columns cannot change before the rows are read.
    """
    _check(connection.pgconn.prepare(b"", query))
    result = _check(connection.pgconn.describe_prepared(b""))
    names = [(result.fname(index) or b"").decode() for index in range(result.nfields)]
    statement.check_columns(names)
    look_up = cache(partial(look_up_type, connection))
    return [
        ColumnParser(
            name, look_up(result.ftype(index), result.fmod(index)), statement.declared.get(name)
        )
        for index, name in enumerate(names)
    ]


def _check(result: PGresult | None) -> PGresult:
    if result is None:
        raise psycopg.OperationalError("the server sent no result")
    if result.status not in (pq.ExecStatus.COMMAND_OK, pq.ExecStatus.COPY_OUT):
        raise error_from_result(result)
    return result


def _copy_out(connection: PGconn, query: bytes) -> Iterator[bytearray]:
    """Yield whole CSV rows in batches. This avoids the cost per row of psycopg's `Copy` object.

    The job's `timeout` and TCP keepalives limit the wait for the server.
    """
    _check(connection.exec_(b"COPY (" + query + b"\n) TO STDOUT (FORMAT csv)"))
    next_row = connection.get_copy_data
    batch = bytearray(_FIRST_LINE)
    with selectors.DefaultSelector() as selector:
        selector.register(connection.socket, selectors.EVENT_READ)
        while True:
            size, row = next_row(1)
            if size > 0:
                batch += row
                if len(batch) >= BATCH_BYTES:
                    yield batch
                    batch = bytearray(_FIRST_LINE)
            elif size == 0:
                selector.select()
                connection.consume_input()
            else:
                break
    _check(connection.get_result())  # The statement may have failed after some of its rows.
    if batch != _FIRST_LINE:
        yield batch


def _parse_batch(data: bytearray, parsers: Sequence[ColumnParser]) -> pa.Table:
    names = [parser.name for parser in parsers]
    texts = csv.read_csv(
        pa.BufferReader(data),
        csv.ReadOptions(column_names=names, skip_rows=1, block_size=len(data), use_threads=False),
        csv.ParseOptions(newlines_in_values=True, ignore_empty_lines=False),
        csv.ConvertOptions(
            column_types=dict.fromkeys(names, pa.string()),
            null_values=[""],
            strings_can_be_null=True,
            quoted_strings_can_be_null=False,
        ),
    )
    columns = [parser.parse(texts[parser.name].combine_chunks()) for parser in parsers]
    return pa.table(columns, names=names)
