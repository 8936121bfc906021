"""The public dataset API: `read`, `read_sql`, `from_items`, `Dataset` and `Groups`.

Each transformation validates its arguments and adds steps to an immutable logical plan (see
`plan/nodes.py`). Each action passes that plan to `execution/running.py`.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import cached_property, reduce
from inspect import isasyncgenfunction
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal, NoReturn
from weakref import WeakSet

import pyarrow as pa

from peerdisco.client.call_limits import limits_of
from peerdisco.client.errors import BadJob
from peerdisco.client.job import Job
from peerdisco.client.jobs.first_rows import Preview
from peerdisco.client.jobs.inputs import Input
from peerdisco.client.resolve import LazyCluster, Peer
from peerdisco.client.submitting.stages import accepts, checked_resources
from peerdisco.client.tracebacks import with_short_traceback, with_short_tracebacks
from peerdisco.client.warnings import warn
from peerdisco.dataflow.columns import is_table
from peerdisco.dataflow.columns.json_types import has_json
from peerdisco.dataflow.remembered import remembered_rows, shown_rows
from peerdisco.dataset.api_hints import (
    DATASET_HINTS,
    GROUPS_HINTS,
    refuse_attribute,
    with_argument_hints,
)
from peerdisco.dataset.arguments import (
    Format,
    Names,
    Result,
    build_join,
    build_samples,
    check_column_names,
    check_format,
    check_integer,
    constants_to_sql,
    flatten_arguments,
    list_directions,
    pair_keys,
    reverse_term,
)
from peerdisco.dataset.databases.address import Secret
from peerdisco.dataset.databases.reading import database_source
from peerdisco.dataset.databases.target import build_target
from peerdisco.dataset.databases.writing import write_to_database
from peerdisco.dataset.execution.head import compute_head
from peerdisco.dataset.execution.running import Run, pin_listings
from peerdisco.dataset.execution.streams import reuse_or_collect
from peerdisco.dataset.plan.binding import build_node
from peerdisco.dataset.plan.nodes import Node, is_from_csv, rewrite_plan, walk
from peerdisco.dataset.plan.order import break_ties, check_sort_lasts, plan_limit
from peerdisco.dataset.plan.python_steps import (
    BatchFunction,
    Draw,
    Function,
    Limit,
    RowFunction,
    Settle,
    Tabulate,
    Union,
)
from peerdisco.dataset.plan.repartitioning import TASKS_MAX, Repartition, has_chosen_tasks
from peerdisco.dataset.plan.reshaping import Drop, Rename, Unnest
from peerdisco.dataset.plan.sampling import add_sample_to_read, make_independent, plan_sample
from peerdisco.dataset.plan.sql_steps import (
    EVERY,
    Aggregate,
    Distinct,
    Group,
    Project,
    Sort,
    SqlStep,
    Step,
    Window,
    precompute_random_terms,
)
from peerdisco.dataset.plan.windows import plan_filter, plan_projection
from peerdisco.dataset.results import Rows
from peerdisco.dataset.sources.declared import Columns, declared_schema, types_of
from peerdisco.dataset.sources.filenames import with_filename
from peerdisco.dataset.sources.items import items_source
from peerdisco.dataset.sources.json_lines import is_json
from peerdisco.dataset.sources.options import collect_options, with_read_hints
from peerdisco.dataset.sources.reading import build_source, remembered_source
from peerdisco.dataset.sources.source import Source
from peerdisco.dataset.sql.engine import quoted
from peerdisco.dataset.sql.expressions import (
    Expression,
    Sql,
    column,
    expression,
    order_terms,
    split_aggregates,
)
from peerdisco.dataset.summary import Cells, NumericCells, Summary, describe_cells, summarize_cells
from peerdisco.dataset.tables.schemas import (
    HIDDEN,
    UNKNOWN,
    lowercase_names,
    visible_names,
    visible_schema,
)
from peerdisco.dataset.writes.repeating import note_filters
from peerdisco.dataset.writes.request import DEFAULT_MODE, build_request
from peerdisco.dataset.writes.writing import write
from peerdisco.errors import BadQuery
from peerdisco.spec.asynchrony import defined
from peerdisco.spec.call_options import CALL_OPTIONS
from peerdisco.spec.job_options import BadOption
from peerdisco.spec.option_checks import check_not_async

if TYPE_CHECKING:
    import pandas as pd
    import polars as pl

RESOURCES = ("cpus", "gpus", "memory", "labels")
ITEM_TASKS = 8
STEPS_MAX = 100
"""The maximum number of chained steps. Each step deepens a task's SQL and call stack."""

_IN_SQL = 'columns are named in SQL, as in select("a") or filter("a > 1")'

_EXECUTED_NODES: WeakSet[Node] = WeakSet()
"""The plan nodes that an action has run, used to warn when a random step runs again."""


@with_short_traceback
@with_read_hints
def read(
    source: Input | Iterable[Input],
    format: Literal["text", "csv", "excel", "json", "jsonl", "parquet", "arrow", "files", "delta"]
    | None = None,
    *,
    schema: Columns | None = None,
    encoding: str | None = None,
    header: Sequence[str] | bool | None = None,
    delimiter: str | None = None,
    skip: int | None = None,
    quoting: bool | None = None,
    thousands: str | None = None,
    null_values: str | Sequence[str] | None = None,
    sheet: str | int | None = None,
    filename: bool | str = False,
    version: int | None = None,
    peer: Peer = None,
) -> Dataset:
    r"""Create a dataset from files.

    This call reads only file headers and, for CSV and Excel, a sample from which the column types
    are inferred. The rows are read when you call an action such as `collect` or `write`.

    Args:
        source: A path, glob pattern, folder, tag or URL, or a list of these. Any job input is
            accepted, and so is a local folder of files in one format, or one Delta table.
        format: The file format. By default, it is chosen from the file names. `text` produces one
            row per line, in the column `value`. `files` produces one row per file, with the columns
            `name` and `content`. `json` accepts JSON lines or one array of objects, and `jsonl`
            always reads one row from each line. `arrow` includes Feather.
        schema: Column types, such as `{"zip": str, "price": "decimal(9, 2)"}`. They override the
            detected types of those columns. For JSON, only the listed columns are read. For CSV
            and Excel, you can also give a date format such as `"%d/%m/%Y"`, or one of the
            number formats `"1.234,5"` and `"1,234.5"`.
        encoding: The text encoding. The default is UTF-8, unless a byte order mark indicates
            another encoding.
        header: The column names of a CSV file or a sheet that has no header. Pass False to name
            them `column0`, `column1` and so on, or True to take the names from the first line
            after any skipped lines.
        delimiter: The CSV field separator. By default, it is detected.
        skip: The number of lines above a CSV or Excel header. By default, it is detected.
        quoting: Pass False to treat quotes in CSV as ordinary characters.
        thousands: The thousands separator in CSV or Excel text: `","` for numbers like `1,234.5`,
            or `"."` for numbers like `1.234,5`. By default, it is detected.
        null_values: Strings that mean null in every CSV or Excel column, such as `["NA", "-"]`.
        sheet: The name of an Excel sheet, or its position from 0. It is required if a workbook
            has data in several sheets.
        filename: Pass True to add the column `filename`, which contains the path, URL or stored
            name of each row's file. Pass a string to give that column another name.
        version: The version of a Delta table, or of a tag as listed by `peerdisco ddfs history`.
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
    options = collect_options(**dialect, thousands=thousands, null_values=null_values, sheet=sheet)
    resolved = None if format or version is not None else remembered_source(source, peer)
    if resolved and filename:
        raise BadQuery(f"{resolved.name} holds remembered results, not files: leave out filename=")

    def resolve(columns: Columns | None) -> Source:
        files = build_source(
            LazyCluster(peer), source, format, columns, encoding, options, version, peer=peer
        )
        return with_filename(files, filename) if filename else files

    def with_strings(names: Sequence[str]) -> Source:
        return resolve({**dict.fromkeys(names, str), **types_of(schema or {})})

    source = list(source) if isinstance(source, Iterator) else source
    resolved = resolved or resolve(schema)
    if resolved.is_from_csv:
        resolved = replace(resolved, with_strings=with_strings)
    return _dataset_from_source(resolved, peer, schema if resolved.schema is None else None)


@with_short_traceback
def read_sql(
    query: str,
    connection: str | Secret | Callable[[], Any],
    *,
    params: Sequence[Any] | Mapping[str, Any] | None = None,
    schema: Columns | None = None,
    **options: Any,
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
    source = database_source(query, connection, params, schema, options)
    return _dataset_from_source(source, options.get("peer"))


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
            up to eight, and a slow row function uses further slots.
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
    return _dataset_from_source(source, peer, schema)


def _dataset_from_source(source: Source, peer: Peer, schema: Columns | None = None) -> Dataset:
    node = _node(source.read, source=source)
    if schema is None:
        return Dataset(node, peer, source.schema)
    return Dataset(_node(Tabulate(declared_schema(schema)), node), peer)


@with_short_tracebacks
class Dataset:
    """A lazy, immutable table whose rows are computed on the cluster.

    Create a dataset with `read` or `from_items`. Transformations such as `filter` and `join` return
    a new dataset and run nothing. Invalid SQL or an unknown column raises BadQuery: immediately if
    the columns are known, and otherwise when the query runs.

    A Python function receives each row as a dictionary. If the only column is `value`, it receives
    the value itself. The function may be a `per_process` object.

    Actions such as `write`, `collect`, `show`, `to_pandas`, `count` and `persist` run a job and
    wait for it. They accept `name`, `peer`, `show`, and the execution options of `Job.run`, such as
    `cache`, `resume`, `memory`, `packages`, `partitions`, `max_bad_records` and `runner`. A query
    over little data runs as one task, unless you pass `single_task=False`.

    A dataset also exports an Arrow stream, so PyArrow, Polars, DuckDB and Narwhals accept it. The
    first request runs the query. Later requests reuse its rows until a file or a function changes.

    Example:
        >>> import peerdisco
        >>> numbers = peerdisco.from_items([1, 2, 3, 4])
        >>> numbers.filter("value > 2").select(square="value * value").take(5)
        [{'square': 9}, {'square': 16}]
    """

    def __init__(self, node: Node, peer: Peer, schema: pa.Schema | None = None) -> None:
        # `_node` may produce Python objects, which row functions receive unchanged. `_table`
        # produces the same rows as typed tables, for SQL and for results.
        self._node = node
        self._peer = peer
        self._table = node if node.is_typed else _add_schema_step(node, schema)

    def filter(self, condition: str | Sql | Callable[[Any], object], **resources: Any) -> Dataset:
        """Keep the rows that satisfy a condition.

        Args:
            condition: A SQL expression, or a function that takes a row and returns a true value to
                keep it. A SQL window function sees all rows, including those that the rest of the
                condition drops.
            resources: Resources and call limits for a function, as in `map`.

        Returns:
            A dataset with the matching rows.

        Example:
            >>> import peerdisco
            >>> peerdisco.from_items([1, 2, 3]).filter("value >= 2").take(5)
            [2, 3]
        """
        if callable(condition):
            return self._add_function(RowFunction("filter", condition), self._node, None, resources)
        if resources:
            raise TypeError(f"only a function takes {min(resources)}=; values go into sql(...)")
        return Dataset(plan_filter(_check_depth(self._table), condition), self._peer)

    def select(self, /, *names: Names, **columns: Result) -> Dataset:
        """Choose columns and compute new ones, dropping all other columns.

        Args:
            names: The existing columns to keep.
            columns: New columns, each defined by a SQL expression or a constant. A string is always
                treated as SQL.

        Returns:
            A dataset with the named columns, followed by the new columns.

        Example:
            >>> import peerdisco
            >>> orders = peerdisco.from_items([{"id": 1, "price": 4, "amount": 3}])
            >>> orders.select("id", total="price * amount").take(1)
            [{'id': 1, 'total': 12}]
        """
        results = {
            **dict.fromkeys(check_column_names("select", *names, *columns)),
            **constants_to_sql(columns),
        }
        return Dataset(
            plan_projection(_check_depth(self._table), results, keeps_others=False), self._peer
        )

    def with_columns(self, /, **columns: Result) -> Dataset:
        """Add or replace columns, keeping all other columns.

        Args:
            columns: New columns, each defined by a SQL expression or a constant. A new column
                replaces an existing column of the same name.

        Returns:
            A dataset with the existing and the new columns.

        Example:
            >>> import peerdisco
            >>> peerdisco.from_items([{"price": 4}]).with_columns(cents="price * 100").take(1)
            [{'price': 4, 'cents': 400}]
        """
        check_column_names("with_columns", *columns)
        node = plan_projection(
            _check_depth(self._table), constants_to_sql(columns), keeps_others=True
        )
        return Dataset(node, self._peer)

    def rename(self, olds: Mapping[str, str] | None = None, /, **names: str) -> Dataset:
        """Rename columns, with either `rename(new="old")` or `rename({"old": "new"})`.

        Args:
            olds: A mapping from old names to new names, as in pandas.
            names: Keyword arguments of the form `new_name="old_name"`.

        Returns:
            A dataset with the renamed columns in their original positions.

        Example:
            >>> import peerdisco
            >>> peerdisco.from_items([{"id": 1, "qty": 3}]).rename(amount="qty").columns
            ['id', 'amount']
        """
        pandas_columns = names.get("columns")
        if isinstance(pandas_columns, Mapping) and not olds:
            return self.rename(pandas_columns)
        if not isinstance(olds or {}, Mapping):
            raise TypeError(f'rename takes names as in rename(new="old"); got {olds!r:.100}')
        pairs = [*((new, old) for old, new in (olds or {}).items()), *names.items()]
        new, old = (
            check_column_names("rename", *(pair[side] for pair in pairs)) for side in (0, 1)
        )
        if self._table.names >= lowercase_names(new) and self._table.names.isdisjoint(
            lowercase_names(old)
        ):
            raise BadQuery(f'there is no column {old[0]!r}: the new name is first, as in new="old"')
        return self._then(Rename(dict(zip(new, old, strict=True))))

    @with_argument_hints
    def drop(self, *names: Names) -> Dataset:
        """Remove columns.

        Args:
            names: The columns to remove. Each column must exist.

        Returns:
            A dataset with the remaining columns.
        """
        step = Drop(check_column_names("drop", *names))
        node = _node(step, self._table)
        return Dataset(
            replace(node, step=replace(step, is_checked=_has_known_schema(node))), self._peer
        )

    def unnest(self, name: str) -> Dataset:
        """Expand a list column into rows, or a struct column into columns.

        Args:
            name: The column to expand.

        Returns:
            A dataset with one row per list item, or one column per struct field. A row whose list
            is empty or null is dropped.

        Example:
            >>> import peerdisco
            >>> peerdisco.from_items([{"id": 1, "tag": ["a", "b"]}]).unnest("tag").take(5)
            [{'id': 1, 'tag': 'a'}, {'id': 1, 'tag': 'b'}]
        """
        return self._then(Unnest(column(name).shown))

    def limit(self, count: int, offset: int = 0) -> Dataset:
        """Keep the first `count` rows, after skipping `offset` rows.

        Every action sees the same rows. If the rows have no order, or tie in a sort, their values
        determine which rows are kept.

        Args:
            count: The maximum number of rows to keep.
            offset: The number of rows to skip.

        Returns:
            A dataset with at most `count` rows.

        Example:
            >>> import peerdisco
            >>> list(peerdisco.from_items([10, 20, 30, 40]).limit(2, offset=1).collect())
            [20, 30]
        """
        count = check_integer("count", count, 0)
        offset = check_integer("offset", offset, 0)
        node = plan_limit(_check_depth(self._node), self._table, count, offset)
        return Dataset(node, self._peer, self._table.schema)

    @with_argument_hints
    def sample(self, fraction: float, *, seed: int | None = None) -> Dataset:
        """Take a random sample of the rows.

        Every action on the sample sees the same rows, regardless of the number of tasks.

        Args:
            fraction: The probability that a row is kept, from 0 to 1.
            seed: Makes the sample reproducible in any program that reads the same files under the
                same names. `cache` and `resume` need a seed.

        Returns:
            A dataset with approximately that fraction of the rows.

        Raises:
            ValueError: If `fraction` is not between 0 and 1.
        """
        (draw,) = build_samples(self._node, [fraction], seed)
        return self._apply_sample(draw)

    @with_argument_hints
    def split(self, *fractions: float, seed: int | None = None) -> tuple[Dataset, ...]:
        """Split the rows randomly into several datasets, such as a training and a test set.

        Args:
            fractions: The approximate fraction of the rows for each dataset.
            seed: Makes the split reproducible, as in `sample`.

        Returns:
            One dataset per fraction. Each row is in exactly one of the datasets.

        Raises:
            ValueError: If the fractions do not add up to 1.

        Example:
            >>> import peerdisco
            >>> train, test = peerdisco.from_items(range(100)).split(0.8, 0.2, seed=1)
            >>> train.count() + test.count()
            100
        """
        fractions = flatten_arguments(fractions)
        total = float(sum(fractions))
        if not math.isclose(total, 1):
            raise ValueError(f"the shares must add up to 1, as in split(0.8, 0.2); got {total:g}")
        return tuple(map(self._apply_sample, build_samples(self._node, fractions, seed)))

    def repartition(self, tasks: int) -> Dataset:
        """Divide the rows evenly among a number of tasks, for the steps that follow.

        A slow row function uses the free slots without this call. Use it before a function of
        batches, a function that needs `gpus` or `memory`, or to choose the number of written parts.

        Args:
            tasks: The number of tasks. There are fewer if there are too few rows.

        Returns:
            A dataset with the same rows, in no particular order.

        Example:
            >>> import peerdisco
            >>> sorted(peerdisco.from_items([1, 2, 3]).repartition(2).map(str).collect())
            ['1', '2', '3']
        """
        if check_integer("tasks", tasks, 1) > TASKS_MAX:
            raise ValueError(f"repartition takes at most {TASKS_MAX:,} tasks; got {tasks:,}")
        return self._then(Repartition(int(tasks)))

    def map(
        self, function: Callable[[Any], Any], *, schema: Columns | None = None, **resources: Any
    ) -> Dataset:
        """Apply a Python function to each row.

        Args:
            function: Takes a row, and returns a dictionary of columns or any other value. It may be
                an `async def` function.
            schema: The names and types of all output columns. By default, they are inferred from
                the results while the query runs.
            resources: `cpus`, `gpus`, `memory` and `labels` work as in `Stage`. `concurrency`,
                `rate`, `remember`, `max_calls` and `accept_remembered` work as in `peerdisco.map`.
                With `batch_size=N`, the function receives a list of up to N rows, and must return a
                list of the same length.

        Returns:
            A dataset of the function's results.

        Example:
            >>> import peerdisco
            >>> words = peerdisco.from_items(["map", "reduce"])
            >>> list(words.map(lambda word: {"word": word, "size": len(word)}).collect())
            [{'word': 'map', 'size': 3}, {'word': 'reduce', 'size': 6}]
        """
        return self._add_function(RowFunction("map", function), self._node, schema, resources)

    def flat_map(
        self,
        function: Callable[[Any], Iterable[Any]],
        *,
        schema: Columns | None = None,
        **resources: Any,
    ) -> Dataset:
        """Apply a Python function that turns each row into any number of rows.

        Args:
            function: Takes a row, and returns a list of rows or yields rows.
            schema: The names and types of all output columns. By default, they are inferred.
            resources: Resources and call limits as in `map`, except for `batch_size`.

        Returns:
            A dataset of all the rows that the function produces.

        Example:
            >>> import peerdisco
            >>> list(peerdisco.from_items(["to be", "or"]).flat_map(str.split).collect())
            ['to', 'be', 'or']
        """
        return self._add_function(RowFunction("flat_map", function), self._node, schema, resources)

    def map_batches(
        self,
        function: Callable[[Any], Any],
        *,
        rows: int = 8192,
        format: Format = "arrow",
        schema: Columns | None = None,
        **resources: Any,
    ) -> Dataset:
        """Apply a Python function to batches of up to `rows` rows.

        Args:
            function: Takes a batch, and returns or yields batches. These may have any supported
                format and any number of rows.
            rows: The batch size. The last batch of each task may be smaller.
            format: The type of batch that the function receives. `arrow`, `pandas` and `polars` are
                tables, `numpy` is a dictionary of arrays, and `rows` is a list of rows.
            schema: The names and types of all output columns. By default, they are inferred.
            resources: `cpus`, `gpus`, `memory` and `labels`, as in `Stage`.

        Returns:
            A dataset with the rows of all returned batches.

        Example:
            >>> import peerdisco
            >>> def double(batch):
            ...     return {"y": batch["x"] * 2}
            >>> points = peerdisco.from_items([{"x": 1}, {"x": 2}])
            >>> list(points.map_batches(double, format="numpy").collect())
            [{'y': 2}, {'y': 4}]
        """
        step = BatchFunction(
            "map_batches", function, check_format(format), check_integer("rows", rows, 1)
        )
        return self._add_function(step, self._table, schema, resources)

    def group_by(self, /, *keys: Names, **named: Result) -> Groups:
        """Group the rows that have equal keys.

        Without keys, all rows form one group.

        Args:
            keys: The columns to group by.
            named: Computed keys, each defined by a SQL expression, as in `day="t::date"`.

        Returns:
            A `Groups` object. Call its `agg` or `map_groups` method to get a dataset.

        Example:
            >>> import peerdisco
            >>> words = peerdisco.from_items(["a", "b", "a"])
            >>> words.group_by("value").agg(n="count(*)").sort("value").take(5)
            [{'value': 'a', 'n': 2}, {'value': 'b', 'n': 1}]
        """
        keys = flatten_arguments(keys)
        if keys or named:
            check_column_names("group_by", *keys, *named)
        return Groups(self, flatten_arguments(keys), constants_to_sql(named))

    def agg(self, /, **columns: Result) -> Dataset:
        """Compute SQL aggregates over all rows, like `group_by().agg(...)`.

        Args:
            columns: The output columns, each defined by a SQL aggregate, as in `total="sum(x)"`.

        Returns:
            A dataset with one row.
        """
        return self.group_by().agg(**columns)

    @with_argument_hints
    def distinct(self, *keys: Names, keep: str | Sql | None = None) -> Dataset:
        """Remove duplicate rows, keeping one row for each distinct key.

        If several rows qualify, the first row of the input is kept. If the rows have no order,
        their values determine the choice. Every action therefore keeps the same rows.

        Args:
            keys: The columns to compare. By default, all columns are compared.
            keep: A SQL sort order, such as `"updated desc"`. The first row of each key in this
                order is kept. This argument requires `keys`.

        Returns:
            A dataset without duplicates, in no particular order.

        Example:
            >>> import peerdisco
            >>> pages = peerdisco.from_items([{"id": 1, "version": 1}, {"id": 1, "version": 2}])
            >>> pages.distinct("id", keep="version desc").take(5)
            [{'id': 1, 'version': 2}]
        """
        keys = flatten_arguments(keys)
        if keep is not None and not keys:
            raise BadQuery("keep= chooses among the rows of one key: name the key's columns")
        if keys and keep is None:
            _check_unsorted(self._node, "distinct", "pass the order as keep=")
        order = [] if keep is None else order_terms(keep)
        if not keys:
            return self._then(Distinct(EVERY, order, is_final=True))
        names = check_column_names("distinct", *keys)
        rows, ties = break_ties(self._table, names)
        step = Distinct(names, order, is_final=True, ties=ties)
        return reduce(Dataset._then, precompute_random_terms(step), Dataset(rows, self._peer))

    @with_argument_hints
    def join(
        self,
        other: Dataset | Any,
        on: Names | Mapping[str, str] | None = None,
        how: Literal["inner", "left", "right", "full", "semi", "anti", "cross"] = "inner",
        *,
        broadcast: bool | None = None,
        suffix: str = "",
        where: str | Sql | None = None,
        asof: str | Mapping[str, str] | None = None,
        left_on: Names | None = None,
        right_on: Names | None = None,
    ) -> Dataset:
        """Join this dataset (the left side) with another dataset (the right side).

        Args:
            other: The right side, as a dataset or a data frame. Without `suffix`, the two sides may
                share only key columns.
            on: The key columns, or a mapping from left column names to right column names.
            how: The join type. `inner` returns the matching pairs of rows. `left`, `right` and
                `full` also keep the unmatched rows of the left side, the right side or both. `semi`
                returns the left rows that have a match, and `anti` those that have none. `cross`
                takes no keys and returns all pairs.
            broadcast: Whether to avoid a shuffle by sending the whole right side (in a right join,
                the left side) to every task. A side larger than 64 MiB is never broadcast. By
                default, the smaller side is broadcast if its measured size is at most 32 MiB.
                Passing True or False also stops the planner from reordering this join.
            suffix: A string, such as `"_r"`, to append to right column names that also exist on the
                left side.
            where: An additional SQL condition that two rows must satisfy to match.
            asof: The time column of an as-of join, or a mapping as for `on`. Each left row matches
                only the latest right row at or before its time. If several rows tie, the row with
                the greatest values is used. Only inner and left joins support this.
            left_on: The left key columns. With `right_on`, this is another way to write `on`.
            right_on: The right key columns, in the same order.

        Returns:
            A dataset with the joined rows, in no particular order.

        Raises:
            BadQuery: If the key types are incompatible, or column names collide.

        Example:
            >>> import peerdisco
            >>> sales = peerdisco.from_items([{"shop": 1, "amount": 3}])
            >>> shops = peerdisco.from_items([{"shop": 1, "city": "Oslo"}])
            >>> sales.join(shops, on="shop").take(5)
            [{'shop': 1, 'amount': 3, 'city': 'Oslo'}]
        """
        if left_on is not None or right_on is not None:
            on = pair_keys(on, left_on, right_on)
        step = build_join(on, how, broadcast, suffix, where, asof)
        right = _as_dataset(other)
        return Dataset(_node(step, self._table, right._table), self._peer or right._peer)

    def union(self, *others: Dataset) -> Dataset:
        """Combine the rows of several datasets, keeping duplicates.

        Args:
            others: The datasets or data frames to add. Columns are matched by name, and a column
                that a dataset lacks is filled with nulls.

        Returns:
            A dataset with all the rows, in no particular order.
        """
        others = tuple(map(_as_dataset, flatten_arguments(others)))
        branches: list[Node] = []
        for table in (dataset._table for dataset in (self, *others)):
            branches += table.inputs if isinstance(table.step, Union) else [table]
        peer = next((dataset._peer for dataset in (self, *others) if dataset._peer), None)
        return Dataset(_node(Union(), *branches), peer)

    @with_argument_hints
    def sort(self, *order: Names | Sql, descending: bool | Sequence[bool] = False) -> Dataset:
        """Sort the rows.

        By default, the order is ascending and nulls come last.

        Args:
            order: Column names or SQL `ORDER BY` terms, as in `sort("n desc", "name")`.
            descending: Whether to reverse the order of all columns, or a list with one value for
                each column, as in Polars.

        Returns:
            A dataset with the rows in that order.

        Example:
            >>> import peerdisco
            >>> peerdisco.from_items([2, 3, 1]).sort("value desc").take(2)
            [3, 2]
        """
        clauses = flatten_arguments(order)
        directions = list_directions(descending, len(clauses))
        terms = [
            reverse_term(term) if is_reversed else term
            for clause, is_reversed in zip(clauses, directions, strict=True)
            for term in self._parse_order(clause)
        ]
        if not terms:
            raise TypeError("sort needs an order, such as 'n desc'")
        return self._then(Sort(terms))

    def write(
        self,
        target: str | Path,
        format: Literal["parquet", "csv", "json", "jsonl", "text"] | None = None,
        *,
        partition_by: str | Sequence[str] | None = None,
        mode: Literal["replace", "replace_partitions", "append", "upsert"] = DEFAULT_MODE,
        key: str | Sequence[str] | None = None,
        replace_where: str | Sql | None = None,
        evolve_schema: bool = False,
        **options: Any,
    ) -> Job:
        """Run the query and write its rows to a tag, a folder or a local file.

        Args:
            target: A `tag://` name or a folder URL, which receives several part files, or the path
                of a single local file, whose folder is created if necessary.
            format: The file format. By default, it is chosen from the target's extension. A target
                without an extension is written as Parquet. `json` is one array, in a local file.
            partition_by: Columns whose values become Hive-style folders of Parquet files, such as
                `day=2026-01-01/`.
            mode: What happens to existing rows. `replace` replaces all of them.
                `replace_partitions` replaces only the partitions that receive new rows. `append`
                keeps all of them. `upsert` replaces the rows that have the same key as a new row.
            key: For an upsert, the columns that identify a row in the whole table.
            replace_where: A SQL condition. The write replaces only the rows that match it, and all
                new rows must match it. With no new rows, it deletes the matching rows.
            evolve_schema: Whether the write may add columns and struct fields, and widen types.
            options: The job options that all actions accept. See `Dataset`.

        Returns:
            The finished job.

        Raises:
            WriteConflict: If committing would discard a concurrent write. The target is left
                unchanged.

        Example:
            >>> import peerdisco
            >>> job = peerdisco.from_items([{"id": 1}, {"id": 2}]).write("ids.parquet")
            >>> peerdisco.read("ids.parquet").count()
            2
        """
        _warn_if_random_step_repeats(self._table)
        request = build_request(
            str(target), format, partition_by, mode, key, replace_where, evolve_schema
        )
        return write(self._table, self._peer, request, options)

    def write_sql(
        self,
        table: str | tuple[str, ...],
        connection: str | Secret,
        *,
        mode: Literal["append", "replace", "upsert"] = "append",
        key: str | Sequence[str] | None = None,
        **options: Any,
    ) -> Job:
        """Run the query and write its rows to a PostgreSQL table, in one transaction.

        The write is applied exactly once, even if it is retried or resumed. For that purpose, it is
        recorded in the table `peerdisco_writes` in the target's schema.

        Args:
            table: A case-sensitive name such as `"totals"` or `"reports.totals"`, or a tuple of the
                schema and the name. A missing table is created.
            connection: A PostgreSQL URL without a password, or a `secret` that holds a URL.
            mode: `append` keeps the existing rows, and `replace` deletes them. `upsert` updates the
                rows that have the same key as a new row, and inserts the other new rows.
            key: For an upsert, the columns of the table's primary key or of a unique index.
            options: The job options that all actions accept. See `Dataset`.

        Returns:
            The finished job.

        Raises:
            BadInput: If the connection is invalid or contains a password.
            BadQuery: If PostgreSQL refuses the write, or a value does not fit its column. The
                table is left unchanged.
        """
        _warn_if_random_step_repeats(self._table)
        target = build_target(table, connection, mode, key)
        return write_to_database(self._table, self._peer, target, options)

    def collect(self, **options: Any) -> Rows:
        """Run the query and return all its rows.

        Args:
            options: The job options that all actions accept. See `Dataset`.

        Returns:
            A `Rows` object, which you can iterate over or convert to pandas, Polars or Arrow. The
            rows stay in the cluster until you read them.

        Example:
            >>> import peerdisco
            >>> rows = peerdisco.from_items([{"id": 1}, {"id": 2}]).collect()
            >>> rows.to_arrow().to_pydict()
            {'id': [1, 2]}
        """
        _warn_if_random_step_repeats(self._table)
        return Run(self._peer, options).result(self._table).rows()

    def take(self, count: int, **options: Any) -> list[Any]:
        """Return the first `count` rows as a list, reading as few files as possible.

        After `sort`, this runs a top-k query instead of a full sort.

        Args:
            count: The maximum number of rows to return.
            options: The job options that all actions accept. See `Dataset`.

        Returns:
            A list of dictionaries, or of plain values if the only column is `value`.
        """
        return list(self.head(count, **options)) if check_integer("count", count, 0) else []

    def head(self, count: int = 5, **options: Any) -> Rows:
        """Like `take`, but return the rows as `collect` does, which a notebook shows as a table.

        This is an action. To continue a query with the first rows, use `limit`.

        Args:
            count: The maximum number of rows to return.
            options: The job options that all actions accept. See `Dataset`.

        Returns:
            A `Rows` object with at most `count` rows.
        """
        count = check_integer("count", count, 0)
        check_sort_lasts(self._node, "take", Window)
        _warn_if_random_step_repeats(self._table)
        root = _node(Limit(max(count, 1)), self._node)  # One row is needed to infer the columns.
        if not root.is_typed:
            root = _add_schema_step(root, self._table.schema)
        return compute_head(Run(self._peer, options), root, count)

    def show(self, count: int = 10, **options: Any) -> None:
        """Print the first `count` rows as a table, reading as few files as possible.

        Args:
            count: The maximum number of rows to print.
            options: The job options that all actions accept. See `Dataset`.

        Example:
            >>> import peerdisco
            >>> peerdisco.from_items({"shop": ["north", "south"], "amount": [3, 5]}).show()
            shop   amount
            north  3
            south  5
            (2 rows)
        """
        count = check_integer("count", count, 0)
        # Another row would tell whether there are more, but might cost a paid call.
        is_free = not any(node.limits for node in walk(self._node))
        rows = self.head(count + is_free, **options)
        print(rows._preview(count, may_continue=not is_free))

    def to_pandas(self, **options: Any) -> pd.DataFrame:
        """Run the query and return a pandas DataFrame, like `collect(**options).to_pandas()`."""
        return self.collect(**options).to_pandas()

    def to_polars(self, **options: Any) -> pl.DataFrame:
        """Run the query and return a Polars DataFrame, like `collect(**options).to_polars()`."""
        return self.collect(**options).to_polars()

    def to_arrow(self, **options: Any) -> pa.Table:
        """Run the query and return an Arrow table, like `collect(**options).to_arrow()`."""
        return self.collect(**options).to_arrow()

    def __arrow_c_stream__(self, requested_schema: object = None) -> object:
        return self._streamed_rows().__arrow_c_stream__(requested_schema)

    def __arrow_c_schema__(self) -> object:
        # DuckDB would otherwise trust `schema`, whose types a later row of a CSV file can widen.
        return self._streamed_rows().schema.__arrow_c_schema__()

    def _streamed_rows(self) -> Rows:
        return reuse_or_collect(self._table, LazyCluster(self._peer), self.collect)

    def count(self, **options: Any) -> int:
        """Run the query and count its rows.

        Args:
            options: The job options that all actions accept. See `Dataset`.

        Returns:
            The number of rows.
        """
        (count,) = self.group_by().agg(value="count(*)").collect(**options)
        return int(count)

    def persist(self, **options: Any) -> Dataset:
        """Run the query now and store its rows, so that later actions do not recompute them.

        Args:
            options: The job options that all actions accept. See `Dataset`.

        Returns:
            A dataset that reads the stored rows. It remains valid until their job is purged.
        """
        _warn_if_random_step_repeats(self._table)
        run = Run(self._peer, options)
        query, listings = pin_listings(self._table, run.cluster, None)
        source = replace(
            run.result(query, is_reused=True).source(),
            listings=[listing.tracking_own_writes() for listing in note_filters(query, listings)],
            is_from_csv=is_from_csv(query),
        )
        return _dataset_from_source(source, options.get("peer") or self._peer)

    def describe(self, **options: Any) -> Summary:
        """Count the values of every column and find their range. `summary` adds more statistics.

        Args:
            options: The job options that all actions accept. See `Dataset`.

        Returns:
            A list that prints as a table. It has one dictionary per column, with the keys `column`,
            `type`, `count` (of non-null values), `nulls`, `distinct`, `min` and `max`. The minimum
            and maximum are strings, or None for lists and structs.
        """
        return describe_cells(self._then(Cells()), options)

    def summary(self, **options: Any) -> Summary:
        """Like `describe`, but add the mean, standard deviation and quartiles of numbers.

        The added statistics are computed from all rows, and ignore nulls and NaNs as in pandas. As
        in SQL, `count` and `max` treat NaN as a value.

        Args:
            options: The job options that all actions accept. See `Dataset`.

        Returns:
            The list that `describe` returns, with the additional keys `mean`, `std`, `25%`, `50%`
            and `75%`. Their values are floats, or None if the column is not numeric.

        Example:
            >>> import peerdisco
            >>> (numbers,) = peerdisco.from_items([1, 2, 3, 10]).summary()
            >>> numbers["mean"], numbers["50%"]
            (4.0, 2.5)
        """
        return summarize_cells(self._then(NumericCells()), options)

    @cached_property
    def schema(self) -> pa.Schema:
        """The column names and types, as an Arrow schema.

        If the types must be inferred from the rows, reading this property runs a job.
        """
        known = self._table.schema
        if known is None:
            for limits in (node.limits for node in walk(self._node)):
                if limits and not limits.remember:
                    raise BadQuery(
                        f"learning the columns would call {limits.function} for every row, and "
                        "drop the results. Keep them with remember= or persist(), or name the "
                        "columns with schema= in the last step that has a function"
                    )
            return self.filter("false").collect().schema
        return visible_schema(known) if visible_names(known) else pa.schema([])

    @property
    def columns(self) -> list[str]:
        """The column names. Like `schema`, this runs a job if the columns must be inferred."""
        return list(self.schema.names)

    def explain(self, **options: Any) -> str:
        """Describe the query plan without running the query.

        Args:
            options: The job options that you would pass to `collect`. Some change the plan.

        Returns:
            A string that lists the stages that `collect` would run, with their steps and the
            columns that they read.
        """
        return _Text(Run(self._peer, options).explain(self._table))

    def __repr__(self) -> str:
        schema = self._table.schema
        if schema is None:
            return "<Dataset: its columns are known when it has run>"
        columns = (f"{name} {schema.field(name).type}" for name in visible_names(schema))
        return f"<Dataset: {', '.join(columns) or 'no columns'}>"

    def _repr_html_(self) -> str:
        schema = self._table.schema
        fields = [] if schema is None else list(map(schema.field, visible_names(schema)))
        lines = [[field.name for field in fields], [str(field.type) for field in fields]]
        caption = "not computed yet. Call head() or show() to see its first rows."
        return Preview(caption, lines if fields else ()).html("Dataset")

    def __bool__(self) -> NoReturn:
        raise TypeError("a dataset has not been computed: call count(), take(n) or collect()")

    __len__ = __iter__ = __bool__

    if not TYPE_CHECKING:  # With `__getattr__`, a type checker would accept any attribute.

        def __getattr__(self, name: str) -> NoReturn:
            is_column = name.lower() in vars(self).get("_table", Node(Step())).names
            refuse_attribute(self, name, DATASET_HINTS, f": {_IN_SQL}" if is_column else "")

        def __getitem__(self, _key: object) -> NoReturn:
            raise TypeError(
                f"a dataset takes no []: {_IN_SQL}. To count a column's values, use "
                'group_by("a").count(). To get rows, use head(10)'
            )

    def _parse_order(self, clause: str | Sql) -> list[Expression]:
        try:
            return order_terms(clause)
        except BadQuery:
            if not (isinstance(clause, str) and clause.lower() in self._table.names):
                raise
        return order_terms(quoted(clause))

    def _apply_sample(self, draw: Draw) -> Dataset:
        draw = make_independent(draw, self._table)
        source = self._node.source
        if source is not None and not source.is_files:  # The items may be arbitrary objects.
            return Dataset(add_sample_to_read(self._node, draw), self._peer, source.schema)
        sample = Dataset(plan_sample(_check_depth(self._table), draw), self._peer)
        if is_json(source):  # Row functions must still receive the parsed lines unchanged.
            sample._node = add_sample_to_read(self._node, draw)
        return sample

    def _then(self, step: Step) -> Dataset:
        return Dataset(_node(step, self._table), self._peer)

    def _add_function(
        self, step: Function, child: Node, schema: Columns | None, resources: Mapping[str, Any]
    ) -> Dataset:
        if not callable(step.function) or not accepts(step.function, ["row"]):
            raise TypeError(
                f"{step.method} takes a function of one argument; got {step.function!r:.100}"
            )
        is_by_row = isinstance(step, RowFunction)
        allowed = {*RESOURCES, *(CALL_OPTIONS if is_by_row else ())}
        if step.method == "map":
            allowed.add("batch_size")
        for name in sorted(resources.keys() - allowed):
            hint = ""
            if name in (*CALL_OPTIONS, "batch_size"):
                hint = ": for batches with limits, use map(function, batch_size=N, ...)"
            elif name == "max_failures":
                hint = ": a query ends at the first failed row, unless it has max_bad_records"
            raise TypeError(f"{step.method} has no argument {name!r}{hint}")
        if is_by_row and step.method != "flat_map" and isasyncgenfunction(defined(step.function)):
            raise BadJob(f"the function of {step.method} cannot yield rows: use flat_map")
        limits = limits_of(step.function, resources) if is_by_row else None
        resources = {k: v for k, v in resources.items() if k in RESOURCES and v is not None}
        try:
            if not is_by_row:
                check_not_async(step.method, step.function)
            checked_resources(resources)
        except BadOption as error:
            raise BadJob(str(error)) from None
        if isinstance(step, RowFunction):
            step = replace(step, may_spread=not has_chosen_tasks(child))
        node = _node(step, child, resources=resources, limits=limits)
        if schema is not None:
            node = _node(Tabulate(declared_schema(schema), is_strict=True), node)
        is_filter = step.method == "filter"
        return Dataset(node, self._peer, self._table.schema if is_filter else None)


@with_short_tracebacks
class Groups:
    """The grouped rows of a dataset, as returned by `Dataset.group_by`.

    Rows with a null key form one group, and rows with a NaN key form another.
    """

    def __init__(
        self, rows: Dataset, keys: tuple[str, ...], named: Mapping[str, str | Sql] | None = None
    ) -> None:
        self._rows = rows
        self._keys = keys
        self._named = {name: expression(sql) for name, sql in (named or {}).items()}
        self._keyed = rows._then(Project(self._named, keeps_others=True)) if named else rows

    def agg(self, /, **columns: Result) -> Dataset:
        """Compute SQL aggregates for each group.

        Args:
            columns: The output columns, each defined by a SQL aggregate, as in `n="count(*)"`.

        Returns:
            A dataset with one row per group, containing the keys and the aggregates.

        Example:
            >>> import peerdisco
            >>> peerdisco.from_items([1, 2, 3]).group_by().agg(total="sum(value)").take(1)
            [{'total': 6}]
        """
        keys = (*self._keys, *self._named)
        check_column_names("agg", *keys, *check_column_names("agg", *columns))
        definitions = constants_to_sql(columns).items()
        results = {name: expression(sql, aggregates=True) for name, sql in definitions}
        rows = self._rows._table
        if not self._named or (
            _has_known_schema(rows) and rows.names.isdisjoint(lowercase_names(self._named))
        ):
            aggregated = self._keyed._then(Aggregate(keys, results, None))
        else:
            aggregated = self._aggregate_by_hidden_keys(results)
        if split_aggregates(tuple(results.values())) is None:
            _check_unsorted(self._rows._node, "agg", "give it its own, as in first(x order by t)")
        return aggregated

    def count(self) -> Dataset:
        """Return a dataset with the keys, and each group's number of rows in the column `count`."""
        return self.agg(count="count(*)")

    def _aggregate_by_hidden_keys(self, results: Mapping[str, Expression]) -> Dataset:
        """Group by computed keys under temporary column names, and compute the aggregates.

        A key may have the same name as an input column. As in SQL, the aggregates must then see the
        input column.
        """
        hidden = {HIDDEN + name: key for name, key in self._named.items()}
        shown = {name: replace(column(HIDDEN + name), shown=name) for name in self._named}
        steps = (
            Project(hidden, keeps_others=True),
            Aggregate((*self._keys, *hidden), {**shown, **results}, None),
            Project({}, keeps_others=True, drops=tuple(hidden)),
        )
        return reduce(Dataset._then, steps, self._rows)

    def map_groups(
        self,
        function: Callable[[Any], Any],
        *,
        format: Format = "arrow",
        schema: Columns | None = None,
        **resources: Any,
    ) -> Dataset:
        """Call a Python function once for each group.

        Args:
            function: Takes one batch with all the rows of a group, in no particular order. It
                returns or yields batches, as in `Dataset.map_batches`. Each group must fit into the
                memory of a task.
            format: The type of batch that the function receives, as in `Dataset.map_batches`.
            schema: The names and types of all output columns. By default, they are inferred.
            resources: `cpus`, `gpus`, `memory` and `labels`, as in `Stage`.

        Returns:
            A dataset with the rows of all returned batches.
        """
        _check_unsorted(self._rows._node, "map_groups", "sort within the function")
        step = BatchFunction("map_groups", function, check_format(format))
        grouped = _node(Group((*self._keys, *self._named)), self._keyed._table)
        return self._rows._add_function(step, grouped, schema, resources)

    def __repr__(self) -> str:
        keys = ", ".join((*self._keys, *self._named)) or "no key"
        return f"<Groups by {keys}: call agg() or map_groups() to get a dataset>"

    if not TYPE_CHECKING:

        def __getattr__(self, name: str) -> NoReturn:
            refuse_attribute(self, name, GROUPS_HINTS, "")

        def __getitem__(self, _key: object) -> NoReturn:
            raise TypeError('groups take no []: name the column in SQL, as in agg(n="sum(x)")')


class _Text(str):
    """A string that a REPL or notebook displays without quotes or escaped newlines."""

    __repr__ = str.__str__


def _as_dataset(table: Any) -> Dataset:
    if isinstance(table, Dataset):
        return table
    if not is_table(table):
        raise TypeError(f"expected a dataset or a data frame; got a {type(table).__name__}")
    return from_items(table.to_arrow() if isinstance(table, Rows) else table)


def _node(step: Step, *inputs: Node, **fields: Any) -> Node:
    is_internal = isinstance(step, Tabulate | Limit | Settle)
    return build_node(step, *(inputs if is_internal else map(_check_depth, inputs)), **fields)


def _check_depth(node: Node) -> Node:
    """Return `node`, or raise BadQuery if the plan is too deep to take another step."""
    if node.depth >= STEPS_MAX:
        raise BadQuery(
            f"a dataset can have {STEPS_MAX} steps after one another: make several columns in one "
            "call, or persist() it on the way"
        )
    return node


def _has_known_schema(node: Node) -> bool:
    return node.schema is not None and UNKNOWN not in node.names


def _add_schema_step(rows: Node, schema: pa.Schema | None) -> Node:
    """Add the steps that convert rows to typed tables, inferring the schema if it is None."""
    nodes = list(walk(rows))
    has_function = any(isinstance(node.step, RowFunction) for node in nodes)
    if schema is None and any(map(_reads_remembered, nodes)) and not has_function:
        rows = rewrite_plan(rows, _with_shown_rows)  # Only functions get the original objects.
    if schema is None and rows.gives_rows and any(map(_has_json, walk(rows))):
        return _node(Settle(), _node(Tabulate(is_irregular=True), rows))
    return _node(Tabulate(schema), rows)


def _has_json(node: Node) -> bool:
    if node.schema is not None:
        return any(map(has_json, node.schema.types))
    return is_json(node.source) or _reads_remembered(node)


def _reads_remembered(node: Node) -> bool:
    return node.source is not None and node.source.reader in (remembered_rows, shown_rows)


def _with_shown_rows(node: Node, inputs: tuple[Node, ...]) -> Node:
    if node.source is not None and node.source.reader is remembered_rows:
        return replace(node, source=replace(node.source, reader=shown_rows))
    return node.over(*inputs)


def _warn_if_random_step_repeats(root: Node) -> None:
    """Warn if the query has a random expression that an earlier action already evaluated."""
    for node in walk(root):
        for term in node.step.expressions if isinstance(node.step, SqlStep) else ():
            if term.is_random and node in _EXECUTED_NODES:
                warn(
                    f"{term.shown} is random, and each action that computes it draws anew. To get "
                    "the same rows again, call persist() after that step, and use its result"
                )
                break
        _EXECUTED_NODES.add(node)


def _check_unsorted(node: Node, method: str, remedy: str) -> None:
    """Raise BadQuery if `method` follows a sort whose order it would ignore.

    Such a query works in pandas, and could appear to work here on small inputs.
    """
    while len(node.inputs) == 1 and node.step.shuffle_keys(0) is None:
        node = node.inputs[0]
    if isinstance(node.step, Sort):
        raise BadQuery(f"{method} would not see the order of a sort: leave that out, and {remedy}")
