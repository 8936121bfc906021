"""What a reader needs of its files: in which form it gets them, and where they may be split. Pure.

A reader declares its kind with `@reads(...)`; a user's own function has none and gets whole files.
Job packs name the built-in readers by reference, so a node finds the kind on its own copy of a
reader, whichever release made the pack.
"""

from __future__ import annotations

import csv
import enum
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from types import FunctionType
from typing import Any, TypeVar

from peerdisco.program.bytecode import may_use_argument

F = TypeVar("F", bound=Callable[..., Any])

_ATTRIBUTE = "peerdisco_reads"


class ReaderKind(enum.StrEnum):
    """What a reader reads.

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
    """What is known of a CSV table when it is split: options of `csv_reader`.

    Attributes:
        skip: The lines above the header; if None, they and the delimiter are guessed.
    """

    delimiter: str | None = None
    skip: int | None = None
    quoting: bool = True


@dataclass(frozen=True, slots=True)
class Header:
    """What a reader of rows returns at its end, so that a table without rows has columns."""

    names: tuple[str, ...]


def has_quoting(option: int | None) -> bool:
    """Whether the option `quoting`, a bool or a constant of `csv`, turns quoting on."""
    return option is not False and option != csv.QUOTE_NONE


def reads(kind: ReaderKind) -> Callable[[F], F]:
    """A decorator that declares the kind of a reader."""

    def declare(reader: F) -> F:
        # A plain string: `functools.wraps` copies it to wrappers, which are pickled by value.
        setattr(reader, _ATTRIBUTE, kind.value)
        return reader

    return declare


def kind_of(reader: object) -> ReaderKind:
    """The kind of a reader, or of a `partial` of one. Without a reader, a job reads lines."""
    if reader is None:
        return ReaderKind.LINES
    function = getattr(reader, "func", reader)
    if hasattr(function, "__wrapped__"):  # a wrapper may do anything with its file
        return ReaderKind.FILES
    return ReaderKind(getattr(function, _ATTRIBUTE, ReaderKind.FILES))


def needs_size(reader: object) -> bool:
    """Whether a reader may use its argument `size`, which for compressed files costs a pass."""
    function = reader.func if isinstance(reader, partial) and not reader.args else reader
    place = 1
    if not isinstance(function, FunctionType):
        function, place = type(function).__call__, 2
    return may_use_argument(function, place)


def splits_of(reader: object) -> tuple[bool, Dialect | None]:
    """Whether the files of a reader may be split, and their dialect if only between CSV rows."""
    kind, options = kind_of(reader), getattr(reader, "keywords", {})
    # Splitting converts to UTF-8, but a reader with its own encoding needs the original bytes.
    if kind is not ReaderKind.ROWS or "encoding" in options:
        return kind is ReaderKind.LINES, None
    quoting = has_quoting(options.get("quoting"))
    return True, Dialect(options.get("delimiter"), options.get("skip", 0), quoting)
