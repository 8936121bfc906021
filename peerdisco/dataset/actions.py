"""The actions of a dataset, which pass its plan to `execution/running.py`."""

from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal, Unpack

import pyarrow as pa

from peerdisco.client.job import Job
from peerdisco.client.option_types import ActionOptions
from peerdisco.client.resolve import LazyCluster, Peer
from peerdisco.client.tracebacks import with_short_tracebacks
from peerdisco.dataset.arguments import (
    check_integer,
)
from peerdisco.dataset.building import (
    add_schema_step,
    add_step,
    warn_if_random_step_repeats,
)
from peerdisco.dataset.databases.address import Secret
from peerdisco.dataset.databases.target import build_target
from peerdisco.dataset.databases.writing import write_to_database
from peerdisco.dataset.execution.head import compute_head
from peerdisco.dataset.execution.naming import choose_name
from peerdisco.dataset.execution.running import Run
from peerdisco.dataset.execution.streams import KeptRows, reuse_or_collect
from peerdisco.dataset.plan.checks.doubts import allow_looking
from peerdisco.dataset.plan.nodes import Node, walk
from peerdisco.dataset.plan.order import check_sort_lasts
from peerdisco.dataset.plan.python_steps import (
    Limit,
)
from peerdisco.dataset.plan.sql_steps import (
    Window,
)
from peerdisco.dataset.results import Rows
from peerdisco.dataset.sql.expressions import (
    SqlSource,
)
from peerdisco.dataset.terms import Terms
from peerdisco.dataset.writes.file_loads import is_load
from peerdisco.dataset.writes.request import DEFAULT_MODE, build_request
from peerdisco.dataset.writes.writing import write
from peerdisco.spec.writing.write_target import WriteTarget

if TYPE_CHECKING:
    import pandas as pd
    import polars as pl


@with_short_tracebacks
class DatasetActions:
    """The methods of `Dataset` that run its query unchanged, and return or store the rows."""

    _node: Node
    _table: Node
    _peer: Peer

    def write(
        self,
        target: str | Path,
        format: Literal["parquet", "csv", "json", "jsonl", "text", "excel"] | None = None,
        *,
        partition_by: str | Sequence[str] | None = None,
        mode: Literal["replace", "replace_partitions", "append", "upsert"] = DEFAULT_MODE,
        key: str | Sequence[str] | None = None,
        replace_where: SqlSource | None = None,
        evolve_schema: bool = False,
        allow_shrink: bool = False,
        row_group_rows: int | None = None,
        **options: Unpack[ActionOptions],
    ) -> Job:
        """Run the query and write its rows to a tag, a folder or a local file.

        Args:
            target: A `tag://` name or a folder URL, which receives several part files, or the path
                of a single local file, whose folder is created if necessary.
            format: The file format. By default, it is chosen from the target's extension. A target
                without an extension is written as Parquet. `json` is one array, in a local file.
                `excel` is a local `.xlsx` workbook with one sheet.
            partition_by: Columns whose values become Hive-style folders of Parquet files, such as
                `day=2026-01-01/`.
            mode: What happens to existing rows. `replace` replaces all of them.
                `replace_partitions` replaces only the partitions that receive new rows. `append`
                keeps all of them. `upsert` replaces the rows that have the same key as a new row.
                Without a mode, the write creates the table, or replaces a table that was last
                written as a whole. It is refused if the query reads the table, drops a partition,
                or may have only the rows of a run's interval.
            key: For an upsert, the columns that identify a row in the whole table.
            replace_where: A SQL condition. The write replaces only the rows that match it, and all
                new rows must match it. With no new rows, it deletes the matching rows.
            evolve_schema: Whether the write may add columns and struct fields, and widen types.
            allow_shrink: Whether the load of a run's interval may remove the rows of an earlier
                load, as a snapshot must. By default, such a write fails.
            row_group_rows: The maximum number of rows in each Parquet row group, for a tag or a
                folder. Small row groups, such as 4,096 rows, make a `Lookup` fast.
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
        warn_if_random_step_repeats(self._table)
        request = build_request(
            WriteTarget.parse(str(target)),
            format,
            partition_by,
            mode,
            key,
            Terms(self._table).resolve(replace_where),
            evolve_schema,
            allow_shrink,
            row_group_rows,
        )
        options["name"] = choose_name(self._table, options)  # A write may take several jobs.
        return write(self._table, self._peer, request, options)

    def write_sql(
        self,
        table: str | tuple[str, ...],
        connection: str | Secret,
        *,
        mode: Literal["append", "replace", "upsert"] = "append",
        key: str | Sequence[str] | None = None,
        **options: Unpack[ActionOptions],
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
        warn_if_random_step_repeats(self._table)
        target = build_target(table, connection, mode, key)
        is_load(self._table, str(target), mode)  # This refuses a write that would double files.
        return write_to_database(self._table, self._peer, target, options)

    def collect(self, **options: Unpack[ActionOptions]) -> Rows:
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
        warn_if_random_step_repeats(self._table)
        return Run(self._peer, options).result(self._table).rows()

    def take(self, count: int, **options: Unpack[ActionOptions]) -> list[Any]:
        """Return the first `count` rows as a list, reading as few files as possible.

        After `sort`, this runs a top-k query instead of a full sort.

        Args:
            count: The maximum number of rows to return.
            options: The job options that all actions accept. See `Dataset`.

        Returns:
            A list of dictionaries, or of plain values if the only column is `value`.
        """
        if not check_integer("count", count, 0):
            return []
        return list(self._head(self._node, count, Run(self._peer, options)))

    def head(self, count: int = 5, **options: Unpack[ActionOptions]) -> Rows:
        """Like `take`, but return the rows as `collect` does, which a notebook shows as a table.

        This is an action, and a preview: like `show`, it includes undecided columns as they are. To
        continue a query with the first rows, use `limit`.

        Args:
            count: The maximum number of rows to return.
            options: The job options that all actions accept. See `Dataset`.

        Returns:
            A `Rows` object with at most `count` rows.
        """
        return self._head(allow_looking(self._node), count, Run(self._peer, options))

    def _head(self, rows: Node, count: int, run: Run) -> Rows:
        count = check_integer("count", count, 0)
        check_sort_lasts(self._node, "take", Window)
        warn_if_random_step_repeats(self._table)
        root = add_step(Limit(max(count, 1)), rows)  # One row is needed to infer the columns.
        if not root.is_typed:
            root = add_schema_step(root, self._table.schema)
        return compute_head(run, root, count)

    def show(self, count: int = 10, **options: Unpack[ActionOptions]) -> None:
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
        run = Run(self._peer, options, is_shown=True)
        rows = self._head(allow_looking(self._node), count + is_free, run)
        print(rows._preview(count, may_continue=not is_free))

    def to_pandas(self, **options: Unpack[ActionOptions]) -> "pd.DataFrame":  # noqa: UP037
        """Run the query and return a pandas DataFrame, like `collect(**options).to_pandas()`."""
        return self._fetch(options).to_pandas()

    def to_polars(self, **options: Unpack[ActionOptions]) -> "pl.DataFrame":  # noqa: UP037
        """Run the query and return a Polars DataFrame, like `collect(**options).to_polars()`."""
        return self._fetch(options).to_polars()

    def to_arrow(self, **options: Unpack[ActionOptions]) -> pa.Table:
        """Run the query and return an Arrow table, like `collect(**options).to_arrow()`."""
        return self._fetch(options).to_arrow()

    def _fetch(self, options: ActionOptions) -> Rows:
        warn_if_random_step_repeats(self._table)
        return Run(self._peer, options, is_fetched=True).result(self._table).rows()

    def __arrow_c_stream__(self, requested_schema: object = None) -> object:
        return self._streamed_rows().open_stream().__arrow_c_stream__(requested_schema)

    def __arrow_c_schema__(self) -> object:
        # DuckDB would otherwise trust `schema`, whose types a later row of a CSV file can widen.
        return self._streamed_rows().rows.schema.__arrow_c_schema__()

    def _streamed_rows(self) -> KeptRows:
        return reuse_or_collect(self._table, LazyCluster(self._peer), self.collect)

    def explain(self, **options: Unpack[ActionOptions]) -> str:
        """Describe the query plan without running the query.

        Args:
            options: The job options that you would pass to `collect`. Some change the plan.

        Returns:
            A string that lists the stages that `collect` would run, with their steps and the
            columns that they read.
        """
        return _Text(Run(self._peer, options).explain(self._table))


class _Text(str):
    """A string that a REPL or notebook displays without quotes or escaped newlines."""

    __repr__ = str.__str__
