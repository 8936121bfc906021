"""The plan steps that do not use SQL: reads, Python functions, schemas, unions and limits."""

from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass
from functools import partial
from itertools import chain, groupby, islice, pairwise
from operator import itemgetter
from types import CoroutineType
from typing import Any, Protocol

import pyarrow as pa
from pyarrow import compute

from peerdisco.dataflow.columns.selecting import filter_rows
from peerdisco.dataflow.errors import shown
from peerdisco.dataflow.snapshot_records import deep_copy
from peerdisco.dataset.plan.dividing import Parallel
from peerdisco.dataset.plan.sql_steps import KEY, Keys, Partitioning, Step
from peerdisco.dataset.sql.engine import BATCH_ROWS
from peerdisco.dataset.tables.batches import FORMATS, Batch
from peerdisco.dataset.tables.rows import (
    chunk_to_table,
    concatenate,
    convert_in_chunks,
    convert_to_schema,
    rebatch,
    rows_to_chunk,
)
from peerdisco.dataset.tables.schemas import (
    RequiredColumns,
    conformed,
    empty_table,
    find_field,
    lowercase_names,
    narrow_schema,
    visible_names,
)
from peerdisco.errors import BadQuery
from peerdisco.functions.bad_records import are_allowed
from peerdisco.functions.task import Task
from peerdisco.program.per_process import resolve_per_process
from peerdisco.worker.calls.bisection import Bisection
from peerdisco.worker.inputs.early_ends import watch_early_end

type Reject = Callable[[Exception, Any], None]
"""A callback that reports a row or table as a bad record, or raises the error."""
type Invoke = Callable[[pa.Table, int], Iterable[pa.Table]]
"""Applies a batch function to a batch, given the index of its first row."""
Decode = Callable[[Iterator[Any]], Iterable[Any]]
"""A function that converts the records from a task's reader to rows or tables."""


DRAW_BITS = 53
"""The number of bits in the pseudo-random number that sampling assigns to each row."""


@dataclass(frozen=True)
class Draw:
    """The definition of a reproducible random sample.

    Attributes:
        seed: The seed from which each row's pseudo-random number is derived.
        numbers: A row is in the sample if its number falls into this range.
        by_blob: Whether the number also depends on the file's blob ID. This is needed for tags, in
            which several files can have the same name.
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
    """A schema that was inferred from a sample, and that tasks may have to widen.

    Tasks report schema updates through `functions/findings.py`.
    """

    @property
    def unseen(self) -> Collection[str]:
        """The names of the columns that had no values in the sample."""

    @property
    def declared(self) -> Collection[str]:
        """The names of the columns whose types the user gave in `schema=`."""

    def revised(self, updates: Sequence[bytes], /) -> pa.Schema:
        """Return the schema after applying the updates that tasks have reported."""


@dataclass(frozen=True)
class Read(Step):
    """A plan step that decodes the input of a task.

    It contains no file names, so adding files to a source does not invalidate cached tasks.

    Attributes:
        declared: The columns that must be cast to the types that the user gave in `schema=`.
        draws: The samples to apply. A row is kept only if it is in all of them.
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
    """A plan step that calls a user's function on behalf of the `Dataset` method `method`.

    `parallel` is set if the user has passed `parallel=True`, and `is_serial` for `parallel=False`.
    """

    method: str
    function: Callable[..., Any]
    _: KW_ONLY
    parallel: Parallel | None = None
    is_serial: bool = False

    def __str__(self) -> str:
        function = getattr(self.function, "func", self.function)
        return f"{self.method} {getattr(function, '__name__', type(function).__name__)}"

    @property
    def trait(self) -> object:
        """What must be unchanged, besides the function, for `resume` to reuse a task."""
        return self.method

    def needs(self, _side: int, _wanted: RequiredColumns) -> RequiredColumns:
        return None

    def computes(self, _name: str) -> bool:
        """Return True if the function may determine the values of an output column."""
        return self.method != "filter"


@dataclass(frozen=True)
class ColumnFunction(Function):
    """A `with_columns` step that computes the column `name` from the values of `columns`.

    `type` is None if the type of the new column is inferred from the results.
    """

    name: str
    columns: tuple[str, ...]
    type: pa.DataType | None

    def __str__(self) -> str:
        function = super().__str__().removeprefix(f"{self.method} ")
        return f"{self.method} {self.name} = {function}({', '.join(self.columns)})"

    @property
    def trait(self) -> object:
        return self.method, self.name, self.columns, str(self.type)

    def reads(self, _side: int) -> Iterable[str]:
        return self.columns

    def needs(self, side: int, wanted: RequiredColumns) -> RequiredColumns:
        return Step.needs(self, side, wanted)

    def computes(self, name: str) -> bool:
        return name.lower() == self.name.lower()

    def find_inputs(self, schema: pa.Schema) -> list[str]:
        """Return the input columns as `schema` spells them, or raise BadQuery if one is missing."""
        try:
            return [find_field(schema, name).name for name in self.columns]
        except BadQuery as error:
            known = ", ".join(visible_names(schema))
            raise BadQuery(f"{self}: {error}" + (known and f". The columns are {known}")) from None

    def extend(self, schema: pa.Schema, data_type: pa.DataType) -> pa.Schema:
        """Return a schema with the new column, which takes the place of any old one."""
        fields = {field.name.lower(): field for field in schema}
        fields[self.name.lower()] = pa.field(self.name, data_type)
        return pa.schema(fields.values())


@dataclass(frozen=True)
class RowFunction(Function):
    """A `map`, `flat_map` or `filter` step that calls a Python function for each row.

    `number` identifies the function's call limits within the job, and is 0 if there are none.
    """

    number: int = 0

    def apply(self, rows: Iterable[Any], reject: Reject) -> Iterator[Any]:
        function = resolve_per_process(self.function)
        if self.method == "map":
            return map(_not_coroutine, _call_each(function, rows, reject))
        if self.method == "filter":
            return chain.from_iterable(
                _call_each(lambda row: [row] if _to_bool(function(row)) else [], rows, reject)
            )
        return chain.from_iterable(_flat_call_each(function, rows, reject))

    def apply_each(self, rows: Iterable[Any], reject: Reject) -> Iterator[Iterable[Any]]:
        """Yield the output rows of each input row in turn."""
        return (self.apply([row], reject) for row in rows)

    def judge(self, rows: Iterable[Any], reject: Reject) -> Iterator[bool]:
        """Yield for each row whether it passes the user's filter."""
        return _judge_each(resolve_per_process(self.function), rows, reject)


def filter_tables(
    tables: Iterable[Any],
    rows_of: Callable[[Any], Iterator[Any]],
    judge: Callable[[Iterable[Any]], Iterator[bool]],
) -> Iterator[pa.Table]:
    """Yield tables with the rows for which `judge` yields True. It may read ahead."""
    pending: deque[pa.Table] = deque()

    def read(table: pa.Table) -> Iterator[Any]:
        pending.append(table)
        return rows_of(table)

    verdicts = judge(chain.from_iterable(map(read, filter(len, tables))))
    count = 1  # Start small, so `take` can stop early.
    for first in verdicts:
        table = pending.popleft()
        mask = [first, *islice(verdicts, min(count, len(table)) - 1)]
        if len(mask) < len(table):
            pending.appendleft(table[len(mask) :])
        yield filter_rows(table[: len(mask)], mask)
        count = min(2 * count, BATCH_ROWS)


def _judge_each(
    function: Callable[[Any], Any], rows: Iterable[Any], reject: Reject
) -> Iterator[bool]:
    # The built-in `map` would silently end if the function raised StopIteration.
    for row in rows:
        try:
            yield _to_bool(function(row))
        except Exception as error:
            reject(error, row)
            yield False


def _not_coroutine(value: Any) -> Any:
    if type(value) is CoroutineType:
        value.close()
        raise BadQuery("the function has returned a coroutine: pass concurrency= to await it")
    return value


def _to_bool(value: object) -> bool:
    if type(value) is CoroutineType:  # A coroutine is truthy, so every row would pass.
        value.close()
        raise BadQuery("the filter has returned a coroutine: pass concurrency= to have it awaited")
    return bool(value)


def _call_each(
    function: Callable[[Any], Any], rows: Iterable[Any], reject: Reject
) -> Iterator[Any]:
    for row in rows:
        try:
            yield function(row)
        except Exception as error:
            reject(error, row)


def _flat_call_each(
    function: Callable[[Any], Any], rows: Iterable[Any], reject: Reject
) -> Iterator[Iterable[Any]]:
    for row in rows:
        try:
            result = function(row)
        except Exception as error:
            reject(error, row)
            continue
        yield (
            result
            if type(result) is list
            else _reject_late(check_flat_map_result(result), row, reject)
        )


def check_flat_map_result(result: Any) -> Iterable[Any]:
    """Return the result of a `flat_map` function, raising BadQuery if it is not a row iterable."""
    if isinstance(result, str | bytes | Mapping) or not isinstance(result, Iterable):
        raise BadQuery(f"flat_map needs a list or a generator of rows; got {shown(result)}")
    return watch_early_end("flat_map", result)


def complete_result(method: str, result: Any) -> Any:
    """Do what is left of a row function's call, so that the call cannot fail afterwards."""
    if method == "filter":
        return _to_bool(result)
    is_lazy = isinstance(result, Iterable) and not isinstance(result, list | str | bytes | Mapping)
    if method == "flat_map" and is_lazy:
        return [deep_copy(output) for output in watch_early_end(method, result)]
    return result


def _reject_late(result: Iterable[Any], row: Any, reject: Reject) -> Iterator[Any]:
    try:
        yield from result
    except Exception as error:
        reject(error, row)


@dataclass(frozen=True)
class BatchFunction(Function):
    """A `map_batches` step, or a `map_groups` step if the batch size `rows` is None.

    `stack_vectors` is the user's choice, if any; see `vectors.py`.
    """

    format: str
    rows: int | None = None
    stack_vectors: bool | None = None

    def apply(
        self, tables: Iterable[pa.Table], reject: Reject, invoke: Invoke
    ) -> Iterator[pa.Table]:
        tables = (table.select(visible_names(table.schema)) for table in tables if len(table))
        bisection = Bisection()
        first = 0
        for batch in _groups(tables) if self.rows is None else rebatch(tables, self.rows):
            yield from self._call(batch, first, reject, invoke, bisection)
            first += len(batch)

    def compute(self, call: Callable[[Any], Any], batch: pa.Table) -> Iterator[pa.Table]:
        """Convert a batch, pass it to the function through `call`, and convert the result."""
        converted = Batch(batch, self.format)
        try:
            yield from converted.convert_result(call(converted.argument))
        except AttributeError as error:
            if error.obj is converted.argument:
                error.add_note(
                    f"The function receives format={self.format!r}. The formats are "
                    f"{', '.join(FORMATS)}."
                )
            raise

    def _call(
        self, batch: pa.Table, first: int, reject: Reject, invoke: Invoke, bisection: Bisection
    ) -> Iterator[pa.Table]:
        resolve_per_process(self.function)  # A failed setup must not be repeated for each half.
        counts = Task.unasked.counts if Task.unasked else {}
        counts_before = dict(counts)
        try:
            yield from invoke(batch, first)
            bisection.note_success(len(batch))
            return
        except BadQuery:
            raise
        except Exception as error:
            bisection.note_failure(len(batch))
            if self.rows is None or len(batch) == 1 or not are_allowed():
                reject(error, batch)
                return
        # Bisect the batch to drop only the bad rows, so that the batch size does not affect the
        # result.
        counts.clear()
        counts.update(counts_before)
        for half in (batch[: len(batch) // 2], batch[len(batch) // 2 :]):
            rest = half
            while bisection.sends_single_rows and len(rest) > 1:
                yield from self._call(rest[:1], first, reject, invoke, bisection)
                first += 1
                rest = rest[1:]
            yield from self._call(rest, first, reject, invoke, bisection)
            first += len(rest)


def _groups(tables: Iterable[pa.Table]) -> Iterator[pa.Table]:
    for _, runs in groupby(chain.from_iterable(map(_runs, tables)), itemgetter(0)):
        yield concatenate([run for _, run in runs])


def _runs(table: pa.Table) -> Iterator[tuple[bytes, pa.Table]]:
    runs = compute.run_end_encode(table[KEY].combine_chunks())
    rest = table.drop_columns(KEY)
    places = pairwise([0, *runs.run_ends.to_pylist()])
    return zip(runs.values.to_pylist(), (rest[start:end] for start, end in places), strict=True)


@dataclass(frozen=True)
class Tabulate(Step):
    """A plan step that converts rows or untyped tables to tables with one schema.

    If `schema` is None, each task publishes the types that it sees, and the steps that need the
    inferred schema run in a later stage.

    Attributes:
        is_strict: Whether a column that is not in the schema is an error. Otherwise it is dropped.
        is_irregular: Whether the rows come from JSON, in which a field may have several types.
    """

    schema: pa.Schema | None = None
    is_strict: bool = False
    is_irregular: bool = False

    def __str__(self) -> str:
        return "learn the types of the columns" if self.schema is None else ""

    def needs(self, _side: int, wanted: RequiredColumns) -> RequiredColumns:
        return (
            wanted
            if wanted is None or not self.schema
            else lowercase_names([*wanted, *self.schema.names])
        )

    def of_rows(
        self,
        rows: Iterable[Any],
        wanted: RequiredColumns,
        reject: Reject,
        likely: Iterable[pa.Field],
        stacks_vectors: Callable[[str], bool],
    ) -> Iterator[pa.Table]:
        """Convert Python rows to tables, using the fields in `likely` as hints for their types."""
        if self.schema is None:
            convert = partial(chunk_to_table, likely=likely, stacks_vectors=stacks_vectors)
            return convert_in_chunks(rows, lambda batch: convert(rows_to_chunk(batch, wanted)))
        return convert_in_chunks(rows, lambda batch: self._fitted(batch, wanted, reject))

    def of_tables(
        self, tables: Iterable[Any], wanted: RequiredColumns, reject: Reject
    ) -> Iterator[pa.Table]:
        if self.schema is None:
            return (conformed(table, narrow_schema(table.schema, wanted)) for table in tables)
        return (self._fitted(table, wanted, reject) for table in filter(len, tables))

    def _fitted(self, data: Any, wanted: RequiredColumns, reject: Reject) -> pa.Table:
        assert self.schema is not None
        # Check unused columns too, so that every query finds the same bad records.
        required = narrow_schema(self.schema, wanted)
        checked = self.schema if are_allowed() else required
        read = None if self.is_strict else lowercase_names(checked.names)

        def convert(batch: Any) -> pa.Table:
            if isinstance(batch, list):
                return convert_to_schema(rows_to_chunk(batch, read), self.schema, checked)
            return convert_to_schema(
                conformed(batch, narrow_schema(batch.schema, read)), self.schema, checked
            )

        return convert_valid_rows(data, convert, required, lambda error, row, _: reject(error, row))


@dataclass(frozen=True)
class TabulateDocuments(Tabulate):
    """Like `Tabulate`, but stores the dictionaries and lists of some columns as JSON.

    `documents` contains the lowercase names of these columns.
    """

    documents: tuple[str, ...] = ()


def convert_valid_rows(
    batch: Any,
    convert: Callable[[Any], pa.Table],
    schema: pa.Schema,
    reject: Callable[[Exception, Any, int], None],
    first: int = 0,
) -> pa.Table:
    """Convert a list of rows or a table to `schema`, leaving out the rows that do not fit.

    Invalid rows are found by bisection, and passed to `reject` with their indexes.
    """
    try:
        return conformed(convert(batch), schema)
    except BadQuery as error:
        if len(batch) <= 1:
            reject(error, batch[0] if isinstance(batch, list) else batch, first)
            return empty_table(schema)
    half = len(batch) // 2
    halves = (batch[:half], first), (batch[half:], first + half)
    return pa.concat_tables(
        [convert_valid_rows(part, convert, schema, reject, start) for part, start in halves]
    )


@dataclass(frozen=True)
class Union(Step):
    """A plan step that combines the rows of all its inputs."""

    def __str__(self) -> str:
        return "union"


@dataclass(frozen=True)
class Settle(Step):
    """A plan step that casts rows to the schema that the previous stage has inferred."""

    def __str__(self) -> str:
        return "apply the learnt types"


@dataclass(frozen=True)
class Limit(Step):
    """A plan step that keeps `count` rows after skipping `offset` rows.

    The limit applies to the whole dataset if `is_final` is set, and otherwise to each task.
    """

    count: int
    offset: int = 0
    is_final: bool = False

    def __str__(self) -> str:
        if not self.is_final:
            return f"stop after {self.count}"
        return f"limit {self.count}" + (f", after {self.offset}" if self.offset else "")

    def shuffle_keys(self, _side: int) -> Keys | None:
        return () if self.is_final else None

    def partitioning(self, *inputs: Partitioning) -> Partitioning:
        return inputs[0]

    def of_rows(self, rows: Iterable[Any]) -> Iterator[Any]:
        return islice(rows, self.offset, self.offset + self.count)

    def of_tables(self, tables: Iterable[pa.Table]) -> Iterator[pa.Table]:
        start = self.offset
        end = self.offset + self.count
        for table in tables:
            yield table[max(start, 0) : end]
            start -= len(table)
            end -= len(table)
            if end <= 0:
                return
