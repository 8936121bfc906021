"""The steps of a query that are not SQL: reading, the user's functions, and types."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import chain, groupby, islice, pairwise
from operator import itemgetter
from types import CoroutineType
from typing import Any, Protocol

import pyarrow as pa
from pyarrow import compute

from peerdisco.dataflow.errors import shown
from peerdisco.dataflow.snapshot_records import copied
from peerdisco.dataset.plan.sql_steps import KEY, Keys, Partitioning, Step
from peerdisco.dataset.sql.engine import BATCH_ROWS
from peerdisco.dataset.tables.batches import FORMATS, Batch
from peerdisco.dataset.tables.rows import (
    chunk_of,
    concatenated,
    fitted,
    in_batches,
    in_tables,
    table_of,
)
from peerdisco.dataset.tables.schemas import Wanted, conformed, empty, lowered, names_of, narrowed
from peerdisco.errors import BadQuery
from peerdisco.functions.bad_records import are_allowed
from peerdisco.functions.task import Task
from peerdisco.program.per_process import built

Reject = Callable[[Exception, Any], None]
"""Sets a row or a table aside as a bad record, or raises the error."""
Decode = Callable[[Iterator[Any]], Iterable[Any]]
"""Makes rows or tables of a task's entries."""


DRAW_BITS = 53
"""Those of the number that a sample gives each row."""


@dataclass(frozen=True)
class Draw:
    """Keeps the rows whose numbers, as they follow from a seed, are among these.

    It goes `by_blob` as well as by a file's name in a tag, where many files may have one name.
    """

    seed: str
    numbers: range
    by_blob: bool = False

    def __str__(self) -> str:
        return f"sample {100 * self.share:.4g}%"

    @property
    def share(self) -> float:
        return len(self.numbers) / (1 << DRAW_BITS)


class Guess(Protocol):
    """Types of a source that its tasks may find too narrow; see `functions/findings.py`."""

    @property
    def unseen(self) -> Collection[str]:
        """The columns of which nothing is known but their names."""

    def revised(self, found: Sequence[bytes], /) -> pa.Schema:
        """The schema that follows from what all tasks have found. Raises BadQuery."""


@dataclass(frozen=True)
class Read(Step):
    """The task's side of a source. It names no file, so that the cache survives new ones.

    Attributes:
        declared: The columns that the reader gives in other types than `schema=` has named.
        draws: It gives only the rows that all of these keep.
    """

    decode: Decode
    gives_rows: bool
    schema: pa.Schema | None = None
    guess: Guess | None = None
    declared: tuple[str, ...] = ()
    draws: tuple[Draw, ...] = ()

    @property
    def unseen(self) -> Collection[str]:
        return self.guess.unseen if self.guess else ()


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
    """`map`, `flat_map` or `filter`. If its calls have limits, the job knows them by `number`."""

    number: int = 0

    def apply(self, rows: Iterable[Any], reject: Reject) -> Iterator[Any]:
        function = built(self.function)
        if self.method == "map":
            return map(_not_coroutine, _calls(function, rows, reject))
        if self.method == "filter":
            return chain.from_iterable(
                _calls(lambda row: [row] * _verdict(function(row)), rows, reject)
            )
        return chain.from_iterable(_flat_calls(function, rows, reject))

    def of_tables(
        self, tables: Iterable[Any], rows_of: Callable[[Any], Iterator[Any]], reject: Reject
    ) -> Iterator[pa.Table]:
        """Filter tables themselves: rows that went through Python would not show all types."""
        function, count = built(self.function), 1

        def judged(rows: Iterator[Any]) -> Iterator[bool]:
            for row in rows:  # in a generator, since `map` would take StopIteration for the end
                try:
                    yield _verdict(function(row))
                except Exception as error:
                    reject(error, row)
                    yield False

        for table in tables:
            verdicts, start = judged(rows_of(table)), 0
            while mask := list(islice(verdicts, count)):  # few at first, for `take`
                yield table.slice(start, len(mask)).filter(mask)
                start, count = start + len(mask), min(2 * count, BATCH_ROWS)


def _not_coroutine(value: Any) -> Any:
    if type(value) is CoroutineType:
        value.close()
        raise BadQuery("the function has returned a coroutine: pass concurrency= to await it")
    return value


def _verdict(value: object) -> bool:
    if type(value) is CoroutineType:  # it would be true for every row
        value.close()
        raise BadQuery("the filter has returned a coroutine: pass concurrency= to have it awaited")
    return bool(value)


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
        yield made if type(made) is list else _all_or_none(listed_rows(made), row, reject)


def listed_rows(made: Any) -> Iterable[Any]:
    """What the function of a `flat_map` has returned. Raises BadQuery unless it is rows."""
    if isinstance(made, str | bytes | Mapping) or not isinstance(made, Iterable):
        raise BadQuery(f"flat_map needs a list or a generator of rows; got {shown(made)}")
    rows: Iterable[Any] = made
    return rows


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
        for batch in _groups(tables) if self.rows is None else in_batches(tables, self.rows):
            yield from self._call(batch, reject)

    def _call(self, batch: pa.Table, reject: Reject) -> Iterator[pa.Table]:
        function, call = built(self.function), Batch(batch, self.format)
        counts = Task.unasked.counts if Task.unasked else {}
        counted = dict(counts)
        try:
            made = call.returned(function(call.given))
            yield from list(made) if are_allowed() else made
            return
        except BadQuery:
            raise
        except Exception as error:
            if isinstance(error, AttributeError) and error.obj is call.given:
                error.add_note(f"It gets format={self.format!r}, of {', '.join(FORMATS)}.")
            if self.rows is None or len(batch) == 1 or not are_allowed():
                reject(error, batch)
                return
        # Only the bad rows are lost, so that the result does not depend on the size of batches.
        counts.clear()
        counts.update(counted)
        yield from self._call(batch[: len(batch) // 2], reject)
        yield from self._call(batch[len(batch) // 2 :], reject)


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
        is_irregular: Whether the rows come from JSON, in which a field may have several types.
    """

    schema: pa.Schema | None = None
    is_strict: bool = False
    is_irregular: bool = False

    def __str__(self) -> str:
        return "learn the types of the columns" if self.schema is None else ""

    def needs(self, _side: int, wanted: Wanted) -> Wanted:
        return (
            wanted if wanted is None or not self.schema else lowered([*wanted, *self.schema.names])
        )

    def of_rows(
        self, rows: Iterable[Any], wanted: Wanted, reject: Reject, likely: Iterable[pa.Field]
    ) -> Iterator[pa.Table]:
        """`likely` are the columns of which functions have made the rows."""
        if self.schema is None:
            return in_tables(rows, lambda some: table_of(chunk_of(some, wanted), likely))
        return in_tables(rows, lambda some: self._fitted(some, wanted, reject))

    def of_tables(
        self, tables: Iterable[Any], wanted: Wanted, reject: Reject
    ) -> Iterator[pa.Table]:
        if self.schema is None:
            return (conformed(table, narrowed(table.schema, wanted)) for table in tables)
        return (self._fitted(table, wanted, reject) for table in filter(len, tables))

    def _fitted(self, given: Any, wanted: Wanted, reject: Reject) -> pa.Table:
        assert self.schema is not None
        # A bad record is bad whichever columns a query reads.
        own = narrowed(self.schema, wanted)
        checked = self.schema if are_allowed() else own
        read = None if self.is_strict else lowered(checked.names)

        def convert(some: Any) -> pa.Table:
            if isinstance(some, list):
                return fitted(chunk_of(some, read), self.schema, checked)
            return fitted(conformed(some, narrowed(some.schema, read)), self.schema, checked)

        return without_misfits(given, convert, own, lambda error, row, _: reject(error, row))


def without_misfits(
    some: Any,
    convert: Callable[[Any], pa.Table],
    schema: pa.Schema,
    reject: Callable[[Exception, Any, int], None],
    first: int = 0,
) -> pa.Table:
    """Convert a list of rows or a table; halving it finds those to `reject`, with their places."""
    try:
        return conformed(convert(some), schema)
    except BadQuery as error:
        if len(some) <= 1:
            reject(error, some[0] if isinstance(some, list) else some, first)
            return empty(schema)
    half = len(some) // 2
    halves = (some[:half], first), (some[half:], first + half)
    return pa.concat_tables([without_misfits(p, convert, schema, reject, n) for p, n in halves])


@dataclass(frozen=True)
class Union(Step):
    """The rows of all inputs."""

    def __str__(self) -> str:
        return "union"


@dataclass(frozen=True)
class Settle(Step):
    """The rows as they are, in a stage that knows the types which the one before has learnt."""

    def __str__(self) -> str:
        return "apply the learnt types"


@dataclass(frozen=True)
class Limit(Step):
    """The first rows of each task; or, if it `is_final`, of all, after `offset` others."""

    count: int
    offset: int = 0
    is_final: bool = False

    def __str__(self) -> str:
        if not self.is_final:
            return f"stop after {self.count}"
        return f"limit {self.count}" + f", after {self.offset}" * bool(self.offset)

    def shuffle_keys(self, _side: int) -> Keys | None:
        return () if self.is_final else None

    def partitioning(self, *inputs: Partitioning) -> Partitioning:
        return inputs[0]

    def of_rows(self, rows: Iterable[Any]) -> Iterator[Any]:
        return islice(rows, self.offset, self.offset + self.count)

    def of_tables(self, tables: Iterable[pa.Table]) -> Iterator[pa.Table]:
        start, end = self.offset, self.offset + self.count
        for table in tables:
            yield table[max(start, 0) : end]
            start, end = start - len(table), end - len(table)
            if end <= 0:
                return
