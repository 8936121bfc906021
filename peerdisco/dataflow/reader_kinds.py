"""Describes the form in which a reader needs its files, and where they may be split.

Pure: it does no I/O and reads no clock.

A reader declares its kind with `@reads(...)`; a user's own function has none and gets whole files.
Job packs name the built-in readers by reference, so a node finds the kind on its own copy of a
reader, whichever release made the pack.
"""

import csv
import enum
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from types import FunctionType
from typing import Any

from peerdisco.program.bytecode import may_use_argument

_ATTRIBUTE = "peerdisco_reads"


class ReaderKind(enum.StrEnum):
    """The form in which a reader function needs its input files.

    Attributes:
        FILES: Whole files, decompressed.
        LINES: Independent lines, so a file may be split at any line end.
        ROWS: CSV rows, so a file may be split at row ends. The reader finds the header of a later
            chunk by itself; for other readers it is repeated at the start of each chunk.
        STORED: Whole files as they are stored, neither decompressed nor transcoded.
        TABLES: Whole files like FILES, and also the record streams of the previous stage.
        ROW_GROUPS: Parquet files, or with the keyword `split` some of their row groups.
    """

    FILES = "files"
    LINES = "lines"
    ROWS = "rows"
    STORED = "stored"
    TABLES = "tables"
    ROW_GROUPS = "row groups"


@dataclass(frozen=True, slots=True)
class Dialect:
    """The options of `csv_reader` that are needed to split a CSV file between rows.

    Attributes:
        skip: The lines above the header; if None, they and the delimiter are guessed.
    """

    delimiter: str | None = None
    skip: int | None = None
    quoting: bool = True


@dataclass(frozen=True, slots=True)
class Header:
    """The column names of a table, which a row reader returns after its last row.

    This lets a table without rows keep its columns.
    """

    names: tuple[str, ...]


def has_quoting(option: int | None) -> bool:
    """Return True if the `quoting` option, a bool or a `csv` constant, enables quoting."""
    return option is not False and option != csv.QUOTE_NONE


def reads[F: Callable[..., Any]](kind: ReaderKind) -> Callable[[F], F]:
    """Return a decorator that declares the `ReaderKind` of a reader function."""

    def declare(reader: F) -> F:
        # A plain string: `functools.wraps` copies it to wrappers, which are pickled by value.
        setattr(reader, _ATTRIBUTE, kind.value)
        return reader

    return declare


def kind_of(reader: object) -> ReaderKind:
    """Return the `ReaderKind` of a reader or a `partial` of one. Without a reader, it is LINES."""
    if reader is None:
        return ReaderKind.LINES
    function = getattr(reader, "func", reader)
    if hasattr(function, "__wrapped__"):  # a wrapper may do anything with its file
        return ReaderKind.FILES
    return ReaderKind(getattr(function, _ATTRIBUTE, ReaderKind.FILES))


def needs_size(reader: object) -> bool:
    """Return True if a reader may use its `size` argument, which is costly for compressed files."""
    function = reader.func if isinstance(reader, partial) and not reader.args else reader
    place = 1
    if not isinstance(function, FunctionType):
        function = type(function).__call__
        place = 2
    return may_use_argument(function, place)


def splits_of(reader: object) -> tuple[bool, Dialect | None]:
    """Return whether a reader's files may be split, and their CSV dialect if they are CSV files."""
    kind = kind_of(reader)
    options = getattr(reader, "keywords", {})
    # Splitting converts to UTF-8, but a reader with its own encoding needs the original bytes.
    # A footer can be found only by a task that sees the end of the file.
    has_footer = getattr(options.get("extent"), "footer", 0)
    if kind is not ReaderKind.ROWS or "encoding" in options or has_footer:
        return kind is ReaderKind.LINES, None
    quoting = has_quoting(options.get("quoting"))
    return True, Dialect(options.get("delimiter"), options.get("skip", 0), quoting)
