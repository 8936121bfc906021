"""Detects JSON numbers with too many digits for a float, when writing to a database.

A column that the query only passes on keeps such a number as JSON text. In any other column, the
number is rounded as usual, and causes a warning.
"""

import json
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, BinaryIO, cast

from peerdisco.dataflow.columns.json_types import JsonText, exact_number
from peerdisco.dataflow.reader_kinds import ReaderKind, reads
from peerdisco.dataflow.texts.decoding import origin_of
from peerdisco.dataset.sources.source import Source
from peerdisco.dataset.tables.json_originals import encode_json, has_long_decimal
from peerdisco.dataset.tables.schemas import VALUE, is_wanted
from peerdisco.dataset.task_warnings import warn_in_task
from peerdisco.functions.readers import json_lines


@dataclass(frozen=True)
class LongDecimals:
    """Describes how each column treats numbers that have too many digits for a float.

    The column names are lowercase.

    Attributes:
        ignored: The columns that are written as floats anyway.
        kept: The columns that keep their digits. This needs a reader that yields rows.
    """

    ignored: frozenset[str]
    kept: frozenset[str] = frozenset()

    def read(
        self, line_reader: Callable[..., Iterator[Any]], fd: BinaryIO, url: str, params: object
    ) -> Iterator[Any]:
        """Read with `line_reader`, restoring the exact digits of numbers in the `kept` columns."""
        wanted = getattr(line_reader, "keywords", {}).get("wanted")
        settled = set(self.ignored)
        exact: dict[str, JsonText] = {}

        def watch_lines() -> Iterator[bytes]:
            for line in json_lines(fd, origin_of(url)[0]):
                exact.clear()
                for name, text in _find_long_decimals(line).items():
                    if name.lower() in self.kept:
                        exact[name] = text
                    elif name.lower() not in settled and is_wanted(name, wanted):
                        settled.add(name.lower())
                        warn_in_task(
                            f"the JSON column {name!r} has numbers that were rounded to floats "
                            "before the query used them. To keep their digits, pass a decimal "
                            "type or str for that column to read with schema="
                        )
                yield line

        for row in line_reader(cast("BinaryIO", watch_lines()), 0, url, params):
            if exact:
                yield row | exact if isinstance(row, dict) else exact[VALUE]
            else:
                yield row


def _find_long_decimals(line: bytes) -> dict[str, JsonText]:
    """Return the exact JSON of each column in a line that has a number too long for a float."""
    with suppress(ValueError, RecursionError):  # The line's reader reports invalid JSON.
        if has_long_decimal(line.decode()):
            row = json.loads(line, parse_float=exact_number)
            columns = row if isinstance(row, dict) else {VALUE: row}
            rounded = json.loads(line) if isinstance(row, dict) else {VALUE: json.loads(line)}
            return {
                name: JsonText(encode_json(value))
                for name, value in columns.items()
                if repr(value) != repr(rounded[name])
            }
    return {}


@reads(ReaderKind.LINES)
def watched_lines(
    fd: BinaryIO,
    _size: int,
    url: str,
    params: object,
    *,
    line_reader: Callable[..., Iterator[Any]],
    long_decimals: LongDecimals,
) -> Iterator[Any]:
    """Read JSON lines with `line_reader`, checking for numbers too long for a float."""
    return long_decimals.read(line_reader, fd, url, params)


def with_long_decimals(source: Source, long_decimals: LongDecimals) -> Source:
    """Return a copy of a JSON source that checks for numbers too long for a float.

    The source must not have a declared schema.
    """
    assert source.reader is not None
    is_wrapped = "line_reader" in getattr(source.reader, "keywords", {})
    reader = source.reader if is_wrapped else partial(watched_lines, line_reader=source.reader)
    return replace(source, reader=partial(reader, long_decimals=long_decimals))
