"""`read` and `Dataset`: each method checks its arguments and adds steps. Next: `plan/nodes.py`."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import cached_property, partial, reduce
from inspect import isasyncgenfunction
from itertools import islice, pairwise
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal, NoReturn
from weakref import WeakSet

import pyarrow as pa

from peerdisco.client.call_limits import limits_of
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
from peerdisco.dataflow.remembered import remembered_rows, shown_rows
from peerdisco.dataflow.snapshot_records import copied as snapshot
from peerdisco.dataset.arguments import (
    Format,
    Names,
    Result,
    counted,
    draws_of,
    join_of,
    known_format,
    spread,
    unique,
    with_constants,
)
from peerdisco.dataset.execution.running import Run, explained, with_listings, with_sources
from peerdisco.dataset.habits import DATASET_WAYS, GROUPS_WAYS, refuse_attribute, showing_ways
from peerdisco.dataset.plan.binding import node_of
from peerdisco.dataset.plan.nodes import Node, has_unseen, is_from_csv, rewritten, walk
from peerdisco.dataset.plan.order import break_ties, check_sort_lasts, limited
from peerdisco.dataset.plan.python_steps import (
    BatchFunction,
    Draw,
    Function,
    Limit,
    Read,
    RowFunction,
    Settle,
    Tabulate,
    Union,
)
from peerdisco.dataset.plan.reshaping import Drop, Rename, Unnest
from peerdisco.dataset.plan.sampling import independent, reading_sample, sampled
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
    drawn_once,
)
from peerdisco.dataset.plan.windows import filtered, projected
from peerdisco.dataset.results import Rows
from peerdisco.dataset.sources import decoding
from peerdisco.dataset.sources.declared import Columns, declared_schema, types_of
from peerdisco.dataset.sources.filenames import with_filename
from peerdisco.dataset.sources.files import files_of
from peerdisco.dataset.sources.json_lines import is_json
from peerdisco.dataset.sources.reading import remembered_source, source_of
from peerdisco.dataset.sources.source import Source
from peerdisco.dataset.sources.statistics import ROW_BYTES, of_size
from peerdisco.dataset.sql.engine import quoted
from peerdisco.dataset.sql.expressions import (
    Expression,
    Sql,
    column,
    divided,
    expression,
    order_terms,
)
from peerdisco.dataset.summary import Cells, Summary, summary_of
from peerdisco.dataset.tables.rows import chunk_of, table_of
from peerdisco.dataset.tables.schemas import HIDDEN, UNKNOWN, lowered, names_of, unified, visible
from peerdisco.dataset.writes.request import DEFAULT_MODE, checked_request
from peerdisco.dataset.writes.writing import write
from peerdisco.errors import BadQuery
from peerdisco.spec.asynchrony import defined
from peerdisco.spec.call_options import CALL_OPTIONS
from peerdisco.spec.job_options import BadOption
from peerdisco.spec.option_checks import check_not_async

RESOURCES = ("cpus", "gpus", "memory", "labels")
STEPS_MAX = 100
"""The most steps after one another; each nests the SQL and the calls of a task deeper."""
TAKE_GROWTH = 8
"""`take` tries this many times more files each time."""

_IN_SQL = 'columns are named in SQL, as in select("a") or filter("a > 1")'

_DRAWN: WeakSet[Node] = WeakSet()
"""The steps that an action has run."""


def read(
    source: Input | Iterable[Input],
    format: Literal["text", "csv", "json", "jsonl", "parquet", "files"] | None = None,
    *,
    schema: Columns | None = None,
    encoding: str | None = None,
    header: Sequence[str] | Literal[True] | None = None,
    delimiter: str | None = None,
    skip: int | None = None,
    quoting: bool | None = None,
    filename: bool | str = False,
    version: int | None = None,
    peer: Peer = None,
) -> Dataset:
    """A dataset of the rows in some files. It reads only their headers, and a sample of CSV.

    Args:
        source: Any input of a job, or a list: files, patterns, folders of Parquet, tags, URLs.
        format: By default, what the names of the files say. `text` has the column `value`, and
            `files` a row for each file, with `name` and `content`. `json` reads JSON lines or
            one array of objects, and `jsonl` always one row from each line.
        schema: Types by column, such as `{"zip": str, "price": "decimal(9, 2)"}`. For CSV and
            Parquet they replace those found; for JSON they are all columns to read. CSV also
            takes spellings: a pattern like `"%d/%m/%Y"`, or `"1.234,5"` and `"1,234.5"`.
        encoding: That of texts. Default: UTF-8, or as a byte order mark says.
        header: For CSV without a header, the names of its columns. True says that its first line
            has them, or that after `skip`.
        delimiter: For CSV, what separates the fields, if it shall not be guessed.
        skip: For CSV, the number of lines above the header, if it shall not be guessed.
        quoting: For CSV, False if quotes are ordinary characters.
        filename: True adds the column `filename`, with the path, URL or stored name of each row's
            file. A string is another name for that column.
        version: An earlier version of a tag, as `peerdisco ddfs history` lists them.
        peer: The cluster; see `connect`.

    Raises BadInput, NotFound, and BadQuery if a column has no one type.
    """
    if header is not None and header is not True and not isinstance(header, list | tuple):
        raise TypeError(f"header is a list of the columns' names, or True; got {header!r:.100}")
    dialect = {"header": header, "delimiter": delimiter, "skip": skip, "quoting": quoting}
    given = {name: value for name, value in dialect.items() if value is not None}
    found = None if format or version is not None else remembered_source(source, peer)
    if found and filename:
        raise BadQuery(f"{found.name} holds remembered results, not files: leave out filename=")

    def find(columns: Columns | None) -> Source:
        files = source_of(LazyCluster(peer), source, format, columns, encoding, given, version)
        return with_filename(files, filename) if filename else files

    def with_strings(names: Sequence[str]) -> Source:
        return find({**dict.fromkeys(names, str), **types_of(schema or {})})

    source = list(source) if isinstance(source, Iterator) else source
    found = found or find(schema)
    if found.is_from_csv:
        found = replace(found, with_strings=with_strings)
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
    count = max(1, min(counted("tasks", tasks, 1), len(whole)))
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

    The actions `write`, `collect`, `take`, `count`, `describe` and `persist` wait for their job.
    They take `name`, `peer`, `show`, and the options of `Job.run` that say how a job runs, such as
    `cache`, `resume`, `memory`, `packages`, `partitions`, `max_bad_records` and `runner`.
    """

    def __init__(self, node: Node, peer: Peer, schema: pa.Schema | None = None) -> None:
        self._node, self._peer = node, peer
        self._table = node if node.is_typed else _tabulated(node, schema)

    def filter(self, condition: str | Sql | Callable[[Any], object], **resources: Any) -> Dataset:
        """The rows for which SQL, or a function, is true. A window in SQL sees all rows."""
        if callable(condition):
            return self._calling(RowFunction("filter", condition), self._node, None, resources)
        if resources:
            raise TypeError(f"only a function takes {min(resources)}=; values go into sql(...)")
        return Dataset(filtered(_shallow(self._table), condition), self._peer)

    def select(self, /, *names: Names, **columns: Result) -> Dataset:
        """Only the named columns, and new ones of SQL: `select("id", total="price * amount")`."""
        results = {**dict.fromkeys(unique("select", *names, *columns)), **with_constants(columns)}
        return Dataset(projected(_shallow(self._table), results, keeps_others=False), self._peer)

    def with_columns(self, /, **columns: Result) -> Dataset:
        """All columns, and new ones of SQL, which replace those of their names."""
        unique("with_columns", *columns)
        node = projected(_shallow(self._table), with_constants(columns), keeps_others=True)
        return Dataset(node, self._peer)

    def rename(self, olds: Mapping[str, str] | None = None, /, **names: str) -> Dataset:
        """Give columns new names: `rename(new="old")`, or as in pandas `rename({"old": "new"})`."""
        if isinstance(given := names.get("columns"), Mapping) and not olds:
            return self.rename(given)
        if not isinstance(olds or {}, Mapping):
            raise TypeError(f'rename takes names as in rename(new="old"); got {olds!r:.100}')
        pairs = [*((new, old) for old, new in (olds or {}).items()), *names.items()]
        new, old = (unique("rename", *(pair[side] for pair in pairs)) for side in (0, 1))
        if self._table.names >= lowered(new) and self._table.names.isdisjoint(lowered(old)):
            raise BadQuery(f'there is no column {old[0]!r}: the new name is first, as in new="old"')
        return self._then(Rename(dict(zip(new, old, strict=True))))

    @showing_ways
    def drop(self, *names: Names) -> Dataset:
        """All columns but these."""
        step = Drop(unique("drop", *names))
        node = _node(step, self._table)
        return Dataset(replace(node, step=replace(step, is_checked=_is_known(node))), self._peer)

    def unnest(self, name: str) -> Dataset:
        """A row for each item of a column of lists, or a column for each field of one of structs.

        A row whose list is empty or null is left out.
        """
        return self._then(Unnest(column(name).shown))

    def limit(self, count: int, offset: int = 0) -> Dataset:
        """The first rows after `offset` others: the same in every action, also among ties."""
        count, offset = counted("count", count, 0), counted("offset", offset, 0)
        node = limited(_shallow(self._node), self._table, count, offset)
        return Dataset(node, self._peer, self._table.schema)

    @showing_ways
    def sample(self, fraction: float, *, seed: int | None = None) -> Dataset:
        """About this share of the rows: the same in every action, whatever its number of tasks.

        With a `seed`, also in every program that reads the same files by the same names, which
        `cache` and `resume` need.
        """
        (draw,) = draws_of([fraction], seed)
        return self._drawn(draw)

    @showing_ways
    def split(self, *fractions: float, seed: int | None = None) -> tuple[Dataset, ...]:
        """Samples with these shares, which add up to 1; each row is in exactly one of them."""
        if not math.isclose(total := float(sum(fractions := spread(fractions))), 1):
            raise ValueError(f"the shares must add up to 1, as in split(0.8, 0.2); got {total:g}")
        return tuple(map(self._drawn, draws_of(fractions, seed)))

    def map(
        self, function: Callable[[Any], Any], *, schema: Columns | None = None, **resources: Any
    ) -> Dataset:
        """What a function returns for each row: a dictionary of columns, or any other value.

        `schema` gives the types of all its columns, which are otherwise learnt as it runs.
        `resources` are `cpus`, `gpus`, `memory` and `labels`, as of a `Stage`. The function may be
        an `async def`; `concurrency`, `rate`, `remember`, `max_calls` and `accept_remembered` are
        as for `peerdisco.map`. With `batch_size=N`, the function receives a list of up to N rows,
        and returns a list of the same length.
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
        step = BatchFunction(
            "map_batches", function, known_format(format), counted("rows", rows, 1)
        )
        return self._calling(step, self._table, schema, resources)

    def group_by(self, /, *keys: Names, **named: Result) -> Groups:
        """The rows in groups with equal values: `group_by("shop", day="t::date")`.

        Without any key, all are in one group.
        """
        if (keys := spread(keys)) or named:
            unique("group_by", *keys, *named)
        return Groups(self, spread(keys), with_constants(named))

    @showing_ways
    def distinct(self, *keys: Names, keep: str | Sql | None = None) -> Dataset:
        """One row for each value of these columns, or of all: the first in the order `keep`.

        Among ties, it keeps the first row of the input; if the rows have no order, their values
        decide. So every action keeps the same rows.
        """
        keys = spread(keys)
        if keep is not None and not keys:
            raise BadQuery("keep= chooses among the rows of one key: name the key's columns")
        if keys and keep is None:
            _check_unsorted(self._node, "distinct", "pass the order as keep=")
        order = [] if keep is None else order_terms(keep)
        if not keys:
            return self._then(Distinct(EVERY, order, is_final=True))
        names = unique("distinct", *keys)
        rows, ties = break_ties(self._table, names)
        step = Distinct(names, order, is_final=True, ties=ties)
        return reduce(Dataset._then, drawn_once(step), Dataset(rows, self._peer))

    @showing_ways
    def join(
        self,
        other: Dataset,
        on: Names | Mapping[str, str] | None = None,
        how: Literal["inner", "left", "right", "full", "semi", "anti", "cross"] = "inner",
        *,
        broadcast: bool | None = None,
        suffix: str = "",
        where: str | Sql | None = None,
        asof: str | Mapping[str, str] | None = None,
    ) -> Dataset:
        """Each row together with those of another dataset that have equal keys.

        Args:
            other: The right side. Without `suffix`, only keys may have the same names on both.
            on: The names of the keys, or a mapping from the names here to those in `other`.
            how: `left` also keeps rows of this side without a partner, `right` those of the other,
                and `full` both. `semi` gives the rows of this side that have one, and `anti` those
                that have none. `cross` has no keys, and pairs all rows.
            broadcast: Whether each task gets all of `other` (in a right join, of this side), which
                saves a shuffle; never above 64 MiB. By default, the smaller side is broadcast if it
                turns out to have at most 32 MiB. True and False also keep the join where it is.
            suffix: Added to the names in `other` that this side has too, such as `"_r"`.
            where: SQL over the joined columns that must also hold for two rows to be partners.
            asof: A column, or a mapping as for `on`. A row's only partner is the latest at or
                before it; of several, that with the greatest values. For inner and left joins.
        """
        step = join_of(on, how, broadcast, suffix, where, asof)
        return Dataset(_node(step, self._table, self._of(other)), self._peer or other._peer)

    def union(self, *others: Dataset) -> Dataset:
        """The rows of all, duplicates too. Columns are matched by name; missing ones are null."""
        tables = [self._table, *map(self._of, others := spread(others))]
        flat = (one for t in tables for one in (t.inputs if isinstance(t.step, Union) else [t]))
        peer = next((one._peer for one in (self, *others) if one._peer), None)
        return Dataset(_node(Union(), *flat), peer)

    @showing_ways
    def sort(self, *order: Names | Sql) -> Dataset:
        """The rows in an order of SQL, such as `sort("n desc", "name")`; nulls come last."""
        if not (terms := [term for given in spread(order) for term in self._terms(given)]):
            raise TypeError("sort needs an order, such as 'n desc'")
        return self._then(Sort(terms))

    def write(
        self,
        target: str | Path,
        format: Literal["parquet", "csv", "jsonl", "text"] | None = None,
        *,
        partition_by: str | Sequence[str] | None = None,
        mode: Literal["replace", "replace_partitions", "append", "upsert"] = DEFAULT_MODE,
        key: str | Sequence[str] | None = None,
        replace_where: str | Sql | None = None,
        evolve_schema: bool = False,
        **options: Any,
    ) -> Job:
        """Write the rows, and return the job that has done it.

        Args:
            target: A `tag://` or the URL of a folder, for parts; a path is one local file.
            format: By default that of the target's extension; without any, Parquet.
            partition_by: Columns whose values become folders of Parquet, as in `day=2026-01-01/`.
            mode: What the rows replace: everything (`replace`), the partitions that receive rows
                (`replace_partitions`), nothing (`append`), or the rows with their keys (`upsert`).
            key: For an upsert, the columns that identify a row in the whole table.
            replace_where: A SQL condition. The write replaces only the rows that match it, and all
                new rows must match it. With no new rows, it deletes the matching rows.
            evolve_schema: Whether the write may add columns and struct fields, and widen types.
            options: Those of all actions.

        Raises WriteConflict, and changes nothing, if a concurrent write would otherwise be lost.
        """
        _note_draws(self._table)
        request = checked_request(
            str(target), format, partition_by, mode, key, replace_where, evolve_schema
        )
        return write(self._table, self._peer, request, options)

    def collect(self, **options: Any) -> Rows:
        """Compute all rows, to iterate over them or to get pandas, polars or Arrow."""
        _note_draws(self._table)
        return _collected(Run(self._peer, options), self._table)

    def take(self, count: int, **options: Any) -> list[Any]:
        """The first rows. It reads as few files as it can, and after `sort` sorts only the best."""
        if not (count := counted("count", count, 0)):
            return []
        check_sort_lasts(self._node, "take", Window)
        _note_draws(self._table)
        root = _node(Limit(count), self._node)
        if not root.is_typed:
            root = _tabulated(root, self._table.schema)
        run = Run(self._peer, options)
        for some in _on_first_files(root, run.cluster):
            try:
                rows = list(islice(_collected(run, some), count))
            except BadQuery:
                if not any(_follows_learning(node) for node in walk(some)):
                    raise
            else:  # else a column may be only in later files
                if len(rows) == count:
                    return rows
        return list(islice(_collected(run, root), count))

    def count(self, **options: Any) -> int:
        """The number of rows."""
        (count,) = self.group_by().agg(value="count(*)").collect(**options)
        return int(count)

    def persist(self, **options: Any) -> Dataset:
        """Compute the rows now, and return a dataset that reads them, until their job is purged."""
        _note_draws(self._table)
        run = Run(self._peer, options)
        query, listings = with_listings(self._table, run.cluster, None)
        source = replace(
            run.result(query).source(), listings=listings, is_from_csv=is_from_csv(query)
        )
        return _reading(source, options.get("peer") or self._peer)

    def describe(self, **options: Any) -> Summary:
        """For each column its `type`, its `count` of values, `nulls`, `distinct`, `min` and `max`.

        All are exact, from one pass. The extremes are texts, and None for lists and structs.
        """
        return summary_of(self._then(Cells()), options)

    @cached_property
    def schema(self) -> pa.Schema:
        """The columns with their types. If these must be learnt from the rows, that runs a job."""
        if (known := self._table.schema) is None:
            for paid in (node.limits for node in walk(self._node)):
                if paid and not paid.remember:
                    raise BadQuery(
                        f"learning the columns would call {paid.function} for every row, and drop "
                        "the results. Keep them with remember= or persist(), or name the columns "
                        "with schema= in the last step that has a function"
                    )
            return self.filter("false").collect().schema
        return visible(known) if names_of(known) else pa.schema([])

    @property
    def columns(self) -> list[str]:
        """The names of `schema`."""
        return list(self.schema.names)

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

    if not TYPE_CHECKING:  # which would take every name for an attribute

        def __getattr__(self, name: str) -> NoReturn:
            is_column = name.lower() in vars(self).get("_table", Node(Step())).names
            refuse_attribute(self, name, DATASET_WAYS, f": {_IN_SQL}" * is_column)

        def __getitem__(self, _key: object) -> NoReturn:
            raise TypeError(f"a dataset takes no []: {_IN_SQL}, and limit(10) gives rows")

    def _terms(self, given: str | Sql) -> list[Expression]:
        try:
            return order_terms(given)
        except BadQuery:
            if not (isinstance(given, str) and given.lower() in self._table.names):
                raise
        return order_terms(quoted(given))

    def _drawn(self, draw: Draw) -> Dataset:
        draw, source = independent(draw, self._table), self._node.source
        if source is not None and not source.is_files:  # items may be any objects
            return Dataset(reading_sample(self._node, draw), self._peer, source.schema)
        made = Dataset(sampled(_shallow(self._table), draw), self._peer)
        if is_json(source):  # functions get its lines as they are
            made._node = reading_sample(self._node, draw)
        return made

    def _then(self, step: Step) -> Dataset:
        return Dataset(_node(step, self._table), self._peer)

    def _calling(
        self, step: Function, given: Node, schema: Columns | None, resources: Mapping[str, Any]
    ) -> Dataset:
        if not callable(step.function) or not accepts(step.function, ["row"]):
            raise TypeError(
                f"{step.method} takes a function of one argument; got {step.function!r:.100}"
            )
        is_by_row = isinstance(step, RowFunction)
        known = {*RESOURCES, *(CALL_OPTIONS if is_by_row else ())}
        if step.method == "map":
            known.add("batch_size")
        for name in sorted(resources.keys() - known):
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
        node = _node(step, given, resources=resources, limits=limits)
        if schema is not None:
            node = _node(Tabulate(declared_schema(schema), is_strict=True), node)
        is_filter = step.method == "filter"
        return Dataset(node, self._peer, self._table.schema if is_filter else None)

    @staticmethod
    def _of(other: Dataset) -> Node:
        if not isinstance(other, Dataset):
            raise TypeError(f"expected a dataset, as of read or from_items; got {other!r:.100}")
        return other._table


class Groups:
    """What `Dataset.group_by` returns. Nulls are one group, and NaN is another."""

    def __init__(
        self, rows: Dataset, keys: tuple[str, ...], named: Mapping[str, str | Sql] | None = None
    ) -> None:
        self._rows, self._keys = rows, keys
        self._named = {name: expression(one) for name, one in (named or {}).items()}
        self._keyed = rows._then(Project(self._named, keeps_others=True)) if named else rows

    def agg(self, /, **columns: Result) -> Dataset:
        """A row for each group: its keys, and aggregates of SQL, as in `agg(n="count(*)")`."""
        keys = (*self._keys, *self._named)
        unique("agg", *keys, *unique("agg", *columns))
        given = with_constants(columns).items()
        results = {name: expression(one, aggregates=True) for name, one in given}
        rows = self._rows._table
        if not self._named or (_is_known(rows) and rows.names.isdisjoint(lowered(self._named))):
            aggregated = self._keyed._then(Aggregate(keys, results, None))
        else:
            aggregated = self._beside_columns(results)
        if divided(tuple(results.values())) is None:
            _check_unsorted(self._rows._node, "agg", "give it its own, as in first(x order by t)")
        return aggregated

    def _beside_columns(self, results: Mapping[str, Expression]) -> Dataset:
        """As in SQL, a key does not replace the column of its name that aggregates see."""
        hidden = {HIDDEN + name: one for name, one in self._named.items()}
        shown = {name: replace(column(HIDDEN + name), shown=name) for name in self._named}
        steps = (
            Project(hidden, keeps_others=True),
            Aggregate((*self._keys, *hidden), {**shown, **results}, None),
            Project({}, True, tuple(hidden)),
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
        """Like `Dataset.map_batches`, with all rows of one group in each batch, in any order."""
        _check_unsorted(self._rows._node, "map_groups", "sort within the function")
        step = BatchFunction("map_groups", function, known_format(format))
        grouped = _node(Group((*self._keys, *self._named)), self._keyed._table)
        return self._rows._calling(step, grouped, schema, resources)

    if not TYPE_CHECKING:

        def __getattr__(self, name: str) -> NoReturn:
            refuse_attribute(self, name, GROUPS_WAYS, "")

        def __getitem__(self, _key: object) -> NoReturn:
            raise TypeError('groups take no []: name the column in SQL, as in agg(n="sum(x)")')


class _Text(str):
    """Lines that a prompt or a notebook shows as lines."""

    __repr__ = str.__str__


def _collected(run: Run, root: Node) -> Rows:
    result = run.result(root)
    return Rows(result.urls, result.schema, result.job)


def _node(step: Step, *inputs: Node, **fields: Any) -> Node:
    is_free = isinstance(step, Tabulate | Limit | Settle)
    return node_of(step, *(inputs if is_free else map(_shallow, inputs)), **fields)


def _shallow(node: Node) -> Node:
    """A node that may have one more step."""
    if node.depth >= STEPS_MAX:
        raise BadQuery(
            f"a dataset can have {STEPS_MAX} steps after one another: make several columns in one "
            "call, or persist() it on the way"
        )
    return node


def _is_known(node: Node) -> bool:
    return node.schema is not None and UNKNOWN not in node.names


def _tabulated(rows: Node, schema: pa.Schema | None) -> Node:
    """Give rows a schema: this one, or one that is learnt."""
    nodes = list(walk(rows))
    has_function = any(isinstance(node.step, RowFunction) for node in nodes)
    if schema is None and any(map(_reads_remembered, nodes)) and not has_function:
        rows = rewritten(rows, _with_shown_rows)  # a function gets the objects themselves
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
    assert read.source is not None
    source, count = read.source.listed(cluster), 1
    while True:
        inputs = source.inputs[: count + 1]
        if source.is_files:
            inputs = [file.given for file in files_of(cluster, source.inputs, count + 1)]
        if len(inputs) <= count:
            return
        yield _with_inputs(root, inputs[:count])
        count *= TAKE_GROWTH


def _with_inputs(root: Node, inputs: Sequence[Input]) -> Node:
    return with_sources(root, lambda source: replace(source, inputs=inputs))
