"""The steps of a query that are not SQL: reading, the user's functions, and moving rows."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from functools import partial
from itertools import chain, groupby, islice, pairwise
from operator import itemgetter
from typing import Any

import pyarrow as pa
from pyarrow import compute

from peerdisco.dataflow.errors import shown
from peerdisco.dataflow.snapshot_records import copied
from peerdisco.dataset.csv_types import Guess
from peerdisco.dataset.engine import BATCH_ROWS
from peerdisco.dataset.rows import FORMATS, concatenated, in_tables, returned_tables, table_of
from peerdisco.dataset.schemas import Wanted, conformed, empty, names_of, narrowed
from peerdisco.dataset.steps import KEY, Keys, Partitioning, Step, lowered
from peerdisco.errors import BadQuery
from peerdisco.functions.bad_records import are_allowed
from peerdisco.functions.task import Task
from peerdisco.program.per_process import built

Reject = Callable[[Exception, Any], None]
"""Sets a row or a table aside as a bad record, or raises the error."""
Decode = Callable[[Iterator[Any]], Iterable[Any]]
"""Makes rows or tables of a task's entries."""


@dataclass(frozen=True)
class Read(Step):
    """The task's side of a source. It names no file, so that the cache survives new ones."""

    decode: Decode
    gives_rows: bool
    schema: pa.Schema | None = None
    guess: Guess | None = None


@dataclass(frozen=True)
class Broadcast(Step):
    """A table that is sent with the job, as a stream of Arrow."""

    schema: pa.Schema
    data: bytes


@dataclass(frozen=True)
class Function(Step):
    """A step that calls a function of the user; `method` is that of the dataset."""

    method: str
    function: Callable[..., Any]

    def __str__(self) -> str:
        function = getattr(self.function, "func", self.function)
        return f"{self.method} {getattr(function, '__name__', type(function).__name__)}"

    def needs(self, _side: int, _wanted: Wanted) -> Wanted:
        return None


@dataclass(frozen=True)
class RowFunction(Function):
    """`map`, `flat_map` or `filter`."""

    def apply(self, rows: Iterable[Any], reject: Reject) -> Iterator[Any]:
        function = built(self.function)
        if self.method == "map":
            return _calls(function, rows, reject)
        if self.method == "filter":
            return chain.from_iterable(
                _calls(lambda row: [row] * bool(function(row)), rows, reject)
            )
        return chain.from_iterable(_flat_calls(function, rows, reject))

    def of_tables(
        self, tables: Iterable[Any], rows_of: Callable[[Any], Iterator[Any]], reject: Reject
    ) -> Iterator[pa.Table]:
        """Filter tables themselves: rows that went through Python would not show all types."""
        function, count = built(self.function), 1

        def is_kept(row: Any) -> bool:
            try:
                return bool(function(row))
            except Exception as error:
                reject(error, row)
                return False

        for table in tables:
            verdicts, start = map(is_kept, rows_of(table)), 0
            while mask := list(islice(verdicts, count)):  # few at first, for `take`
                yield table.slice(start, len(mask)).filter(mask)
                start, count = start + len(mask), min(2 * count, BATCH_ROWS)


def _calls(function: Callable[[Any], Any], rows: Iterable[Any], reject: Reject) -> Iterator[Any]:
    for row in rows:
        try:
            yield function(row)
        except Exception as error:
            reject(error, row)


def _flat_calls(
    function: Callable[[Any], Any], rows: Iterable[Any], reject: Reject
) -> Iterator[Iterable[Any]]:
    for row in rows:
        try:
            made = function(row)
        except Exception as error:
            reject(error, row)
            continue
        if type(made) is list:
            yield made
        elif isinstance(made, str | bytes | Mapping) or not isinstance(made, Iterable):
            raise BadQuery(f"flat_map needs a list or a generator of rows; got {shown(made)}")
        else:
            yield _all_or_none(made, row, reject)


def _all_or_none(made: Iterable[Any], row: Any, reject: Reject) -> Iterator[Any]:
    try:
        yield from [copied(one) for one in made] if are_allowed() else made
    except Exception as error:
        reject(error, row)


@dataclass(frozen=True)
class BatchFunction(Function):
    """`map_batches`, or without a number of `rows`, `map_groups`."""

    format: str
    rows: int | None = None

    def apply(self, tables: Iterable[pa.Table], reject: Reject) -> Iterator[pa.Table]:
        tables = (table.select(names_of(table.schema)) for table in tables if len(table))
        for batch in _groups(tables) if self.rows is None else _batches(tables, self.rows):
            yield from self._call(batch, reject)

    def _call(self, batch: pa.Table, reject: Reject) -> Iterator[pa.Table]:
        function, given = built(self.function), FORMATS[self.format](batch)
        counts = Task.unasked.counts if Task.unasked else {}
        counted = dict(counts)
        try:
            made = returned_tables(function(given))
            yield from list(made) if are_allowed() else made
            return
        except BadQuery:
            raise
        except Exception as error:
            if isinstance(error, AttributeError) and error.obj is given:
                error.add_note(f"It gets format={self.format!r}, of {', '.join(FORMATS)}.")
            if self.rows is None or len(batch) == 1 or not are_allowed():
                reject(error, batch)
                return
        # Only the bad rows are lost, so that the result does not depend on the size of batches.
        counts.clear()
        counts.update(counted)
        yield from self._call(batch[: len(batch) // 2], reject)
        yield from self._call(batch[len(batch) // 2 :], reject)


def _batches(tables: Iterable[pa.Table], rows: int) -> Iterator[pa.Table]:
    held: list[pa.Table] = []
    count = 0
    for table in tables:
        held.append(table)
        if (count := count + len(table)) >= rows:
            whole, end = concatenated(held), count - count % rows
            yield from (whole.slice(start, rows) for start in range(0, end, rows))
            held, count = [whole[end:]], count - end
    if count:
        yield concatenated(held)


def _groups(tables: Iterable[pa.Table]) -> Iterator[pa.Table]:
    for _, runs in groupby(chain.from_iterable(map(_runs, tables)), itemgetter(0)):
        yield concatenated([run for _, run in runs])


def _runs(table: pa.Table) -> Iterator[tuple[bytes, pa.Table]]:
    runs, rest = compute.run_end_encode(table[KEY].combine_chunks()), table.drop_columns(KEY)
    places = pairwise([0, *runs.run_ends.to_pylist()])
    return zip(runs.values.to_pylist(), (rest[start:end] for start, end in places), strict=True)


@dataclass(frozen=True)
class Tabulate(Step):
    """Gives rows, or tables of any types, one schema.

    Without a given `schema`, that is known only when all tasks have seen all rows. Each notes its
    types, and the steps that depend on them run in a later stage.

    Attributes:
        is_strict: Whether a column that the schema lacks is an error, rather than left out.
    """

    schema: pa.Schema | None = None
    is_strict: bool = False

    def __str__(self) -> str:
        return "learn the types of the columns" if self.schema is None else ""

    def of_rows(self, rows: Iterable[Any], wanted: Wanted, reject: Reject) -> Iterator[pa.Table]:
        if self.schema is None:
            return in_tables(rows, partial(table_of, wanted=wanted))
        return in_tables(rows, partial(self._fitted, wanted=wanted, reject=reject))

    def of_tables(
        self, tables: Iterable[Any], wanted: Wanted, reject: Reject
    ) -> Iterator[pa.Table]:
        if self.schema is None:
            return (conformed(table, narrowed(table.schema, wanted)) for table in tables)
        return (self._fitted(table, wanted, reject) for table in filter(len, tables))

    def _fitted(self, some: Any, wanted: Wanted, reject: Reject) -> pa.Table:
        """Convert a list of rows or a table; halving it finds the rows that do not fit."""
        assert self.schema is not None
        schema = narrowed(self.schema, wanted)
        try:
            read = None if self.is_strict else lowered(schema.names)
            table = table_of(some, read, self.schema) if isinstance(some, list) else some
            _check_within(narrowed(table.schema, read), self.schema)
            return conformed(table, schema)
        except BadQuery as error:
            if len(some) == 1:
                reject(error, some[0] if isinstance(some, list) else some)
                return empty(schema)
        halves = some[: len(some) // 2], some[len(some) // 2 :]
        return pa.concat_tables([self._fitted(half, wanted, reject) for half in halves])


def _check_within(found: pa.Schema, schema: pa.Schema) -> None:
    for name in names_of(found):
        if name not in schema.names:
            raise BadQuery(f"schema= has no column {name!r}: it has {', '.join(schema.names)}")


@dataclass(frozen=True)
class Union(Step):
    """The rows of all inputs."""

    def __str__(self) -> str:
        return "union"


@dataclass(frozen=True)
class Write(Step):
    """The rows as they are: parts can be written only once their columns are learnt."""

    def __str__(self) -> str:
        return "write"


@dataclass(frozen=True)
class Limit(Step):
    """The first rows of each task."""

    count: int

    def __str__(self) -> str:
        return f"stop after {self.count}"

    def of_tables(self, tables: Iterable[pa.Table]) -> Iterator[pa.Table]:
        left = self.count
        for table in tables:
            yield table[:left]
            if (left := left - len(table)) <= 0:
                return


@dataclass(frozen=True)
class Exchange(Step):
    """Brings rows from one stage to a later one.

    Attributes:
        name: That of the tables between the stages.
        keys: As `Step.shuffle_keys` returns them.
        drops_nulls: Whether rows with a null key are not needed, since they join nothing.
    """

    name: str
    keys: Keys | None
    drops_nulls: bool = False

    def partitioning(self, *_: Partitioning) -> Partitioning:
        return None if self.keys is None else tuple(lowered([key]) for key in self.keys)
