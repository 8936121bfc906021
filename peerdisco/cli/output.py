"""Prints command results as a table on a terminal, as plain lines in a pipe, or as JSON.

Colours and box-drawing characters are used only if standard output is a terminal and NO_COLOR is
not set. Piped data is unchanged, and `peerdisco_common.terminal` escapes data for a terminal.
"""

import os
import sys
import time
import warnings
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from functools import wraps
from typing import TYPE_CHECKING, Any

import click
import msgspec

from peerdisco.cli.signals import exit_on_signals
from peerdisco_common.terminal import escape_line, escape_separators, for_stream

if TYPE_CHECKING:
    from peerdisco.client.job import Job
    from peerdisco.client.opening import Reader
    from peerdisco.client.resolve import Peer

ID_CELLS_MIN = 8
VALUE_CELLS_MIN = 20
"""A fitted table cuts no value that is this short, such as a 64-bit integer or a date."""
GAP_CELLS = 2
REDRAW_S = 0.2


class Printer:
    """Prints the result of a command."""

    def __init__(self, *, json: bool) -> None:
        self.json = json
        self.fancy = not json and sys.stdout.isatty() and "NO_COLOR" not in os.environ

    def value(self, value: object, text: str | None = None) -> None:
        """Print `value` in JSON mode. Otherwise print `text`, if it is given."""
        if self.json:
            click.echo(msgspec.json.encode(value))
        elif text is not None:
            click.echo(for_stream(text, sys.stdout))

    def urls(self, urls: list[list[str]]) -> None:
        """Print the replica URLs of each entry on one line."""
        if self.json:
            self.value(urls)
        else:
            for replicas in urls:
                click.echo("\t".join(replicas))

    def records(
        self, urls: Iterable[Sequence[str]], reader: Reader | None = None, peer: Peer = None
    ) -> None:
        """Print the records of job results or blobs, one per line.

        Lines of plain text are printed unchanged.
        """
        from peerdisco.client.results import (
            ExactLine,
            exact_records_or_lines,
            records_or_lines,
            result_iterator,
        )
        from peerdisco.dataflow.values.display import as_json, as_line

        reader = reader or (records_or_lines if self.json else exact_records_or_lines)
        sys.stdout.flush()
        target = sys.stdout.buffer
        try:
            for record in result_iterator(urls, reader=reader, peer=peer):
                if isinstance(record, ExactLine):
                    line = record.removesuffix(b"\n")
                else:
                    line = as_json(record) if self.json else _bytes(as_line(record))
                target.write(line + b"\n")
        finally:
            target.flush()

    def results(self, job: Job, *, detach: bool) -> None:
        """Wait for a job and print its results; with `detach`, only print its name."""
        if detach:
            self.value({"name": job.name}, job.name)
        else:
            self.records(job.wait(show=not self.json))

    def table(
        self, headers: Sequence[str], rows: Iterable[Sequence[object]], value: object
    ) -> None:
        """Print a table on a terminal, tab-separated rows in a pipe, or `value` as JSON."""
        if self.json:
            click.echo(msgspec.json.encode(value))
        elif self.fancy:
            _draw(headers, rows)
        else:
            for row in rows:
                click.echo("\t".join(escape_separators(str(cell)) for cell in row))


@contextmanager
def warnings_printed() -> Iterator[None]:
    """Print warnings from the block as plain sentences, without code locations."""
    with warnings.catch_warnings():
        warnings.simplefilter("always", UserWarning)
        warnings.showwarning = lambda message, *_, **__: click.echo(f"warning: {message}", err=True)
        yield


@contextmanager
def progress_line() -> Iterator[Callable[[str], None]]:
    """Yield a function that shows a progress line if stderr is a terminal; '' clears the line."""
    shown = ""
    shown_at = 0.0
    is_terminal = sys.stderr.isatty()
    # Bypass `guard_terminal`, which would escape \r.
    terminal = getattr(sys.stderr, "rich_proxied_file", sys.stderr)

    def show(text: str) -> None:
        nonlocal shown, shown_at
        if is_terminal and (not text or time.monotonic() - shown_at >= REDRAW_S):
            shown = text.ljust(len(shown))
            shown_at = time.monotonic() if text else 0.0
            print(escape_line(shown), end="\r", file=terminal, flush=True)

    try:
        yield show
    finally:
        if shown:
            print(" " * len(shown), end="\r", file=terminal, flush=True)


def _bytes(text: str) -> bytes:
    try:
        return text.encode(errors="surrogateescape")
    except UnicodeEncodeError:
        return text.encode(errors="backslashreplace")


def draw_fitted(headers: Sequence[str], rows: Iterable[Sequence[str]]) -> list[str]:
    """Draw a table with one terminal line for each row, and return notes on what it omits.

    The widest columns are cut first. If that is not enough, the last columns are left out.
    """
    from rich.cells import cell_len, set_cell_size
    from rich.console import Console

    lines = [list(map(escape_line, line)) for line in (headers, *rows)]
    widths = [max(map(cell_len, column)) for column in zip(*lines, strict=True)]
    room = limit = Console().width

    def is_too_wide(cells: int) -> bool:
        return sum(min(width, cells) + GAP_CELLS for width in widths) - GAP_CELLS > room

    while len(widths) > 1 and is_too_wide(VALUE_CELLS_MIN):
        widths.pop()
    while is_too_wide(limit):
        limit -= 1
    cut = [
        [
            cell if cell_len(cell) <= limit else f"{set_cell_size(cell, limit - 1)}…"
            for cell in line[: len(widths)]
        ]
        for line in lines
    ]
    _draw(cut[0], cut[1:])
    notes = ["long values are cut"] if max(widths, default=0) > limit else []
    if len(widths) < len(headers):
        notes.append(f"only {len(widths)} of {len(headers)} columns are shown")
    return notes


def _draw(headers: Sequence[str], rows: Iterable[Sequence[object]]) -> None:
    # Importing rich takes a tenth of a second, so it is imported only for a terminal.
    from rich import box
    from rich.console import Console
    from rich.table import Column, Table
    from rich.text import Text

    lines = [[escape_line(str(cell)) for cell in row] for row in rows]
    headers = list(map(escape_line, headers))
    console = Console()
    gaps = GAP_CELLS * (len(headers) - 1)
    widths = _widths([headers, *lines], console.width - gaps)
    # A terminal breaks lines that are too long; rich would cut names that are to be copied.
    console.width = max(console.width, sum(widths) + gaps)
    columns = (
        Column(Text(header), width=width) for header, width in zip(headers, widths, strict=True)
    )
    table = Table(
        *columns, box=box.SIMPLE_HEAD, padding=(0, 1, 0, 0), show_edge=False, pad_edge=False
    )
    for line in lines:
        table.add_row(*map(Text, line))
    console.print(table)


def _widths(lines: Sequence[Sequence[str]], width: int) -> list[int]:
    """Return the width of each column of a table.

    If the table is too wide, columns shrink, down to the length of their longest word.

    Only ids may be cut: commands take the names of nodes too, and pipes get whole ids.
    """
    from rich.cells import cell_len

    columns = list(zip(*lines, strict=True))
    widths = [max(map(cell_len, column)) for column in columns]
    words = [max(map(cell_len, " ".join(column).split()), default=0) for column in columns]
    spare = [
        width - (ID_CELLS_MIN if header == "Id" else word)
        for header, width, word in zip(lines[0], widths, words, strict=True)
    ]
    excess = sum(widths) - width
    for index in sorted(range(len(widths)), key=lambda index: -spare[index]):
        reduction = max(0, min(excess, spare[index]))
        widths[index] -= reduction
        excess -= reduction
    return widths


def client_command(function: Callable[..., None]) -> Callable[..., None]:
    """Decorate a command that talks to a cluster, adding the options `--peer` and `--json`.

    The decorated function receives the arguments `cluster` and `output`.
    """
    return _with_cluster(function, uses_local_tags=False)


def storage_command(function: Callable[..., None]) -> Callable[..., None]:
    """Like `client_command`, but without a cluster the command uses this machine's local tags."""
    return _with_cluster(function, uses_local_tags=True)


def _with_cluster(function: Callable[..., None], *, uses_local_tags: bool) -> Callable[..., None]:
    @peer_command
    @wraps(function)
    def command(*args: Any, peer: str | None, **options: Any) -> None:
        from peerdisco.client.resolve import find, find_tags

        function(*args, cluster=find_tags(peer) if uses_local_tags else find(peer), **options)

    return command


def peer_command(function: Callable[..., None]) -> Callable[..., None]:
    """Decorate a command that connects to the cluster by itself, adding `--peer` and `--json`.

    Unlike with `client_command`, the function receives `peer` instead of `cluster`.
    """

    @click.option(
        "--peer",
        metavar="PEER",
        help="The HOST:PORT of any node, or a client string.  [default: $PEERDISCO, or the node on "
        "this machine]",
    )
    @click.option("-M", "--master", hidden=True)  # as in Disco
    @click.option("--json", "as_json", is_flag=True, help="Print JSON.")
    @wraps(function)
    def command(
        peer: str | None, master: str | None, as_json: bool, *args: Any, **options: Any
    ) -> None:
        with exit_on_signals():
            function(*args, peer=peer or master, output=Printer(json=as_json), **options)

    return command
