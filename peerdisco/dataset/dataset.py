"""`Dataset` and `Groups`, with the methods that transform a dataset.

Each transformation validates its arguments and adds steps to an immutable logical plan (see
`plan/nodes.py`). `creating.py` has the functions that create a dataset, and `actions.py` has most
of the methods that run its query.
"""

import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from functools import cached_property, partial, reduce
from inspect import isasyncgenfunction
from typing import TYPE_CHECKING, Any, Literal, NoReturn, Unpack

import pyarrow as pa

from peerdisco.client.call_limits import limits_of
from peerdisco.client.errors import BadJob
from peerdisco.client.jobs.first_rows import Preview
from peerdisco.client.option_types import ActionOptions
from peerdisco.client.resolve import Peer, connect
from peerdisco.client.submitting.stages import check_resources
from peerdisco.client.tracebacks import with_short_tracebacks
from peerdisco.dataflow.columns import is_table
from peerdisco.dataset.actions import DatasetActions
from peerdisco.dataset.api_hints import (
    DATASET_HINTS,
    GROUPS_HINTS,
    refuse_attribute,
    with_argument_hints,
    with_keyword_hint,
    with_usage_hint,
)
from peerdisco.dataset.arguments import (
    RESOURCES,
    BatchOptions,
    Format,
    MapRowOptions,
    Names,
    Resources,
    Result,
    RowOptions,
    build_join,
    build_samples,
    check_column_names,
    check_format,
    check_function,
    check_integer,
    check_stacking,
    constants_to_sql,
    declare_parallel,
    flatten_arguments,
    list_directions,
    pair_keys,
    reverse_term,
)
from peerdisco.dataset.building import (
    add_schema_step,
    add_step,
    check_depth,
    check_unsorted,
    has_known_schema,
    warn_if_random_step_repeats,
)
from peerdisco.dataset.column_calls import ColumnCall, plan_columns
from peerdisco.dataset.execution.running import Run, pin_listings
from peerdisco.dataset.execution.skipped_files import run_on_whole_files
from peerdisco.dataset.pivoting import Aggregates, Categories, pivot_rows, unpivot_rows
from peerdisco.dataset.plan.checks.doubts import allow_looking, list_undecided_outputs
from peerdisco.dataset.plan.checks.text_dates import sample_times
from peerdisco.dataset.plan.nodes import Node, is_from_csv, walk
from peerdisco.dataset.plan.order import break_ties, plan_limit
from peerdisco.dataset.plan.python_steps import (
    BatchFunction,
    Draw,
    Function,
    RowFunction,
    Tabulate,
    Union,
)
from peerdisco.dataset.plan.repartitioning import TASKS_MAX, Repartition
from peerdisco.dataset.plan.reshaping import Drop, Rename, Unnest
from peerdisco.dataset.plan.sampling import add_sample_to_read, make_independent, plan_sample
from peerdisco.dataset.plan.sql_steps import (
    EVERY,
    Aggregate,
    Distinct,
    Group,
    Project,
    Sort,
    Step,
    precompute_random_terms,
)
from peerdisco.dataset.plan.windows import plan_filter, plan_projection
from peerdisco.dataset.results import Rows
from peerdisco.dataset.sources.declared import Columns, declared_schema
from peerdisco.dataset.sources.items import items_source
from peerdisco.dataset.sources.json_lines import is_json
from peerdisco.dataset.sources.source import Source
from peerdisco.dataset.sql.clock import sharing_one_time
from peerdisco.dataset.sql.expressions import (
    Expression,
    Sql,
    SqlSource,
    column,
    expression,
    split_aggregates,
)
from peerdisco.dataset.summary import Cells, NumericCells, Summary, describe_cells, summarize_cells
from peerdisco.dataset.tables.schemas import (
    HIDDEN,
    lowercase_names,
    visible_names,
    visible_schema,
)
from peerdisco.dataset.terms import Terms
from peerdisco.dataset.writes.reloading import is_filtered_by_interval, list_whole_tables
from peerdisco.dataset.writes.repeating import note_filters
from peerdisco.dataset.writes.rewriting import may_compute_values
from peerdisco.errors import BadQuery
from peerdisco.spec.calls.asynchrony import unwrap_callable
from peerdisco.spec.calls.call_options import CALL_OPTIONS
from peerdisco.spec.job_options import BadOption
from peerdisco.spec.option_checks import check_not_async

ITEM_TASKS = 8

_IN_SQL = 'columns are named in SQL, as in select("a") or filter("a > 1")'


def dataset_from_source(source: Source, peer: Peer, schema: Columns | None = None) -> Dataset:
    """Return a dataset that reads a source, and converts its rows to `schema` if given."""
    node = add_step(source.read, source=source)
    if schema is None:
        return Dataset(node, peer, source.schema)
    return Dataset(add_step(Tabulate(declared_schema(schema)), node), peer)


@with_short_tracebacks
class Dataset(DatasetActions):
    """A lazy, immutable table whose rows are computed on the cluster.

    Create a dataset with `read` or `from_items`. Transformations such as `filter` and `join` return
    a new dataset and run nothing. Invalid SQL or an unknown column raises BadQuery: immediately if
    the columns are known, and otherwise when the query runs.

    A Python function receives each row as a dictionary. If the only column is `value`, it receives
    the value itself. The function may be a `per_process` object.

    Actions such as `write`, `write_sql`, `collect`, `show`, `to_pandas`, `count` and `persist` run
    the query and wait for it. They accept `name`, `peer`, `show`, and the execution options of
    `Job.run`, such as `cache`, `resume`, `memory`, `packages`, `partitions`, `max_bad_records` and
    `runner`. A query that fits one machine runs as one task, unless you pass `single_task=False`.
    Files that a function leaves are kept with the job, unless you pass `scratch_files=True`.

    A dataset also exports an Arrow stream, so PyArrow, Polars, DuckDB and Narwhals accept it. The
    first request runs the query. Later requests reuse its rows until a file changes, unless the
    query has Python functions.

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
        self._table = node if node.is_typed else add_schema_step(node, schema)

    @sharing_one_time()
    def filter(
        self, condition: SqlSource | Callable[[Any], object], **resources: Unpack[RowOptions]
    ) -> Dataset:
        """Keep the rows that satisfy a condition.

        Args:
            condition: A SQL expression, or a function that takes a row and returns a true value to
                keep it. A SQL window function sees all rows, including those that the rest of the
                condition drops.
            resources: Resources, call limits and `parallel` for a function, as in `map`.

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
            raise TypeError(
                f"only a Python function takes {min(resources)}=. To pass values to a SQL "
                "condition, use sql(...)"
            )
        term = Terms(self._table).resolve(condition)
        return Dataset(plan_filter(check_depth(self._table), term), self._peer)

    @sharing_one_time()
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
            **self._resolve_results(columns),
        }
        return Dataset(
            plan_projection(check_depth(self._table), results, keeps_others=False), self._peer
        )

    @with_keyword_hint('total="price * amount"')
    @sharing_one_time()
    def with_columns(self, /, **columns: Result | ColumnCall) -> Dataset:
        """Add or replace columns, keeping all other columns.

        Args:
            columns: New columns, each defined by a SQL expression, a constant, or a Python
                function in `call`. A new column replaces an existing column of the same name.

        Returns:
            A dataset with the existing and the new columns.

        Example:
            >>> import peerdisco
            >>> peerdisco.from_items([{"price": 4}]).with_columns(cents="price * 100").take(1)
            [{'price': 4, 'cents': 400}]
        """
        check_column_names("with_columns", *columns)
        return Dataset(plan_columns(self._table, columns), self._peer)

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
        if olds is not None and not pairs:
            return self
        new, old = (
            check_column_names("rename", *(pair[side] for pair in pairs)) for side in (0, 1)
        )
        if self._table.names >= lowercase_names(new) and self._table.names.isdisjoint(
            lowercase_names(old)
        ):
            raise BadQuery(
                f'there is no column {old[0]!r}: in rename, the new name is first, as in new="old"'
            )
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
        node = add_step(step, self._table)
        return Dataset(
            replace(node, step=replace(step, is_checked=has_known_schema(node))), self._peer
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

    @with_usage_hint('"month", "sum(amount)", group_by="shop"')
    def pivot(
        self,
        on: str,
        using: Aggregates,
        *,
        group_by: Names | None = None,
        categories: Categories | None = None,
        **options: Unpack[ActionOptions],
    ) -> Dataset:
        """Turn the values of a column into columns, each of which contains an aggregate.

        Without `categories`, this call runs a job that finds the values other than null.

        Args:
            on: The column whose values name the new columns.
            using: A SQL aggregate, such as `"sum(amount)"`. For several, pass a dictionary such as
                `{"n": "count(*)", "top": "max(amount)"}`, whose keys are appended to the names.
            group_by: The columns that identify a row of the result. By default, these are all
                columns that `on` and `using` do not mention.
            categories: The values that receive a column, as a list or as a dictionary from column
                names to values. Other values are ignored.
            options: The job options for finding the values. See `Dataset`.

        Returns:
            A dataset with one row per group, in no particular order.

        Raises:
            BadQuery: If there would be more than 2,000 new columns, or two with the same name.

        Example:
            >>> import peerdisco
            >>> sales = peerdisco.from_items({"shop": [1, 1], "month": ["a", "b"], "n": [3, 4]})
            >>> sales.pivot("month", "sum(n)").take(5)
            [{'shop': 1, 'a': 3, 'b': 4}]
        """
        wide: Dataset = pivot_rows(self, on, using, group_by, categories, options)
        return wide

    @with_usage_hint('"jan", "feb", keep="shop", name="month", value="amount"')
    def unpivot(
        self, *names: Names, keep: Names | None = None, name: str = "name", value: str = "value"
    ) -> Dataset:
        """Turn columns into rows, each of which contains one column's name and value.

        Args:
            names: The columns to turn into rows. By default, these are all that are not in `keep`.
            keep: The columns to repeat in each row. By default, these are all other columns.
            name: The new column for the names.
            value: The new column for the values.

        Returns:
            A dataset with one row for each value, including nulls.

        Raises:
            BadQuery: If the columns have no common type, such as numbers and strings.

        Example:
            >>> import peerdisco
            >>> peerdisco.from_items([{"shop": 1, "a": 3, "b": 4}]).unpivot(keep="shop").take(5)
            [{'shop': 1, 'name': 'a', 'value': 3}, {'shop': 1, 'name': 'b', 'value': 4}]
        """
        long: Dataset = unpivot_rows(self, names, keep, name, value)
        return long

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
        node = plan_limit(check_depth(self._node), self._table, count, offset)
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
            raise ValueError(
                f"the fractions must add up to 1, as in split(0.8, 0.2); got {total:g}"
            )
        return tuple(map(self._apply_sample, build_samples(self._node, fractions, seed)))

    def repartition(self, tasks: int) -> Dataset:
        """Divide the rows evenly among a number of tasks, for the steps that follow.

        Use it to choose the number of written parts, or before expensive SQL. For a slow Python
        function, pass `parallel=True` to its step instead.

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
        self,
        function: Callable[[Any], Any],
        *,
        schema: Columns | None = None,
        **resources: Unpack[MapRowOptions],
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
                list of the same length. `parallel=True` divides the rows into many small tasks. It
                declares that calls may run in any process and any order, and may be repeated. With
                it, `task_rows` sets the rows per task, and `call_timeout` the seconds per call.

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
        **resources: Unpack[RowOptions],
    ) -> Dataset:
        """Apply a Python function that turns each row into any number of rows.

        Args:
            function: Takes a row, and returns a list of rows or yields rows.
            schema: The names and types of all output columns. By default, they are inferred.
            resources: Resources, call limits and `parallel` as in `map`, except for `batch_size`.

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
        stack_vectors: bool | None = None,
        **resources: Unpack[BatchOptions],
    ) -> Dataset:
        """Apply a Python function to batches of up to `rows` rows.

        Args:
            function: Takes a batch, and returns or yields batches. These may have any supported
                format and any number of rows.
            rows: The batch size. The last batch of each task may be smaller.
            format: The type of batch that the function receives. `arrow`, `pandas` and `polars` are
                tables, `numpy` is a dictionary of arrays, and `rows` is a list of rows.
            schema: The names and types of all output columns. By default, they are inferred.
            stack_vectors: For the format `numpy`, whether one-dimensional arrays of equal length
                from `map` or `flat_map` arrive as one two-dimensional array. If False, they arrive
                as an array of objects. By default, they are stacked.
            resources: `cpus`, `gpus`, `memory` and `labels`, as in `Stage`. `parallel`, `task_rows`
                and `call_timeout` work as in `map`.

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
            "map_batches",
            function,
            check_format(format),
            check_integer("rows", rows, 1),
            check_stacking(stack_vectors, format),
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
        return Groups(self, flatten_arguments(keys), self._resolve_results(named))

    @with_keyword_hint('total="sum(amount)"')
    @sharing_one_time()
    def agg(self, /, **columns: Result) -> Dataset:
        """Compute SQL aggregates over all rows, like `group_by().agg(...)`.

        Args:
            columns: The output columns, each defined by a SQL aggregate, as in `total="sum(x)"`.

        Returns:
            A dataset with one row.
        """
        return self.group_by().agg(**columns)

    @with_argument_hints
    def distinct(self, *keys: Names, keep: SqlSource | None = None) -> Dataset:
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
            raise BadQuery(
                "keep= chooses among rows with the same key, so distinct needs the names of the "
                "key columns"
            )
        if keys and keep is None:
            check_unsorted(self._node, "distinct", "pass the order as keep=")
        order = [] if keep is None else Terms(self._table).parse_order(keep)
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
        where: SqlSource | None = None,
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
        right = _as_dataset(other)
        where = Terms(self._table, right._table).resolve(where)
        step = build_join(on, how, broadcast, suffix, where, asof)
        return Dataset(add_step(step, self._table, right._table), self._peer or right._peer)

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
        return Dataset(add_step(Union(), *branches), peer)

    @with_argument_hints
    def sort(self, *order: Names | SqlSource, descending: bool | Sequence[bool] = False) -> Dataset:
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
        parse_order = Terms(self._table).parse_order
        terms = [
            reverse_term(term) if is_reversed else term
            for clause, is_reversed in zip(clauses, directions, strict=True)
            for term in parse_order(clause)
        ]
        if not terms:
            raise TypeError("sort needs an order, such as 'n desc'")
        return self._then(Sort(terms))

    def count(self, **options: Unpack[ActionOptions]) -> int:
        """Run the query and count its rows.

        Args:
            options: The job options that all actions accept. See `Dataset`.

        Returns:
            The number of rows.
        """
        (count,) = self.group_by().agg(value="count(*)").collect(**options)
        return int(count)

    def persist(self, **options: Unpack[ActionOptions]) -> Dataset:
        """Run the query now and store its rows, so that later actions do not recompute them.

        Args:
            options: The job options that all actions accept. See `Dataset`.

        Returns:
            A dataset that reads the stored rows. It remains valid until you call `unpersist`, or
            until their job is purged.
        """
        warn_if_random_step_repeats(self._table)
        run = Run(self._peer, options)
        query, listings = pin_listings(self._table, run.cluster, None)
        result, loads = run_on_whole_files(query, partial(run.result, is_reused=True), None)
        source = replace(
            result.source(),
            loads=loads,
            listings=[listing.tracking_own_writes() for listing in note_filters(query, listings)],
            is_from_csv=is_from_csv(query),
            may_hide_totals=may_compute_values(query),
            is_interval=is_filtered_by_interval(query),
            whole_tables=frozenset(list_whole_tables(self._table)),
            doubts=list_undecided_outputs(query),
            sample_column=partial(sample_times, query),
        )
        return dataset_from_source(source, options.get("peer") or self._peer)

    def unpersist(self) -> None:
        """Permanently delete the rows that `persist` or `read_sql` has stored for this dataset.

        This purges the job that holds the rows. Afterwards, an action on this dataset, or on a
        dataset that is built on it, raises BadQuery. The results of earlier actions remain. In a
        program that runs on the cluster, the space is freed only when the program ends, because a
        restart would need the rows again.

        Raises:
            BadQuery: If this dataset was not returned by `persist` or `read_sql`.

        Example:
            >>> import peerdisco
            >>> numbers = peerdisco.from_items([1, 2, 3]).persist()
            >>> numbers.count()
            3
            >>> numbers.unpersist()
        """
        source = self._node.source
        if source is None or source.stored_rows is None or self._node.step is not source.read:
            raise BadQuery(
                "this dataset has no stored rows of its own: call unpersist() on the dataset that "
                "persist() or read_sql() has returned"
            )
        source.stored_rows.is_deleted = True  # A purge that fails may have deleted some rows.
        if not source.stored_rows.is_inline:
            connect(self._peer).purge(source.stored_rows.job)

    def describe(self, **options: Unpack[ActionOptions]) -> Summary:
        """Count the values of every column and find their range. `summary` adds more statistics.

        Args:
            options: The job options that all actions accept. See `Dataset`.

        Returns:
            A list that prints as a table. It has one dictionary per column, with the keys `column`,
            `type`, `count` (of non-null values), `nulls`, `distinct`, `min` and `max`. The minimum
            and maximum are strings, or None for lists, structs and undecided columns.
        """
        summary = describe_cells(self._for_display()._then(Cells()), options)
        return summary.without_ranges(list_undecided_outputs(self._table))

    def summary(self, **options: Unpack[ActionOptions]) -> Summary:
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
        summary = summarize_cells(self._for_display()._then(NumericCells()), options)
        return summary.without_ranges(list_undecided_outputs(self._table))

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
                        f"inferring the columns would call {limits.function} for every row, and "
                        "drop the results. Keep them with remember= or persist(), or name the "
                        "columns with schema= in the last step that has a function"
                    )
            # A sample drops JSON rows before they are converted, and a filter only afterwards.
            is_source = is_json(self._node.source)
            rows = self.sample(0, seed=0) if is_source else self.filter("false")
            return rows._for_display().collect().schema
        return visible_schema(known) if visible_names(known) else pa.schema([])

    @property
    def columns(self) -> list[str]:
        """The column names. Like `schema`, this runs a job if the columns must be inferred."""
        return list(self.schema.names)

    def __repr__(self) -> str:
        schema = self._table.schema
        if schema is None:
            return "<Dataset: its columns are unknown until it has run>"
        columns = (f"{name} {schema.field(name).type}" for name in visible_names(schema))
        return f"<Dataset: {', '.join(columns) or 'no columns'}>"

    def _repr_html_(self) -> str:
        schema = self._table.schema
        fields = [] if schema is None else list(map(schema.field, visible_names(schema)))
        lines = [[field.name for field in fields], [str(field.type) for field in fields]]
        caption = "not computed yet. Call head() or show() to see its first rows."
        return Preview(caption, lines if fields else ()).html("Dataset")

    def __bool__(self) -> NoReturn:
        raise TypeError(
            "a dataset has not been computed: call count(), take(n) or collect(). For a data "
            "frame, call to_pandas() or to_polars()"
        )

    __len__ = __iter__ = __bool__

    if not TYPE_CHECKING:  # With `__getattr__`, a type checker would accept any attribute.

        def __getattr__(self, name: str) -> NoReturn:
            is_column = name.lower() in vars(self).get("_table", Node(Step())).names
            refuse_attribute(self, name, DATASET_HINTS, f": {_IN_SQL}" if is_column else "")

        def __getitem__(self, _key: object) -> NoReturn:
            raise TypeError(
                f"a dataset does not support []: {_IN_SQL}. To count a column's values, use "
                'group_by("a").count(). To get rows, use head(10)'
            )

    def _resolve_results(self, results: Mapping[str, Result]) -> dict[str, str | Sql]:
        return Terms(self._table).resolve_results(constants_to_sql(results))

    def _for_display(self) -> Dataset:
        """Return the same table, whose result may contain undecided columns as they are."""
        return Dataset(allow_looking(self._table), self._peer)

    def _apply_sample(self, draw: Draw) -> Dataset:
        draw = make_independent(draw, self._table)
        source = self._node.source
        if source is not None and not source.is_files:  # The items may be arbitrary objects.
            return Dataset(add_sample_to_read(self._node, draw), self._peer, source.schema)
        sample = Dataset(plan_sample(check_depth(self._table), draw), self._peer)
        if is_json(source):  # Row functions must still receive the parsed lines unchanged.
            sample._node = add_sample_to_read(self._node, draw)
        return sample

    def _then(self, step: Step) -> Dataset:
        return Dataset(add_step(step, self._table), self._peer)

    def _add_function(
        self, step: Function, child: Node, schema: Columns | None, resources: Mapping[str, Any]
    ) -> Dataset:
        check_function(step)
        is_by_row = isinstance(step, RowFunction)
        kinds = {"map": MapRowOptions, "map_groups": Resources}
        allowed = kinds.get(step.method, RowOptions if is_by_row else BatchOptions)
        for name in sorted(resources.keys() - allowed.__optional_keys__):
            hint = ""
            if name in (*CALL_OPTIONS, "batch_size"):
                hint = ": for batches with limits, use map(function, batch_size=N, ...)"
                if (step.method, name) == ("map_batches", "batch_size"):
                    hint += ". For the size of this step's batches, use rows=N"
            elif name == "max_failures":
                hint = ": a query ends at the first failed row, unless it has max_bad_records"
            raise TypeError(f"{step.method} has no argument {name!r}{hint}")
        if (
            is_by_row
            and step.method != "flat_map"
            and isasyncgenfunction(unwrap_callable(step.function))
        ):
            raise BadJob(f"the function of {step.method} cannot yield rows: use flat_map")
        limits = limits_of(step.function, resources) if is_by_row else None
        step = declare_parallel(step, resources, has_limits=limits is not None)
        resources = {k: v for k, v in resources.items() if k in RESOURCES and v is not None}
        try:
            if not is_by_row:
                check_not_async(step.method, step.function)
            check_resources(resources)
        except BadOption as error:
            raise BadJob(str(error)) from None
        node = add_step(step, child, resources=resources, limits=limits)
        if schema is not None:
            node = add_step(Tabulate(declared_schema(schema), is_strict=True), node)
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

    @with_keyword_hint('total="sum(amount)"')
    @sharing_one_time()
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
        check = Terms(self._keyed._table).check
        results = {name: expression(check(sql), aggregates=True) for name, sql in definitions}
        rows = self._rows._table
        if not self._named or (
            has_known_schema(rows) and rows.names.isdisjoint(lowercase_names(self._named))
        ):
            aggregated = self._keyed._then(Aggregate(keys, results, None))
        else:
            aggregated = self._aggregate_by_hidden_keys(results)
        if split_aggregates(tuple(results.values())) is None:
            check_unsorted(
                self._rows._node,
                "agg",
                "give the aggregate its own order, as in first(x order by t)",
            )
        return aggregated

    def count(self) -> Dataset:
        """Return a dataset with the keys, and each group's number of rows in the column `count`."""
        return self.agg(count="count(*)")

    def _aggregate_by_hidden_keys(self, results: Mapping[str, Expression]) -> Dataset:
        """Group by computed keys under temporary column names, and compute the aggregates.

        A key may have the same name as an input column. As in SQL, the aggregates must then see the
        input column.
        """
        # The hidden columns of aggregates end with a number, as in "part 0", so these must not.
        aliases = {
            name: HIDDEN + name + (" " if name.rstrip(" ")[-1:].isdigit() else "")
            for name in self._named
        }
        hidden = {aliases[name]: key for name, key in self._named.items()}
        shown = {name: replace(column(aliases[name]), shown=name) for name in self._named}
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
        stack_vectors: bool | None = None,
        **resources: Unpack[Resources],
    ) -> Dataset:
        """Call a Python function once for each group.

        Args:
            function: Takes one batch with all the rows of a group, in no particular order. It
                returns or yields batches, as in `Dataset.map_batches`. Each group must fit into the
                memory of a task.
            format: The type of batch that the function receives, as in `Dataset.map_batches`.
            schema: The names and types of all output columns. By default, they are inferred.
            stack_vectors: Whether NumPy vectors are stacked, as in `Dataset.map_batches`.
            resources: `cpus`, `gpus`, `memory` and `labels`, as in `Stage`.

        Returns:
            A dataset with the rows of all returned batches.
        """
        check_unsorted(self._rows._node, "map_groups", "sort within the function")
        step = BatchFunction(
            "map_groups",
            function,
            check_format(format),
            None,
            check_stacking(stack_vectors, format),
        )
        grouped = add_step(Group((*self._keys, *self._named)), self._keyed._table)
        return self._rows._add_function(step, grouped, schema, resources)

    def __repr__(self) -> str:
        keys = ", ".join((*self._keys, *self._named)) or "no key"
        return f"<Groups by {keys}: call agg() or map_groups() to get a dataset>"

    if not TYPE_CHECKING:

        def __getattr__(self, name: str) -> NoReturn:
            refuse_attribute(self, name, GROUPS_HINTS, "")

        def __getitem__(self, _key: object) -> NoReturn:
            raise TypeError(
                'groups do not support []: name the column in SQL, as in agg(n="sum(x)")'
            )


def _as_dataset(table: Any) -> Dataset:
    if isinstance(table, Dataset):
        return table
    if not is_table(table):
        raise TypeError(f"expected a dataset or a data frame; got a {type(table).__name__}")
    items = table.to_arrow() if isinstance(table, Rows) else table
    return dataset_from_source(items_source(items, None, ITEM_TASKS), None)
