"""Writes the parameters of a statement into its text, because `COPY` takes none.

A bare literal would differ from a bound value: `1 / %s` with `Decimal(2)` would divide integers. So
the server first chooses the type of each parameter, and each literal is cast to that type.
"""

import re
from collections.abc import Mapping
from typing import Any

import psycopg
from psycopg import sql
from psycopg.adapt import Dumper, PyFormat, Transformer

from peerdisco.dataset.databases.postgres.connecting import Connection
from peerdisco.dataset.databases.postgres.session import describe_statement
from peerdisco.dataset.databases.statement import Statement
from peerdisco.dataset.sql.comments import find_comment_end
from peerdisco.errors import BadQuery

_WITH_ESCAPES = r"'(?:[^'\\]|\\.|'')*'"
_QUOTED_OR_COMMENT = (
    rf"""\b[eE]{_WITH_ESCAPES}|'[^']*'|"[^"]*"|(?<![\w$])(\$\w*\$).*?\1|--[^\r\n]*|/\*"""
)
_PLACEHOLDER = re.compile(r"%(?:\(([^)]*)\))?[sbt]")
_PERCENT_OR_PLACEHOLDER = re.compile(f"%%|{_PLACEHOLDER.pattern}")


class _HexDumper(Dumper):  # type: ignore[misc, unused-ignore]  # psycopg may not be installed
    """Formats bytes as hexadecimal text.

    The driver's own format is avoided, because it depends on `standard_conforming_strings`.
    """

    oid = psycopg.adapters.types["bytea"].oid

    def dump(self, obj: bytes) -> bytes:
        return b"\\x" + obj.hex().encode()


def bind_parameters(connection: Connection, statement: Statement) -> str:
    """Return the statement with its values, and without a final semicolon."""
    text = _check_text(connection, statement)
    parameters = statement.parameters
    if parameters is None:
        return text
    psycopg.ClientCursor(connection).mogrify(text, parameters)  # This reports invalid parameters.
    pieces, keys = _split_at_placeholders(text)
    values = {key: parameters[key] for key in keys}
    literals, oids = _format_values(connection, values)

    def join(replacements: Mapping[Any, str]) -> str:
        pairs = zip(keys, pieces[1:], strict=True)
        return pieces[0] + "".join(replacements[key] + piece for key, piece in pairs)

    numbered = join({key: f"${number}" for number, key in enumerate(values, 1)})
    result = describe_statement(connection, numbered.encode(), oids)
    chosen = [result.param_type(index) for index in range(len(values))]
    types = connection.execute("SELECT format_type(unnest(%s::oid[]), -1)", [chosen])
    typed = zip(values, literals, types, strict=True)
    return join({key: f"({literal}::{name})" for key, literal, (name,) in typed})


def _split_at_placeholders(text: str) -> tuple[list[str], list[Any]]:
    """Return the text around the placeholders, and the name or the index of each placeholder."""
    pieces = [""]
    keys: list[Any] = []
    end = 0
    for match in _PERCENT_OR_PLACEHOLDER.finditer(text):
        pieces[-1] += text[end : match.start()]
        end = match.end()
        if match[0] == "%%":
            pieces[-1] += "%"
        else:
            keys.append(match[1] or len(keys))
            pieces.append("")
    pieces[-1] += text[end:]
    return pieces, keys


def _format_values(
    connection: Connection, values: Mapping[Any, Any]
) -> tuple[list[str], list[int]]:
    """Return a SQL string literal for each value, and the PostgreSQL type ID of each value.

    The type ID 0 lets the server choose the type.
    """
    cursor = connection.cursor()
    for binary_type in (bytes, bytearray, memoryview):
        cursor.adapters.register_dumper(binary_type, _HexDumper)
    transformer = Transformer(cursor)
    dumped = transformer.dump_sequence(list(values.values()), [PyFormat.TEXT] * len(values))
    texts = (None if data is None else bytes(data).decode() for data in dumped)
    return [sql.quote(text, connection) for text in texts], list(transformer.types or ())


def _check_text(connection: Connection, statement: Statement) -> str:
    """Remove a final semicolon, and refuse placeholders in quotes or comments, which are unsafe."""
    pattern = _QUOTED_OR_COMMENT
    if connection.info.parameter_status("standard_conforming_strings") == "off":
        pattern = f"{_WITH_ESCAPES}|{pattern}"
    quoted_or_comment = re.compile(pattern, re.DOTALL)
    text = statement.text
    pieces = []
    end = 0
    while match := quoted_or_comment.search(text, end):
        pieces.append(text[end : match.start()])
        end = find_comment_end(text, match.start()) if match[0] == "/*" else match.end()
        enclosed = text[match.start() : end]
        if statement.parameters is not None and _PLACEHOLDER.search(enclosed.replace("%%", "")):
            raise BadQuery(
                f"the statement has a placeholder inside {enclosed}. Write placeholders without "
                "quotes, and write a percent sign as %%"
            )
        pieces.append((" " if enclosed.startswith(("--", "/*")) else "x") * len(enclosed))
    code = "".join([*pieces, text[end:]]).rstrip()
    return text[: len(code) - 1] if code.endswith(";") else text
