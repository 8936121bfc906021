"""Previews of a job's first result rows as text and HTML, for prompts and notebook cells."""

import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import Future
from dataclasses import dataclass
from html import escape
from itertools import chain, islice, repeat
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
"""The maximum wait for a preview, since the cluster may be down or recomputing a lost result."""

type _Parts = Callable[[Reader], Iterable[Iterable[Any]]]


@dataclass(frozen=True, slots=True)
class Preview:
    """A table of a job's first result rows, with a caption.

    The first element of `lines` is the table's header.
    """

    caption: str
    lines: Sequence[Sequence[str]] = ()

    def text(self) -> str:
        return "\n".join([f"<Records: {self.caption}>", *_align_columns(self.lines)])

    def plain_text(self) -> str:
        """Return the table, followed by its caption."""
        return "\n".join([*_align_columns(self.lines), f"({self.caption})"])

    def html(self, title: str = "Records") -> str:
        rows = "".join(
            f"<tr>{''.join(f'<{tag}>{escape(cell)}</{tag}>' for cell in line)}</tr>"
            for tag, line in zip(chain(["th"], repeat("td")), self.lines, strict=False)
        )
        # Without these classes, Jupyter typesets what stands between two dollar signs.
        table = f'<table class="tex2jax_ignore mathjax_ignore">{rows}</table>'
        return f"<div>{table}<small>{title}: {escape(self.caption)}</small></div>"


class FirstRows:
    """Reads the first result rows in a background thread, and caches the preview on success."""

    def __init__(self, parts: _Parts, count: int = ROWS_MAX, columns: Sequence[str] = ()) -> None:
        self._parts = parts
        self._count = count
        self._columns = columns
        self._reading: Future[Preview] | None = None

    def get(self) -> Preview:
        """Return the preview of the first rows.

        If the rows are not available, the preview has only a caption that says why. Only the call
        that starts the read waits for it.
        """
        if (reading := self._reading) is None:
            reading = self._reading = Future()
            thread = threading.Thread(target=self._read, args=[reading], daemon=True)
            thread.start()
            thread.join(WAIT_S)
        if not reading.done():
            return Preview("the first rows have not arrived yet")
        if (error := reading.exception()) is not None:
            self._reading = None
            return Preview(f"cannot show the rows: {escape_line(str(error))}")
        return reading.result()

    def _read(self, reading: Future[Preview]) -> None:
        try:
            rows = chain.from_iterable(self._parts(_read_named_rows))
            reading.set_result(build_preview(rows, self._count, self._columns))
        except Exception as error:
            reading.set_exception(error)


def _read_named_rows(file: BinaryIO, size: int, url: str) -> Iterator[dict[str, Any]]:
    file_format, file = identify(file)
    if file_format is TABLE_STREAM:
        from peerdisco.dataflow.columns.arrays import values_of

        for batch in read_tables(file, trusted=False):
            table = batch.table.slice(0, ROWS_MAX + 1)
            for row in zip(*map(values_of, table.columns), strict=True):
                yield dict(zip(table.column_names, row, strict=True))
        return
    for record in records_or_lines(file, size, url):
        if isinstance(record, tuple | list) and len(record) == 2:
            yield {"key": record[0], "value": record[1]}
        else:
            yield {"record": record.removesuffix("\n") if isinstance(record, str) else record}


def build_preview(
    rows: Iterator[dict[str, Any]],
    count: int,
    columns: Sequence[str] = (),
    *,
    may_continue: bool = False,
) -> Preview:
    """Format the first `count` rows. `columns` are the names to show even if there are no rows.

    Set `may_continue` if `rows` was cut off after `count` rows.
    """
    first = list(islice(rows, count))
    if next(rows, None) is not None or (may_continue and len(first) == count):
        caption = f"the first {plural(len(first), 'row')}"
    else:
        caption = plural(len(first), "row") if first else "no rows"
    names = list(dict.fromkeys(chain(columns, *first)))
    if not names:
        return Preview(caption)
    if len(names) > COLUMNS_MAX:
        caption += f", {COLUMNS_MAX} of {len(names)} columns"
        del names[COLUMNS_MAX:]
    lines: list[Iterable[object]] = [names, *(map(row.get, names) for row in first)]
    return Preview(caption, [list(map(_format_cell, line)) for line in lines])


def format_table(rows: Sequence[dict[str, Any]]) -> Iterator[str]:
    """Return the lines of an aligned text table of all the rows, which must have the same keys."""
    lines: list[Iterable[object]] = [*rows[:1], *(row.values() for row in rows)]
    return _align_columns([list(map(_format_cell, line)) for line in lines])


def _align_columns(lines: Sequence[Sequence[str]]) -> Iterator[str]:
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    return ("  ".join(map(str.ljust, line, widths)).rstrip() for line in lines)


def _format_cell(value: object) -> str:
    text = escape_line(as_text(value)[: CELL_CHARACTERS_MAX + 1])
    text = text.encode(errors="backslashreplace").decode()
    return text if len(text) <= CELL_CHARACTERS_MAX else f"{text[: CELL_CHARACTERS_MAX - 3]}..."
