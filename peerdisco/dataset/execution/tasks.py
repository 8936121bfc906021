"""`DatasetStage`: the `process` function of a dataset's stages.

A task pulls each of its outputs through the steps. Adjacent SQL becomes one statement, adjacent
functions pass objects one by one, and only what is read twice or arrives mixed is held.
"""

from __future__ import annotations

import os
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass
from decimal import Decimal
from functools import lru_cache, partial
from itertools import chain, count, groupby, islice
from typing import Any

import pyarrow as pa

from peerdisco.dataflow.columns.columns import Columns, uncopied
from peerdisco.dataflow.columns.frames import NULLABLE
from peerdisco.dataflow.columns.nesting import is_extension
from peerdisco.dataflow.columns.tables import as_table
from peerdisco.dataflow.heavy_keys import HeavyKeys
from peerdisco.dataflow.keys import default_partition
from peerdisco.dataset.execution.learning import Bindings, noting, noting_shapes, settled
from peerdisco.dataset.execution.spool import Spools, deserialized
from peerdisco.dataset.plan.nodes import Binding, Node, bound, has_unseen
from peerdisco.dataset.plan.python_steps import (
    BatchFunction,
    Broadcast,
    Exchange,
    Limit,
    Read,
    RowFunction,
    Tabulate,
    without_misfits,
)
from peerdisco.dataset.plan.sql_steps import EVERY, KEY, Join, SqlStep, over
from peerdisco.dataset.sql.engine import Engine, Query, Stream
from peerdisco.dataset.sql.types import fed
from peerdisco.dataset.tables.rows import PICKLES, pickled, rows_of, unpickled
from peerdisco.dataset.tables.schemas import (
    UNKNOWN,
    conformed,
    empty,
    field_of,
    lowered,
    narrowed,
    unified,
    visible,
)
from peerdisco.errors import BadQuery
from peerdisco.functions.bad_records import are_allowed, set_aside
from peerdisco.functions.findings import findings, report_finding
from peerdisco.functions.task import Task, this_input_name, values_with
from peerdisco.worker.failed_record import VALUE_CHARACTERS_MAX, record_text

SQL_BYTES_DEFAULT = 1 << 30
SQL_SHARE, HELD_SHARE = 1 / 3, 1 / 2
"""DuckDB's share of a task's `memory`, and that of the spools in what a task may buffer."""
WAITING = "waiting"
"""The key of the finding that a step could not run without the type of an unseen column."""
NO_ROWS = " (no rows)"
"""Ends the name of an input that only gives a source without content a task."""


@lru_cache(1)
def unused_engine() -> Engine:
    """The engine that the next `Session` takes; see `preloading.py`."""
    return Engine()


class Session:
    """What a process keeps for all its tasks of a stage, as a `per_process`."""

    engine: Engine

    def __init__(self) -> None:
        self.broadcasts: dict[Node, pa.Table] = {}

    def __call__(self, memory_bytes: int) -> Session:
        if not hasattr(self, "engine"):
            limit = int(memory_bytes * SQL_SHARE) or SQL_BYTES_DEFAULT
            self.engine = unused_engine()
            unused_engine.cache_clear()
            self.engine.limit(limit, os.path.abspath("spill"))
        return self


@dataclass(frozen=True, eq=False)
class DatasetStage:
    """One stage of a query.

    Attributes:
        graph: Its nodes and all before them, each after its inputs, so that pickles stay flat.
        nodes: Its own nodes.
        inputs: The sources and exchanges that it reads or carries, by their names.
        outputs: The exchanges that begin here, or the result.
        shuffled: If a shuffle follows, the exchanges that end there; else None.
        is_written: Whether the result is the job's `output`.
        is_final: Whether the result is that of the query.
    """

    graph: Sequence[Node]
    nodes: Sequence[Node]
    inputs: Mapping[str, Node]
    outputs: Sequence[Node]
    shuffled: Sequence[Node] | None
    is_written: bool
    session: Callable[[int], Session]
    is_final: bool = False

    @property
    def peerdisco_trait(self) -> object:
        """What must be the same for another job's tasks to be resumed: all but the functions."""
        tables = (one for n in self.nodes for one in n.inputs if isinstance(one.step, Broadcast))
        nodes = (*self.nodes, *tables, *self.inputs.values(), *self.outputs, *(self.shuffled or ()))
        return [
            (getattr(node.step, "method", node.step), node.wanted, [n.number for n in node.inputs])
            for node in nodes
        ]

    def __call__(self, interface: Any, _state: None, _label: int, records: Any) -> None:
        with closing(Spools(int(interface.buffer_bytes * HELD_SHARE))) as spools:
            _Task(self, interface, records, spools).run()


class _Task:
    def __init__(self, stage: DatasetStage, interface: Any, records: Any, spools: Spools) -> None:
        self._stage, self._interface, self._records = stage, interface, records
        self._spools = spools
        self._is_first = isinstance(stage.nodes[0].step, Read)
        self._session = stage.session(interface.memory_bytes)
        self._bindings = Bindings(self._session.engine, stage.graph, values_with, findings)
        self._views = count()
        self._row = 0
        """The row of the source's last table that functions are at."""
        self._live: set[Node] = set()
        self._held: set[Node] = set()
        self._fields: dict[Node, dict[str, pa.Field]] = defaultdict(dict)
        readers = (node for node in stage.nodes if not isinstance(node.step, Exchange))
        self._readers = Counter(one for node in readers for one in node.inputs)
        self._readers.update(map(_written, stage.outputs))

    def run(self) -> None:
        self._records.point_at(None)
        self._receive()
        for node in self._stage.nodes:
            if self._live.intersection(node.inputs):
                self._live.add(node)
        try:
            for output in self._stage.outputs:
                if _written(output) in self._live:
                    self._send(output)
        except BadQuery:
            if not (
                self._is_first and has_unseen(*self._stage.nodes) and findings(WAITING) is None
            ):
                raise
            deque(self._records, 0)  # the reader reports the values that it meets
            report_finding(WAITING, b"")
        except MemoryError as error:
            error.add_note(" ".join([*self._heavy_keys(), "Give the query more memory=."]))
            raise

    def _receive(self) -> None:
        inputs = self._stage.inputs
        if self._is_first:
            self._live.add(inputs[this_input_name().removesuffix(NO_ROWS)])
            return
        for one in self._records.arriving():
            if (node := inputs[one.name]) in self._stage.nodes:
                self._spools.add(node, one.table)
                self._live.add(node)
            else:
                self._write(node, one.table)

    def _send(self, output: Node) -> None:
        node, has_rows = _written(output), False
        for table in filter(len, self._packed(node)):
            self._write(output, table)
            has_rows = True
        if not has_rows:  # so that a task of the next stage runs the steps after it
            is_known = node.is_typed and not node.is_learning
            self._write(output, empty(self._schema(node) if is_known else unified([])))

    def _write(self, output: Node, table: pa.Table) -> None:
        step, interface, shuffled = output.step, self._interface, self._stage.shuffled
        if not isinstance(step, Exchange):
            if self._stage.is_written or self._stage.is_final:
                table = _as_result(table, is_written=self._stage.is_written)
            interface.output(0).add(uncopied(as_table(table), (), ""))
            return
        if output.is_typed and table.schema != PICKLES:
            table = conformed(table, narrowed(table.schema, output.wanted))
        keys: list[str] = []
        if shuffled is None or (output in shuffled and step.keys == ()):
            target = interface.output(0)
        elif output in shuffled and step.keys:
            target = interface.partitioned_output(sparse=True)
            table, keys = _keyed(table, step)
        else:  # any task may take these rows
            assert Task.unasked is not None
            target = interface.output(Task.unasked.taskid % interface.partitions)
        target.add(uncopied(as_table(table), keys, step.name, join=step.name))

    def _schema(self, node: Node) -> pa.Schema:
        return self._binding(node).schema

    def _binding(self, node: Node) -> Binding:
        binding = self._bindings.of(node)
        assert binding is not None
        return binding

    def _packed(self, node: Node) -> Iterable[pa.Table]:
        return pickled(self._read(node)) if node.gives_rows else self._read(node)

    def _read(self, node: Node) -> Iterable[Any]:
        """The rows or the tables of a node, for one of its readers."""
        if isinstance(node.step, Broadcast):
            if node not in self._session.broadcasts:
                self._session.broadcasts[node] = deserialized(node.step.data)
            return [self._session.broadcasts[node]]
        if node not in self._live:
            return ()
        if isinstance(node.step, Exchange):
            if node.is_typed:
                settle = partial(settled, schema=self._schema(node))
                return chain.from_iterable(map(settle, self._spools.read(node)))
        elif self._readers[node] == 1:
            return self._computed(node)
        elif node not in self._held:
            self._held.add(node)
            for table in pickled(self._computed(node)) if node.gives_rows else self._computed(node):
                self._spools.add(node, table)
        return unpickled(self._spools.read(node)) if node.gives_rows else self._spools.read(node)

    def _computed(self, node: Node) -> Iterable[Any]:
        step, reject = node.step, partial(self._reject, node)
        if isinstance(step, Read):
            entries = iter(() if this_input_name().endswith(NO_ROWS) else self._records)
            read = step.decode(entries)
            return map(partial(self._as_read, node, step), read) if node.is_typed else read
        given = node.inputs[0]
        match step:
            case SqlStep():
                return self._by_types(node) if node.is_learning else self._run(self._query(node))
            case RowFunction() if not node.gives_rows:
                kept = step.of_tables(self._read(given), self._converter(given), reject)
                return (conformed(table, narrowed(table.schema, node.wanted)) for table in kept)
            case RowFunction():
                return step.apply(self._rows(given), reject)
            case BatchFunction():
                return step.apply(self._read(given), reject)
            case Tabulate(is_irregular=True):
                return noting_shapes(node, self._read(given))
            case Tabulate():
                if given.gives_rows:
                    tables = step.of_rows(
                        self._read(given), node.wanted, reject, self._before(given)
                    )
                else:
                    tables = step.of_tables(self._read(given), node.wanted, reject)
                return noting(node, tables) if node.is_learning else tables
            case Limit():
                read = self._read(given)
                return islice(read, step.count) if node.gives_rows else step.of_tables(read)
        tables = chain.from_iterable(map(self._read, node.inputs))
        return map(partial(conformed, schema=self._schema(node)), tables)

    def _as_read(self, node: Node, step: Read, table: pa.Table) -> pa.Table:
        schema = self._schema(node)
        if not (step.declared and step.schema):
            return conformed(table, schema)

        def reject(error: Exception, row: pa.Table, number: int) -> None:
            self._row = number
            self._reject(node, error, row)

        def convert(some: pa.Table) -> pa.Table:
            return conformed(some, checked)

        # A bad record is bad whichever columns a query reads.
        names = [n for n in step.declared if are_allowed() and n not in schema.names]
        checked = pa.schema([*schema, *map(step.schema.field, names)])
        others = pa.schema(one for one in schema if one.name not in step.declared)
        conformed(table, others)  # no row is to blame if the files disagree
        return without_misfits(table, convert, schema, reject)

    def _before(self, node: Node) -> Iterable[pa.Field]:
        """The columns that the functions which end in a node get, as far as they have come."""
        while node.gives_rows and node.inputs:
            node = node.inputs[0]
        if node.is_typed and not node.gives_rows:
            return list(self._schema(node))
        return self._fields[node].values()

    def _rows(self, node: Node) -> Iterable[Any]:
        if node.gives_rows:
            return self._read(node)
        if isinstance(node.step, RowFunction) and self._readers[node] == 1:  # a filter
            return node.step.apply(self._rows(node.inputs[0]), partial(self._reject, node))
        tables = self._read(node) if node.is_typed else self._noting_fields(node)
        return chain.from_iterable(map(self._converter(node), tables))

    def _noting_fields(self, node: Node) -> Iterator[pa.Table]:
        for table in self._read(node):
            self._fields[node].update((field.name, field) for field in table.schema)
            yield table

    def _converter(self, node: Node) -> Callable[[pa.Table], Iterator[Any]]:
        return self._numbered if isinstance(node.step, Read) else rows_of

    def _numbered(self, table: pa.Table) -> Iterator[Any]:
        for self._row, row in enumerate(rows_of(table)):
            yield row

    def _run(self, query: Query) -> Iterator[pa.Table]:
        return self._session.engine.run(query)

    def _query(self, node: Node) -> Query:
        """The statement of a node, with those of its inputs that nothing else reads."""
        binding, step = self._binding(node), node.step
        inputs = list(map(self._subquery, node.inputs, binding.inputs))
        # DuckDB holds the second side in memory, and cannot know the sizes of streams.
        is_symmetric = isinstance(step, Join) and step.how in ("inner", "full")
        swapped = is_symmetric and inputs[0].size < inputs[1].size
        text = over(binding.statement, [one.as_input for one in inputs], swapped=swapped)
        return Query(binding.schema, text, {k: v for one in inputs for k, v in one.streams.items()})

    def _subquery(self, node: Node, schema: pa.Schema) -> Query:
        is_fused = isinstance(node.step, SqlStep) and self._readers[node] == 1
        if is_fused and node in self._live and UNKNOWN not in schema.names:
            binding = self._binding(node)
            if binding.is_fusible and binding.schema.types == schema.types:
                return self._query(node)
        name, stream = f"t{next(self._views)}", Stream(schema, self._read(node))
        size = len(node.step.data) if isinstance(node.step, Broadcast) else stream.size
        stream = stream._replace(size=self._spools.sizes.get(node, size))
        return Query(schema, f"FROM {name}", {name: stream})

    def _by_types(self, node: Node) -> Iterator[pa.Table]:
        """Aggregate rows whose types are still being learnt, and begin anew when these widen."""
        schema = seen = pa.schema([])

        def widened(table: pa.Table) -> pa.Schema:
            nonlocal schema, seen
            if table.schema != seen:
                schema, seen = unified([schema, table.schema]), table.schema
            return schema

        for known, tables in groupby(self._read(node.inputs[0]), widened):
            given = {node.inputs[0]: known.append(pa.field(UNKNOWN, pa.null()))}
            binding = bound(node, self._session.engine, given.get)
            assert binding is not None
            streams = {"t": Stream(binding.inputs[0], tables)}
            yield from self._run(Query(binding.schema, over(binding.statement, ["t"]), streams))

    def _reject(self, node: Node, error: Exception, record: Any) -> None:
        """Set a record aside, or raise; with its line or row, unless a step has read ahead."""
        first = node
        while isinstance(first.step, RowFunction) and self._readers[first.inputs[0]] == 1:
            first = first.inputs[0]
        self._records.point_at(self._row if isinstance(first.step, Read) else None)
        rows = len(record) if isinstance(record, pa.Table) else 1
        record = next(rows_of(record[:1])) if isinstance(record, pa.Table) else record
        try:
            set_aside(error, record, count=rows)
        except Exception:
            which = "row" if rows == 1 else f"the first of {rows} rows"
            error.add_note(f"{which} = {record_text(record, VALUE_CHARACTERS_MAX)}")
            raise
        self._records.point_at(None)

    def _heavy_keys(self) -> Iterator[str]:
        for node in self._stage.nodes:
            if isinstance(node.step, Exchange) and node.step.keys not in (None, (), EVERY):
                sample, keys = HeavyKeys(), node.step.keys or ()
                for table in self._spools.read(node):
                    names = [name for name in table.column_names if name.lower() in lowered(keys)]
                    sample.add([uncopied(table, names, "")], 0)
                for key, rows in sample.heaviest()[:1]:
                    yield f"About {rows:,} rows of this task have {', '.join(keys)} = {key}."


def _written(output: Node) -> Node:
    return output.inputs[0] if isinstance(output.step, Exchange) else output


def _as_result(table: pa.Table, *, is_written: bool) -> pa.Table:
    """The table that all readers of a query's result get.

    Integers are marked as nullable in all parts: if only some had nulls, all were rewritten.
    """
    if not is_written:
        return conformed(table, visible(table.schema))
    assert Task.unasked is not None
    Task.unasked.exact_formats.add("csv")
    schema = pa.schema(
        one.with_metadata({NULLABLE: b""}) if pa.types.is_integer(one.type) else one
        for one in visible(table.schema)
    )
    return pa.Table.from_arrays(conformed(table, schema).columns, schema=schema)


def _keyed(table: pa.Table, exchange: Exchange) -> tuple[pa.Table, list[str]]:
    """A table for a shuffle, and the columns by which it is partitioned."""
    keys: list[str] = []
    for key in table.column_names if exchange.keys == EVERY else exchange.keys or ():
        if key.lower() not in lowered(table.column_names):  # the next stage judges that
            table = table.append_column(key, pa.nulls(len(table)))
        name = field_of(table.schema, key).name
        if exchange.drops_nulls and table[name].null_count:
            table = table.filter(table[name].is_valid())
        if pa.types.is_nested(kind := table[name].type) or is_extension(kind):
            values = chain.from_iterable(fed(one).to_pylist() for one in table[name].chunks)
            hashes = pa.array(map(_hash, values), pa.int64())
            table = table.append_column(name := f"{KEY} {len(keys)}", hashes)
        keys.append(name)
    return table, keys


def _hash(value: Any) -> int | None:
    """Hash a list or a struct, which Arrow cannot, alike whatever its type is widened to."""
    if isinstance(value, dict):
        return sum(filter(None, map(_hash, value.values())))
    value = tuple(map(_hash, value)) if isinstance(value, list | tuple) else value
    if isinstance(value, int | Decimal):  # as SQL compares it with a float
        value = float(value)
    return None if value is None else default_partition(value, 1 << 31)


def by_sort_key(batch: pa.RecordBatch, _params: object) -> Iterator[Columns]:
    """The map of the job that sorts."""
    yield uncopied(as_table(batch), [KEY], "")


def without_sort_key(
    records: Any, _params: object, *, is_written: bool = True
) -> Iterator[Columns]:
    """The reduce of the job that sorts."""
    for one in records.tables():
        yield uncopied(_as_result(one.table.drop_columns(KEY), is_written=is_written), (), "")
