"""`read` and `Dataset`: each method checks its arguments and adds steps. Next: `plan/nodes.py`."""

from __future__ import annotations

import operator
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial, reduce
from itertools import islice, pairwise
from pathlib import Path
from typing import Any, Literal, NoReturn
from weakref import WeakSet

import pyarrow as pa

from peerdisco.client.errors import BadJob
from peerdisco.client.job import Job
from peerdisco.client.jobs.inline import LazyCluster
from peerdisco.client.jobs.inputs import Input
from peerdisco.client.resolve import Peer
from peerdisco.client.submitting.stages import accepts, checked_resources
from peerdisco.client.warnings import warn
from peerdisco.dataflow.columns import is_table
from peerdisco.dataflow.columns.json_types import has_json
from peerdisco.dataflow.columns.tables import as_table, copied
from peerdisco.dataflow.snapshot_records import copied as snapshot
from peerdisco.dataset.execution.running import Run, explained
from peerdisco.dataset.plan.binding import node_of
from peerdisco.dataset.plan.nodes import Node, has_unseen, rewritten, walk
from peerdisco.dataset.plan.python_steps import (
    BatchFunction,
    Function,
    Limit,
    Read,
    RowFunction,
    Settle,
    Tabulate,
    Union,
)
from peerdisco.dataset.plan.sql_steps import (
    EVERY,
    Aggregate,
    Distinct,
    Filter,
    Group,
    Join,
    Project,
    Sort,
    SqlStep,
    Step,
    drawn_once,
)
from peerdisco.dataset.results import Rows
from peerdisco.dataset.sources import decoding
from peerdisco.dataset.sources.declared import Columns, declared_schema
from peerdisco.dataset.sources.files import files_of
from peerdisco.dataset.sources.reading import source_of
from peerdisco.dataset.sources.source import Source
from peerdisco.dataset.sources.statistics import ROW_BYTES, of_size
from peerdisco.dataset.sql.expressions import Sql, column, divided, expression, order_terms
from peerdisco.dataset.tables.batches import FORMATS
from peerdisco.dataset.tables.rows import chunk_of, table_of
from peerdisco.dataset.tables.schemas import lowered, names_of, unified
from peerdisco.dataset.writing import write
from peerdisco.errors import BadQuery
from peerdisco.functions.readers import json_reader
from peerdisco.spec.job_options import BadOption
from peerdisco.spec.option_checks import check_not_async

Format = Literal["arrow", "pandas", "polars", "numpy", "rows"]

JOINS = ("inner", "left", "full", "semi", "anti")
RESOURCES = ("cpus", "gpus", "memory", "labels")
STEPS_MAX = 100
"""The most steps after one another; each nests the SQL and the calls of a task deeper."""
TAKE_GROWTH = 8
"""`take` tries this many times more files each time."""

_DRAWN: WeakSet[Node] = WeakSet()
"""The steps that an action has run."""


def read(
    source: Input | Iterable[Input],
    format: Literal["text", "csv", "jsonl", "parquet", "files"] | None = None,
    *,
    schema: Columns | None = None,
    encoding: str | None = None,
    header: Sequence[str] | None = None,
    delimiter: str | None = None,
    skip: int | None = None,
    quoting: bool | None = None,
    peer: Peer = None,
) -> Dataset:
    """A dataset of the rows in some files. It reads only their headers, and a sample of CSV.

    Args:
        source: Any input of a job, or a list: files, patterns, folders of Parquet, tags, URLs.
        format: By default, what the names of the files say. `text` has the column `value`, and
            `files` a row for each file, with `name` and `content`.
        schema: Types by column, such as `{"zip": str, "price": "decimal(9, 2)"}`. For CSV and
            Parquet they replace those found; for JSON lines they are all columns to read. CSV also
            takes spellings: a pattern like `"%d/%m/%Y"`, or `"1.234,5"` and `"1,234.5"`.
        encoding: That of texts. Default: UTF-8, or as a byte order mark says.
        header: For CSV without a header, the names of its columns.
        delimiter: For CSV, what separates the fields, if it shall not be guessed.
        skip: For CSV, the number of lines above the header, if it shall not be guessed.
        quoting: For CSV, False if quotes are ordinary characters.
        peer: The cluster; see `connect`.

    Raises BadInput, NotFound, and BadQuery if a column has no one type.
    """
    if header is not None and not isinstance(header, list | tuple):
        raise TypeError(f"header is a list of the columns' names; got {header!r:.100}")
    dialect = {"header": header, "delimiter": delimiter, "skip": skip, "quoting": quoting}
    given = {name: value for name, value in dialect.items() if value is not None}
    found = source_of(LazyCluster(peer), source, format, schema, encoding, given)
    return _reading(found, peer, schema if found.schema is None else None)


def from_items(
    items: Iterable[Any], *, schema: Columns | None = None, tasks: int = 8, peer: Peer = None
) -> Dataset:
    """A dataset of the items of a list, or of the rows of a table; they are sent with each job.

    Args:
        items: Dictionaries, other values, or a table of pyarrow, pandas or polars.
        schema: The columns and their types, which an empty list cannot show.
        tasks: Among how many tasks the items are divided, at most.
        peer: The cluster; see `connect`.
    """
    if isinstance(items, str | bytes | Mapping):
        raise TypeError(f"from_items takes a list of rows, or a table; got {items!r:.100}")
    whole: Any = copied(as_table(items)) if is_table(items) else list(map(snapshot, items))
    has_rows, known, size = isinstance(whole, list), None, ROW_BYTES * len(whole)
    with suppress(BadQuery):  # any objects may go to a function
        table = table_of(chunk_of(whole)) if has_rows else whole
        known, size = unified([table.schema] if whole or not has_rows else []), table.nbytes
    count = max(1, min(_count("tasks", tasks, 1), len(whole)))
    ends = pairwise(len(whole) * number // count for number in range(count + 1))
    step = Read(partial(decoding.items, whole), has_rows, None if has_rows else known)
    inputs = [f"raw://{start}-{end}" for start, end in ends]
    statistics = of_size(size, len(whole))
    source = Source("items", inputs, step, schema=known, is_files=False, statistics=statistics)
    return _reading(source, peer, schema)


def _reading(source: Source, peer: Peer, schema: Columns | None = None) -> Dataset:
    node = _node(source.read, source=source)
    if schema is None:
        return Dataset(node, peer, source.schema)
    return Dataset(_node(Tabulate(declared_schema(schema)), node), peer)


class Dataset:
    """Rows that are computed when an action asks for them; see `read` and `docs/datasets.md`.

    A dataset never changes: its methods return new ones. They raise BadQuery for a mistake in SQL
    or a column, at once if the columns are known. A function gets a row as a dictionary, or bare
    if its only column is `value`; it may be a `per_process`.

    The actions `write`, `collect`, `take`, `count` and `persist` wait for their job. They take
    `name`, `peer`, `show`, and the options of `Job.run` that say how a job runs, such as `cache`,
    `resume`, `memory`, `packages`, `partitions`, `max_bad_records` and `runner`.
    """

    def __init__(self, node: Node, peer: Peer, schema: pa.Schema | None = None) -> None:
        self._node, self._peer = node, peer
        self._table = node if node.is_typed else _tabulated(node, schema)

    def filter(self, condition: str | Sql | Callable[[Any], object], **resources: Any) -> Dataset:
        """The rows for which SQL, or a function, is true."""
        if callable(condition):
            return self._calling(RowFunction("filter", condition), self._node, None, resources)
        if resources:
            raise TypeError(f"only a function takes {min(resources)}=; values go into sql(...)")
        return self._then(Filter(expression(condition)))

    def select(self, /, *names: str, **columns: str | Sql) -> Dataset:
        """Only the named columns, and new ones of SQL: `select("id", total="price * amount")`."""
        results = {name: column(name) for name in _unique("select", *names, *columns)}
        results |= {name: expression(given) for name, given in columns.items()}
        return self._then(Project(results, keeps_others=False))

    def with_columns(self, /, **columns: str | Sql) -> Dataset:
        """All columns, and new ones of SQL, which replace those of their names."""
        results = {n: expression(columns[n]) for n in _unique("with_columns", *columns)}
        return self._then(Project(results, keeps_others=True))

    def map(
        self, function: Callable[[Any], Any], *, schema: Columns | None = None, **resources: Any
    ) -> Dataset:
        """What a function returns for each row: a dictionary of columns, or any other value.

        `schema` gives the types of all its columns, which are otherwise learnt as it runs.
        `resources` are `cpus`, `gpus`, `memory` and `labels`, as of a `Stage`.
        """
        return self._calling(RowFunction("map", function), self._node, schema, resources)

    def flat_map(
        self,
        function: Callable[[Any], Iterable[Any]],
        *,
        schema: Columns | None = None,
        **resources: Any,
    ) -> Dataset:
        """Like `map`, for a function that returns or yields any number of rows."""
        return self._calling(RowFunction("flat_map", function), self._node, schema, resources)

    def map_batches(
        self,
        function: Callable[[Any], Any],
        *,
        rows: int = 8192,
        format: Format = "arrow",
        schema: Columns | None = None,
        **resources: Any,
    ) -> Dataset:
        """Like `map`, for a function of so many `rows` at a time; a task's last batch has fewer.

        It gets a table of that `format`: for `numpy` a dictionary of arrays, and for `rows` a
        list. It returns or yields any of these, with any number of rows.
        """
        step = BatchFunction("map_batches", function, _format(format), _count("rows", rows, 1))
        return self._calling(step, self._table, schema, resources)

    def group_by(self, *keys: str) -> Groups:
        """The rows in groups with equal values in these columns; without any, in one group."""
        return Groups(self, _unique("group_by", *keys) if keys else ())

    def distinct(self, *keys: str, keep: str | Sql | None = None) -> Dataset:
        """One row for each value of these columns, or of all: the first in the order `keep`."""
        if keep is not None and not keys:
            raise BadQuery("keep= chooses among the rows of one key: name the key's columns")
        if keys and keep is None:
            _check_unsorted(self._node, "distinct", "pass the order as keep=")
        order = [] if keep is None else order_terms(keep)
        step = Distinct(_unique("distinct", *keys) if keys else EVERY, order, is_final=True)
        return reduce(Dataset._then, drawn_once(step), self)

    def join(
        self,
        other: Dataset,
        on: str | Sequence[str] | Mapping[str, str],
        how: Literal["inner", "left", "full", "semi", "anti"] = "inner",
        *,
        broadcast: bool | None = None,
    ) -> Dataset:
        """Each row together with those of another dataset that have equal keys.

        Args:
            other: The right side. Only keys may have the same names on both sides.
            on: The names of the keys, or a mapping from the names here to those in `other`.
            how: `left` also keeps rows of this side without a partner, and `full` those of both.
                `semi` gives the rows of this side that have one, and `anti` those that have none.
            broadcast: Whether each task gets all of `other`, which saves a shuffle; never above
                64 MiB. By default, the smaller side is broadcast if it turns out to have at most
                32 MiB. True and False also keep the join where it is written.
        """
        if how not in JOINS:
            raise BadQuery(f"unknown how={how!r:.100}: use one of {', '.join(JOINS)}")
        if broadcast and how == "full":
            raise BadQuery("a full join cannot broadcast: no task would know what has no partner")
        left = _unique("on", *([on] if isinstance(on, str) else on))
        right = tuple(column(on[key]).shown for key in left) if isinstance(on, Mapping) else left
        step = Join((left, right), how, None if broadcast is None else bool(broadcast))
        return Dataset(_node(step, self._table, self._of(other)), self._peer or other._peer)

    def union(self, *others: Dataset) -> Dataset:
        """The rows of all, duplicates too. Columns are matched by name; missing ones are null."""
        tables = [self._table, *map(self._of, others)]
        flat = (one for t in tables for one in (t.inputs if isinstance(t.step, Union) else [t]))
        peer = next((one._peer for one in (self, *others) if one._peer), None)
        return Dataset(_node(Union(), *flat), peer)

    def sort(self, *order: str | Sql) -> Dataset:
        """The rows in an order of SQL, such as `sort("n desc", "name")`; nulls come last."""
        if not order:
            raise TypeError("sort needs an order, such as 'n desc'")
        return self._then(Sort([term for given in order for term in order_terms(given)]))

    def write(
        self,
        target: str | Path,
        format: Literal["parquet", "csv", "jsonl", "text"] | None = None,
        *,
        partition_by: str | Sequence[str] | None = None,
        mode: Literal["replace", "replace_partitions", "append"] = "replace",
        **options: Any,
    ) -> Job:
        """Write the rows, and return the job that has done it.

        Args:
            target: A `tag://` or the URL of a folder, for parts; a path is one local file.
            format: By default that of the target's extension; without any, Parquet.
            partition_by: Columns whose values become folders of Parquet, as in `day=2026-01-01/`.
            mode: What the rows replace: all, the partitions that get rows, or nothing.
            options: Those of all actions.
        """
        _note_draws(self._table)
        return write(self._table, self._peer, str(target), format, partition_by, mode, options)

    def collect(self, **options: Any) -> Rows:
        """Compute all rows, to iterate over them or to get pandas, polars or Arrow."""
        _note_draws(self._table)
        return self._collected(self._table, options)

    def take(self, count: int, **options: Any) -> list[Any]:
        """The first rows. It reads as few files as it can, and after `sort` sorts only the best."""
        if not (count := _count("count", count, 0)):
            return []
        _note_draws(self._table)
        root = _node(Limit(count), self._node)
        if not root.is_typed:
            root = _tabulated(root, self._table.schema)
        for some in _on_first_files(root, LazyCluster(options.get("peer") or self._peer)):
            try:
                rows = list(islice(self._collected(some, options), count))
            except BadQuery:
                if not any(_follows_learning(node) for node in walk(some)):
                    raise
            else:  # else a column may be only in later files
                if len(rows) == count:
                    return rows
        return list(islice(self._collected(root, options), count))

    def count(self, **options: Any) -> int:
        """The number of rows."""
        (count,) = self.group_by().agg(value="count(*)").collect(**options)
        return int(count)

    def persist(self, **options: Any) -> Dataset:
        """Compute the rows now, and return a dataset that reads them, until their job is purged."""
        _note_draws(self._table)
        result = Run(self._peer, options).result(self._table)
        return _reading(result.source(), options.get("peer") or self._peer)

    def explain(self) -> str:
        """Describe the stages of `collect`, with their steps and columns. It runs nothing."""
        return _Text(explained(self._table, LazyCluster(self._peer)))

    def __repr__(self) -> str:
        if (schema := self._table.schema) is None:
            return "<Dataset: its columns are known when it has run>"
        columns = (f"{name} {schema.field(name).type}" for name in names_of(schema))
        return f"<Dataset: {', '.join(columns) or 'no columns'}>"

    def __bool__(self) -> NoReturn:
        raise TypeError("a dataset has not been computed: call count(), take(n) or collect()")

    __len__ = __iter__ = __bool__

    def _then(self, step: Step) -> Dataset:
        return Dataset(_node(step, self._table), self._peer)

    def _calling(
        self, step: Function, given: Node, schema: Columns | None, resources: Mapping[str, Any]
    ) -> Dataset:
        if not callable(step.function) or not accepts(step.function, ["row"]):
            raise TypeError(
                f"{step.method} takes a function of one argument; got {step.function!r:.100}"
            )
        for name in resources.keys() - set(RESOURCES):
            raise TypeError(f"{step.method} has no argument {name!r}")
        resources = {name: value for name, value in resources.items() if value is not None}
        try:
            check_not_async(step.method, step.function)
            checked_resources(resources)
        except BadOption as error:
            raise BadJob(str(error)) from None
        node = _node(step, given, resources=resources)
        if schema is not None:
            node = _node(Tabulate(declared_schema(schema), is_strict=True), node)
        is_filter = step.method == "filter"
        return Dataset(node, self._peer, self._table.schema if is_filter else None)

    def _collected(self, root: Node, options: Mapping[str, Any]) -> Rows:
        result = Run(self._peer, options).result(root)
        return Rows(result.urls, result.schema, result.job)

    @staticmethod
    def _of(other: Dataset) -> Node:
        if not isinstance(other, Dataset):
            raise TypeError(f"expected a dataset, as of read or from_items; got {other!r:.100}")
        return other._table


class Groups:
    """What `Dataset.group_by` returns. Nulls are one group, and NaN is another."""

    def __init__(self, rows: Dataset, keys: tuple[str, ...]) -> None:
        self._rows, self._keys = rows, keys

    def agg(self, /, **columns: str | Sql) -> Dataset:
        """A row for each group: its keys, and aggregates of SQL, as in `agg(n="count(*)")`."""
        _unique("agg", *self._keys, *_unique("agg", *columns))
        results = {name: expression(given, aggregates=True) for name, given in columns.items()}
        aggregated = self._rows._then(Aggregate(self._keys, results, None))
        if divided(tuple(results.values())) is None:
            _check_unsorted(self._rows._node, "agg", "give it its own, as in first(x order by t)")
        return aggregated

    def map_groups(
        self,
        function: Callable[[Any], Any],
        *,
        format: Format = "arrow",
        schema: Columns | None = None,
        **resources: Any,
    ) -> Dataset:
        """Like `Dataset.map_batches`, with all rows of one group in each batch, in any order."""
        _check_unsorted(self._rows._node, "map_groups", "sort within the function")
        step = BatchFunction("map_groups", function, _format(format))
        grouped = _node(Group(self._keys), self._rows._table)
        return self._rows._calling(step, grouped, schema, resources)


class _Text(str):
    """Lines that a prompt or a notebook shows as lines."""

    __repr__ = str.__str__


def _node(step: Step, *inputs: Node, **fields: Any) -> Node:
    depth = max((one.depth for one in inputs), default=0)
    if depth >= STEPS_MAX and not isinstance(step, Tabulate | Limit | Settle):
        raise BadQuery(
            f"a dataset can have {STEPS_MAX} steps after one another: make several columns in one "
            "call, or persist() it on the way"
        )
    return node_of(step, *inputs, **fields)


def _tabulated(rows: Node, schema: pa.Schema | None) -> Node:
    """Give rows a schema: this one, or one that is learnt."""
    if schema is None and rows.gives_rows and any(map(_has_json, walk(rows))):
        return _node(Settle(), _node(Tabulate(is_irregular=True), rows))
    return _node(Tabulate(schema), rows)


def _has_json(node: Node) -> bool:
    if node.schema is not None:
        return any(map(has_json, node.schema.types))
    return node.source is not None and node.source.reader is json_reader


def _follows_learning(node: Node) -> bool:
    """Whether a step may fail only because a column is in no file that was read."""
    is_sql = isinstance(node.step, SqlStep)
    return is_sql and (has_unseen(node) or any(one.is_learning for one in walk(node)))


def _note_draws(root: Node) -> None:
    """Warn of a random step that an earlier action has run, too."""
    for node in walk(root):
        for one in node.step.expressions if isinstance(node.step, SqlStep) else ():
            if one.is_random and node in _DRAWN:
                warn(
                    f"{one.shown} is random, and each action that computes it draws anew. To get "
                    "the same rows again, call persist() after that step, and use its result"
                )
                break
        _DRAWN.add(node)


def _check_unsorted(node: Node, method: str, remedy: str) -> None:
    """Refuse what pandas would do in the order of a sort, and may seem right on little data."""
    while len(node.inputs) == 1 and node.step.shuffle_keys(0) is None:
        node = node.inputs[0]
    if isinstance(node.step, Sort):
        raise BadQuery(f"{method} would not see the order of a sort: leave that out, and {remedy}")


def _on_first_files(root: Node, cluster: LazyCluster) -> Iterable[Node]:
    """Yield a query without a shuffle on ever more of its files, but not on all."""
    read, *later = walk(root)
    if any(len(one.inputs) != 1 or one.step.shuffle_keys(0) is not None for one in later):
        return
    source, count = read.source, 1
    assert source is not None
    while True:
        inputs = source.inputs[: count + 1]
        if source.is_files:
            inputs = [file.given for file in files_of(cluster, source.inputs, count + 1)]
        if len(inputs) <= count:
            return
        yield _with_source(root, replace(source, inputs=inputs[:count]))
        count *= TAKE_GROWTH


def _with_source(root: Node, source: Source) -> Node:
    return rewritten(
        root, lambda n, inputs: n.over(*inputs) if inputs else replace(n, source=source)
    )


def _unique(method: str, *names: str) -> tuple[str, ...]:
    if not names:
        raise TypeError(f"{method} needs at least one column")
    if len(lowered(column(name).shown for name in names)) < len(names):
        raise BadQuery(f"{method} names a column twice: {', '.join(names)}")
    return names


def _count(name: str, value: int, least: int) -> int:
    if (count := operator.index(value)) < least:
        raise ValueError(f"{name} must be {least} or more; got {value}")
    return count


def _format(name: str) -> str:
    if name not in FORMATS:
        raise BadQuery(f"unknown format {name!r}: use one of {', '.join(FORMATS)}")
    return name
