"""The functions that create a dataset: `read`, `read_sql` and `from_items`."""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Literal, Unpack

from peerdisco.client.jobs.inputs import Input
from peerdisco.client.option_types import DatabaseOptions
from peerdisco.client.resolve import LazyCluster, Peer
from peerdisco.client.tracebacks import with_short_traceback
from peerdisco.dataset.arguments import (
    check_integer,
)
from peerdisco.dataset.databases.address import Secret
from peerdisco.dataset.databases.reading import database_source
from peerdisco.dataset.dataset import ITEM_TASKS, Dataset, dataset_from_source
from peerdisco.dataset.new_files import select_new_files
from peerdisco.dataset.sources.declared import Columns
from peerdisco.dataset.sources.filenames import with_filename
from peerdisco.dataset.sources.items import items_source
from peerdisco.dataset.sources.options import collect_options, with_read_hints
from peerdisco.dataset.sources.reading import build_source, list_plain_inputs, remembered_source
from peerdisco.dataset.sources.source import Source
from peerdisco.errors import BadQuery

if TYPE_CHECKING:
    from pyiceberg.table import BaseScan, Table


@with_short_traceback
@with_read_hints
def read(
    source: "Input | Iterable[Input] | Table | BaseScan",  # noqa: UP037
    format: Literal[
        "text", "csv", "excel", "json", "jsonl", "parquet", "arrow", "files", "delta", "warc"
    ]
    | None = None,
    *,
    schema: Columns | None = None,
    encoding: str | None = None,
    header: Sequence[str] | bool | None = None,
    delimiter: str | None = None,
    skip: int | None = None,
    footer: int | None = None,
    quoting: bool | None = None,
    thousands: str | None = None,
    null_values: str | Sequence[str] | None = None,
    null_padding: bool | None = None,
    sheet: str | int | None = None,
    filename: bool | str = False,
    decompress: bool | None = None,
    version: int | None = None,
    not_in: str | None = None,
    replace_changed: bool = False,
    same_contents: Literal["copy", "new"] | None = None,
    peer: Peer = None,
) -> Dataset:
    r"""Create a dataset from files.

    This call reads only file headers and, for CSV and Excel, a sample from which the column types
    are inferred. The rows are read when you call an action such as `collect` or `write`.

    Args:
        source: A path, glob pattern, folder, tag or URL, or a list of these. Any job input is
            accepted, and so is a local folder of files in one format, one Delta table, or one
            pyiceberg table or scan.
        format: The file format. By default, it is chosen from the file names. `text` produces one
            row per line, in the column `value`. `files` produces one row per file, with the columns
            `name` and `content`. `json` accepts JSON lines or one array of objects, and `jsonl`
            always reads one row from each line. `arrow` includes Feather. `warc` produces one row
            per record of a WARC or WET file.
        schema: Column types, such as `{"zip": str, "price": "decimal(9, 2)"}`. They override the
            detected types of those columns. For JSON, only the listed columns are read. For CSV
            and Excel, you can also give a date format such as `"%d/%m/%Y"`, or one of the
            number formats `"1.234,5"` and `"1,234.5"`.
        encoding: The text encoding. The default is UTF-8, unless a byte order mark indicates
            another encoding.
        header: The column names of a CSV file or a sheet that has no header. Pass False to name
            them `column0`, `column1` and so on, or True to take the names from the first line
            after any skipped lines. Leave it out to detect the header. An explicit None is refused,
            because it means False in pandas.
        delimiter: The CSV field separator. By default, it is detected.
        skip: The number of lines above a CSV or Excel header. By default, it is detected.
        footer: The number of rows to skip at the end of each CSV file or sheet. By default, a file
            that contains a total is refused. Pass 0 to read such a row as data.
        quoting: Pass False to treat quotes in CSV as ordinary characters.
        thousands: The thousands separator in CSV or Excel text: `","` for numbers like `1,234.5`,
            or `"."` for numbers like `1.234,5`. By default, it is detected.
        null_values: Strings that mean null in every CSV or Excel column, such as `["NA", "-"]`.
        null_padding: Pass True to keep CSV rows that have too few fields, with nulls at their end.
        sheet: The name of an Excel sheet, or its position from 0. It is required if a workbook
            has data in several sheets.
        filename: Pass True to add the column `filename`, which contains the path, URL or stored
            name of each row's file. Pass a string to give that column another name.
        decompress: For the format `files`, pass False to receive the exact bytes of each file. By
            default, compressed files and zip archives with one text member are unpacked.
        version: The version of a Delta table, or of a tag as listed by `peerdisco ddfs history`.
        not_in: A table such as `tag://orders`. Only the files that it does not have yet are read,
            and the columns `source_file` and `source_version` are added. Append the rows to that
            table to load each file once.
        replace_changed: With `not_in`, whether a loaded file that has changed is read again, so
            that the append replaces its rows. By default, such a file is an error.
        same_contents: With `not_in`, how to treat a file that repeats the contents of another file:
            as a `"copy"`, whose rows the table gets only once, or as a `"new"` delivery. By
            default, such a file is an error.
        peer: The cluster to use. See `connect`.

    Returns:
        A lazy dataset with the rows of all the files.

    Raises:
        BadInput: If the source is invalid or cannot be read.
        NotFound: If a tag does not exist.
        BadQuery: If the files have incompatible types for a column.

    Example:
        >>> import peerdisco
        >>> with open("sales.csv", "w") as file:
        ...     print("shop,amount", "north,3", "south,5", sep="\n", file=file)
        >>> peerdisco.read("sales.csv").take(2)
        [{'shop': 'north', 'amount': 3}, {'shop': 'south', 'amount': 5}]
    """
    dialect = {"header": header, "delimiter": delimiter, "skip": skip, "quoting": quoting}
    options = collect_options(
        **dialect,
        footer=footer,
        thousands=thousands,
        null_values=null_values,
        null_padding=null_padding,
        sheet=sheet,
        decompress=decompress,
    )
    if (replace_changed or same_contents) and not_in is None:
        raise TypeError("replace_changed and same_contents need the loaded table: pass not_in=")
    is_plain = not format and version is None and not_in is None
    resolved = remembered_source(source, peer) if is_plain else None
    if resolved and filename:
        raise BadQuery(f"{resolved.name} holds remembered results, not files: leave out filename=")

    def resolve(inputs: Input | Iterable[Input]) -> Source:
        files = build_source(
            LazyCluster(peer), inputs, format, schema, encoding, options, version, peer=peer
        )
        return with_filename(files, filename) if filename else files

    source = list(source) if isinstance(source, Iterator) else source
    if not_in is not None:
        inputs = list_plain_inputs(LazyCluster(peer), source, format, version)
        selection = select_new_files(
            inputs,
            not_in,
            peer,
            options,
            replace_changed=replace_changed,
            same_contents=same_contents,
        )
        resolved = selection.read(LazyCluster(peer), resolve, schema)
    resolved = resolved or resolve(source)
    return dataset_from_source(resolved, peer, schema if resolved.schema is None else None)


@with_short_traceback
def read_sql(
    query: str,
    connection: str | Secret | Callable[[], Any],
    *,
    params: Sequence[Any] | Mapping[str, Any] | None = None,
    schema: Columns | None = None,
    arrow: bool = False,
    **options: Unpack[DatabaseOptions],
) -> Dataset:
    """Run a query in a database now, and return its rows as a dataset.

    One task streams the rows into the cluster, where they stay until their job is purged. Every
    action on the dataset therefore sees the same snapshot. Call `read_sql` again for newer rows.

    Args:
        query: One SELECT statement in the database's own dialect.
        connection: A PostgreSQL URL without a password, a `secret` that holds a PostgreSQL URL, or
            a function that returns a DB-API connection. Only the nodes connect to the database.
        params: The values of the statement's placeholders. For PostgreSQL, pass a list for `%s` or
            a dictionary for `%(name)s`.
        schema: Types that override those of some columns, as in `read`.
        arrow: Whether to fetch Arrow batches, which is much faster than fetching rows. The
            function must return an ADBC or DuckDB connection, whose driver chooses the types.
        options: Job options such as `name`, `peer`, `labels`, `packages`, `secrets`, `retries` and
            `timeout`. There is no `cache` or `resume`.

    Returns:
        A dataset with the statement's rows, in the statement's order.

    Raises:
        BadInput: If the connection is invalid or contains a password.
        BadQuery: If PostgreSQL refuses the login or the statement, or a value would change.

    Example:
        >>> import peerdisco, sqlite3
        >>> def connect():
        ...     return sqlite3.connect(":memory:")
        >>> peerdisco.read_sql("select ? + 1 as n", connect, params=[2]).take(1)
        [{'n': 3}]
    """
    source = database_source(query, connection, params, schema, options, arrow=arrow)
    return dataset_from_source(source, options.get("peer"))


@with_short_traceback
def from_items(
    items: Iterable[Any],
    *,
    schema: Columns | None = None,
    tasks: int | None = None,
    peer: Peer = None,
) -> Dataset:
    """Create a dataset from Python objects or an in-memory table.

    The data is sent with every job that uses the dataset, so prefer `read` for large inputs.

    Args:
        items: An iterable of rows, a dictionary of columns, a pandas or Polars frame, or any object
            that exports an Arrow stream. If a row is a dictionary, its keys become columns. Any
            other row goes into the column `value`.
        schema: Column names and types. By default, they are inferred from the items, which is not
            possible for an empty list.
        tasks: The maximum number of tasks among which the items are divided. By default there are
            up to eight, and a small append has one. A step with `parallel=True` divides them
            further.
        peer: The cluster to use. See `connect`.

    Returns:
        A lazy dataset with one row per item.

    Raises:
        TypeError: If `items` is a string, a bytes object, a dictionary of single values, or a
            Dask or Spark frame.

    Example:
        >>> import peerdisco
        >>> peerdisco.from_items([{"shop": "north", "amount": 3}])
        <Dataset: shop string, amount int64>
    """
    count = ITEM_TASKS if tasks is None else check_integer("tasks", tasks, 1)
    source = replace(items_source(items, schema, count), has_chosen_tasks=tasks is not None)
    return dataset_from_source(source, peer, schema)
