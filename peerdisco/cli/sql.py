"""`peerdisco sql`: run one SQL query, and print its rows or write them to a target."""

import codecs
import os
import sys
import warnings
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from itertools import islice
from typing import TYPE_CHECKING, Any, BinaryIO

import click

from peerdisco.cli.job_submit import given_options, job_flags
from peerdisco.cli.lazy import CommandError
from peerdisco.cli.output import Printer, draw_fitted, peer_command, warnings_printed
from peerdisco.client.errors import BadInput, PeerdiscoError, as_bad_input
from peerdisco.client.names import DefaultName
from peerdisco.dataflow.writing.cells import as_text
from peerdisco.dataflow.writing.formulas import Formulas
from peerdisco.dataflow.writing.texts import TextWriter
from peerdisco.spec.job_options import Scope, accepted_by
from peerdisco.spec.writing.written_output import shown

if TYPE_CHECKING:
    from peerdisco.dataset.dataset import Dataset
    from peerdisco.dataset.results import Rows

DRAWN_ROWS_MAX = 1000
"""The number of rows in a table on a terminal. Pipes and the other formats receive all rows."""


def _parse_assignments(
    _context: click.Context, option: click.Parameter, texts: Sequence[str]
) -> dict[str, str]:
    values = {}
    for text in texts:
        name, separator, value = text.partition("=")
        if not name or not separator:
            raise click.BadParameter(f"write it as {option.metavar}")
        if name in values:
            raise click.BadParameter(f"{name} is given twice")
        values[name] = value
    return values


class _SqlCommand(click.Command):
    """A click command that accepts a query beginning with a `--` SQL comment.

    Otherwise, click would take such a query for an option.
    """

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        flags = {flag for parameter in self.params for flag in parameter.opts}

        def is_query(word: str) -> bool:
            return word.startswith("--") and "\n" in word and word.partition("=")[0] not in flags

        return super().parse_args(ctx, [f" {word}" if is_query(word) else word for word in args])


@click.command("sql", cls=_SqlCommand)
@click.argument("text", metavar="[QUERY]", required=False)
@click.option(
    "-f",
    "--file",
    type=click.File("rb"),
    help="Read the query from this file.  [default: standard input, if there is no QUERY]",
)
@click.option(
    "-t",
    "--table",
    "tables",
    multiple=True,
    metavar="NAME=SOURCE",
    callback=_parse_assignments,
    help="Give a table name, such as orders or shop.orders, to a path, a pattern, a tag or a URL. "
    "Can be repeated.",
)
@click.option(
    "-p",
    "--param",
    "parameters",
    multiple=True,
    metavar="NAME=VALUE",
    callback=_parse_assignments,
    help="Set the parameter $NAME to a string. Can be repeated.",
)
@click.option(
    "--format",
    "form",
    type=click.Choice(["table", "csv", "json", "parquet"]),
    help="The format of the rows. JSON has one object per line.  [default: table, or for a "
    "target its extension]",
)
@click.option(
    "-o",
    "--output",
    "target",
    metavar="TARGET",
    help="Write the rows to this file, tag or folder URL instead of printing them.",
)
@click.option(
    "--mode",
    type=click.Choice(["replace", "replace_partitions", "append", "upsert"]),
    help="What happens to the existing rows of the target. By default, they are replaced, unless "
    "that would erase a partition or appended rows.",
)
@click.option(
    "--partition-by",
    multiple=True,
    metavar="COLUMN",
    help="A column whose values become folders of the target. Can be repeated.",
)
@click.option(
    "--key",
    multiple=True,
    metavar="COLUMN",
    help="A column that identifies a row in an upsert. Can be repeated.",
)
@click.option("--explain", is_flag=True, help="Print the query's plan instead of running it.")
@click.option("-n", "--name", help="Prefix of the job's name.  [default: sql-SOURCE]")
@job_flags(accepted_by(Scope.SQL_COMMAND))
@peer_command
def sql_command(
    text: str | None,
    file: BinaryIO | None,
    tables: Mapping[str, str],
    parameters: Mapping[str, str],
    form: str | None,
    target: str | None,
    explain: bool,
    peer: str | None,
    output: Printer,
    **settings: Any,
) -> None:
    """Run a SQL query over files and tags.

    peerdisco sql "select count(*) from 'tag://orders'"

    QUERY is one SELECT statement in DuckDB's dialect, which may follow CREATE VIEW statements.
    DESCRIBE shows the columns of a table, and SHOW TABLES lists the tables and tags. Without a
    cluster, the query runs on this machine. In a pipe, a table is printed as tab-separated rows
    without a header.
    """
    writing = {name: settings[name] for name in ("mode", "partition_by", "key") if settings[name]}
    _check_output(form, target, writing, as_json=output.json)
    options: dict[str, Any] = given_options(settings) | {
        "name": settings["name"] or DefaultName("sql")
    }
    file_format: Any = "jsonl" if form == "json" else form
    text = _read_query(text, file)
    with warnings_printed(), _advice_for_shell():
        dataset = _build_dataset(text, tables, parameters, peer)
        if explain:
            plan = str(dataset.explain(**options))
            output.value({"plan": plan}, plan)
        elif target is not None:
            job = dataset.write(target, file_format, **writing, **options)
            output.value({"job": job.name, "target": shown(target)})
        elif output.json or form in ("csv", "json"):
            _print_text(dataset.collect(**options), file_format or "jsonl")
        else:
            _print_table(dataset._for_display().collect(**options), output)  # noqa: SLF001


def _check_output(
    form: str | None, target: str | None, writing: Mapping[str, Any], *, as_json: bool
) -> None:
    if target is not None:
        if form == "table":
            raise click.UsageError("with --output, a target needs the format csv, json or parquet")
    elif writing or form == "parquet":
        flag = next(iter(writing), "format parquet").replace("_", "-")
        raise click.UsageError(f"--{flag} needs a target: add --output")
    elif as_json and form not in (None, "json"):
        raise click.UsageError(f"use either --json or --format {form}, not both")


def _read_query(text: str | None, file: BinaryIO | None) -> str:
    if text is not None and file is None:
        if text.lower().endswith(".sql") and (len(text.split()) == 1 or os.path.isfile(text)):
            raise click.UsageError(f"to run the query in a file, write --file {text}")
        return text
    is_piped = text is None and file is None and sys.stdin is not None and not sys.stdin.isatty()
    data = sys.stdin.buffer.read() if is_piped else b""
    if text is None and file is not None:
        data = file.read()
    elif not data:
        raise click.UsageError("give either a QUERY or --file, or pipe a query into the command")
    is_utf16 = data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))  # as PowerShell writes
    try:
        return data.decode("utf-16" if is_utf16 else "utf-8-sig")
    except UnicodeDecodeError as error:
        raise BadInput(f"the query's file is not UTF-8 at byte {error.start}: convert it") from None


@contextmanager
def _advice_for_shell() -> Iterator[None]:
    """Reword errors and warnings to mention command-line options instead of Python arguments."""
    try:  # Datasets need optional packages, and the command's help must work without them.
        from peerdisco.dataset.query.advice import advise_for_shell
    except ImportError as error:
        raise PeerdiscoError(str(error)) from None
    show: Callable[..., None] = warnings.showwarning  # `warnings_printed` restores the original.
    warnings.showwarning = lambda message, *_, **__: show(advise_for_shell(str(message)))
    try:
        yield
    except PeerdiscoError as error:
        reworded = PeerdiscoError(advise_for_shell(CommandError(error).message))
        reworded.exit_code = error.exit_code
        raise reworded from error


def _build_dataset(
    text: str, sources: Mapping[str, str], parameters: Mapping[str, str], peer: str | None
) -> Dataset:
    from peerdisco.dataset.query.api import build_query
    from peerdisco.dataset.query.catalog import Location
    from peerdisco.dataset.query.script import parse_script
    from peerdisco.dataset.sql.expressions import Sql

    tables = {name: Location(source) for name, source in sources.items()}
    return build_query(parse_script(text), Sql(text, parameters), tables, peer)


def _print_text(rows: Rows, file_format: str) -> None:
    stream = sys.stdout.buffer
    writer = TextWriter(file_format, lambda: stream, Formulas(as_text=False))
    writer.add_records([], rows.schema.names)  # CSV has a header even without rows.
    with as_bad_input():
        for batch in rows.batches():
            writer.add_table(batch)
    stream.flush()


def _print_table(rows: Rows, output: Printer) -> None:
    lines = (["NULL" if value is None else as_text(value) for value in row] for row in rows.rows())
    if not output.fancy:
        output.table(rows.schema.names, lines, None)
        return
    omissions = draw_fitted(rows.schema.names, islice(lines, DRAWN_ROWS_MAX))
    if next(lines, None) is not None:
        omissions.append(f"only the first {DRAWN_ROWS_MAX} rows are shown")
    for text in omissions:
        click.echo(f"peerdisco: {text}; for all, pass --format csv", err=True)
