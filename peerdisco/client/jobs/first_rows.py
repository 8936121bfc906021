"""The first rows of results as text and as HTML, which `Records` shows at a prompt or in a cell."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import Future
from dataclasses import dataclass
from html import escape
from itertools import chain, islice
from typing import Any, BinaryIO

from peerdisco.client.opening import Reader
from peerdisco.client.results import records_or_lines
from peerdisco.dataflow.batches import read_tables
from peerdisco.dataflow.formats import TABLE_STREAM, identify
from peerdisco.dataflow.values.display import as_text
from peerdisco_common.plural import plural
from peerdisco_common.terminal import escape_line

ROWS_MAX, COLUMNS_MAX, CELL_CHARACTERS_MAX = 10, 20, 60
WAIT_S = 5.0
"""How long showing may take: a cluster may be down, or a lost result be computed again."""

_Parts = Callable[[Reader], Iterable[Iterable[Any]]]


@dataclass(frozen=True, slots=True)
class Rows:
    """A caption and the cells of a table, whose first line is its header."""

    caption: str
    lines: Sequence[Sequence[str]] = ()

    def text(self) -> str:
        return "\n".join([f"<Records: {self.caption}>", *_aligned(self.lines)])

    def html(self) -> str:
        rows = "".join(
            f"<tr>{''.join(f'<{tag}>{escape(cell)}</{tag}>' for cell in line)}</tr>"
            for tag, line in zip(["th", *["td"] * ROWS_MAX], self.lines, strict=False)
        )
        # Without these classes, Jupyter typesets what stands between two dollar signs.
        table = f'<table class="tex2jax_ignore mathjax_ignore">{rows}</table>'
        return f"<div>{table}<small>Records: {escape(self.caption)}</small></div>"


class FirstRows:
    """Reads the first rows in a thread: once, unless that fails."""

    def __init__(self, parts: _Parts) -> None:
        self._parts = parts
        self._reading: Future[Rows] | None = None

    def get(self) -> Rows:
        """The rows, or a caption that says why there are none. Only the first call waits."""
        if (reading := self._reading) is None:
            reading = self._reading = Future()
            thread = threading.Thread(target=self._read, args=[reading], daemon=True)
            thread.start()
            thread.join(WAIT_S)
        if not reading.done():
            return Rows("the first rows have not arrived yet")
        if (error := reading.exception()) is not None:
            self._reading = None
            return Rows(f"cannot show the rows: {escape_line(str(error))}")
        return reading.result()

    def _read(self, reading: Future[Rows]) -> None:
        try:
            reading.set_result(_table(chain.from_iterable(self._parts(_named_rows))))
        except Exception as error:
            reading.set_exception(error)


def _named_rows(file: BinaryIO, size: int, url: str) -> Iterator[dict[str, Any]]:
    form, file = identify(file)
    if form is TABLE_STREAM:
        from peerdisco.dataflow.columns.arrays import values_of

        for one in read_tables(file, trusted=False):
            table = one.table.slice(0, ROWS_MAX + 1)
            for row in zip(*map(values_of, table.columns), strict=True):
                yield dict(zip(table.column_names, row, strict=True))
        return
    for record in records_or_lines(file, size, url):
        if isinstance(record, tuple | list) and len(record) == 2:
            yield {"key": record[0], "value": record[1]}
        else:
            yield {"record": record.removesuffix("\n") if isinstance(record, str) else record}


def _table(rows: Iterator[dict[str, Any]]) -> Rows:
    if not (first := list(islice(rows, ROWS_MAX))):
        return Rows("no rows")
    caption = ("" if next(rows, None) is None else "the first ") + plural(len(first), "row")
    names = list(dict.fromkeys(chain.from_iterable(first)))
    if len(names) > COLUMNS_MAX:
        caption += f", {COLUMNS_MAX} of {len(names)} columns"
        del names[COLUMNS_MAX:]
    lines: list[Iterable[object]] = [names, *(map(row.get, names) for row in first)]
    return Rows(caption, [list(map(_cell, line)) for line in lines])


def whole_table(rows: Sequence[dict[str, Any]]) -> Iterator[str]:
    """The lines that show all of some rows, which have the same keys."""
    lines: list[Iterable[object]] = [*rows[:1], *(row.values() for row in rows)]
    return _aligned([list(map(_cell, line)) for line in lines])


def _aligned(lines: Sequence[Sequence[str]]) -> Iterator[str]:
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    return ("  ".join(map(str.ljust, line, widths)).rstrip() for line in lines)


def _cell(value: object) -> str:
    text = escape_line(as_text(value)[: CELL_CHARACTERS_MAX + 1])
    text = text.encode(errors="backslashreplace").decode()
    return text if len(text) <= CELL_CHARACTERS_MAX else f"{text[: CELL_CHARACTERS_MAX - 3]}..."
