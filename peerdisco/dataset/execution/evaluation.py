"""`Evaluation`: the rows of the operators of one task, pulled from its outputs.

Adjacent SQL becomes one statement, adjacent functions pass objects one by one, and only what is
read twice or has arrived mixed is held.
"""

from __future__ import annotations

from collections import Counter, defaultdict, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack
from functools import partial
from itertools import chain, count, groupby
from typing import TYPE_CHECKING, Any

import pyarrow as pa

from peerdisco.dataset.execution.drawing import drawn
from peerdisco.dataset.execution.keys import count_keys
from peerdisco.dataset.execution.learning import Bindings, noting, noting_shapes, settled
from peerdisco.dataset.execution.session import Session
from peerdisco.dataset.execution.small_sides import contributed_tables, is_broadcast
from peerdisco.dataset.execution.spool import Spools
from peerdisco.dataset.plan.binding import Binding, bound
from peerdisco.dataset.plan.exchanges import Exchange, SmallSide
from peerdisco.dataset.plan.programs import Operator
from peerdisco.dataset.plan.python_steps import (
    BatchFunction,
    Limit,
    Read,
    RowFunction,
    Tabulate,
    without_misfits,
)
from peerdisco.dataset.plan.sql_steps import SqlStep, Window, over
from peerdisco.dataset.sql.engine import Query, Stream
from peerdisco.dataset.tables.rows import PICKLES, beginning, pickled, rows_of, unpickled
from peerdisco.dataset.tables.schemas import UNKNOWN, conformed, empty, narrowed, unified
from peerdisco.functions.bad_records import are_allowed, set_aside
from peerdisco.functions.findings import findings
from peerdisco.functions.task import values_with
from peerdisco.worker.failed_record import VALUE_CHARACTERS_MAX, record_text
from peerdisco.worker.inputs.reduce_input import ReduceInput

if TYPE_CHECKING:
    from peerdisco.dataset.execution.calling import LimitedCalls

TRIAL_BYTES, KEPT_SHARE_MAX = 32 << 20, 0.5
"""Before a shuffle, a task chooses the best rows only if of its first ones at most half stay."""


class Evaluation:
    """Computes what a task sends. Its iterators raise BadQuery, and what functions raise.

    Args:
        running: The operators that get rows in this task; all others have none.
        sent: The exchanges whose rows will be asked for.
        entries: What the reader of the task's source gives.
        places: Knows where in their file these are.
        spools: They have the tables that have arrived, by their exchanges.
        ending: Is closed when the task ends.
    """

    def __init__(
        self,
        graph: Sequence[Operator],
        session: Session,
        running: Sequence[Operator],
        sent: Sequence[Operator],
        entries: Iterable[Any],
        places: ReduceInput,
        spools: Spools,
        ending: ExitStack,
    ) -> None:
        self._session, self._spools, self._ending = session, spools, ending
        self._entries, self._places = entries, places
        self._bindings = Bindings(session.engine, graph, values_with, findings)
        self._running = set(running)
        self._readers = Counter(one for node in (*running, *sent) for one in node.inputs)
        self._held: set[Operator] = set()
        self._views = count()
        self._row = 0
        """The row of the source's last table that functions are at."""
        self._fields: dict[Operator, dict[str, pa.Field]] = defaultdict(dict)

    def sent(self, exchange: Operator) -> Iterator[pa.Table]:
        """The tables of an exchange that begins here."""
        (node,) = exchange.inputs
        for table in pickled(self._read(node)) if node.gives_rows else self._read(node):
            has_columns = node.is_typed and table.schema != PICKLES
            yield (
                conformed(table, narrowed(table.schema, exchange.wanted)) if has_columns else table
            )

    def without_rows(self, exchange: Operator) -> pa.Table:
        """The table that stands for an exchange of which this task has no rows."""
        (node,) = exchange.inputs
        is_known = node.is_typed and not node.is_learning
        return empty(narrowed(self._schema(node), exchange.wanted) if is_known else unified([]))

    def _schema(self, node: Operator) -> pa.Schema:
        return self._binding(node).schema

    def _binding(self, node: Operator) -> Binding:
        binding = self._bindings.of(node)
        assert binding is not None
        return binding

    def _read(self, node: Operator) -> Iterable[Any]:
        """The rows or the tables of a node, for one of its readers."""
        if (table := self._broadcast(node)) is not None:
            return [table]
        if node not in self._running:
            return ()
        if isinstance(node.step, Exchange):
            return self._exchanged(node)
        if self._readers[node] == 1:
            return self._computed(node)
        if node not in self._held:
            self._held.add(node)
            for table in pickled(self._computed(node)) if node.gives_rows else self._computed(node):
                self._spools.add(node, table)
        return unpickled(self._spools.read(node)) if node.gives_rows else self._spools.read(node)

    def _broadcast(self, node: Operator) -> pa.Table | None:
        """All rows of a small side, if it is broadcast."""
        if not (isinstance(step := node.step, SmallSide) and is_broadcast(step.limits)):
            return None
        schema = self._schema(node)

        def joined() -> pa.Table:
            tables = (conformed(table, schema) for table in contributed_tables(step.limits))
            return pa.concat_tables([empty(schema), *tables])

        return self._session.of_contributions(step.name, joined)

    def _exchanged(self, node: Operator) -> Iterable[Any]:
        """What has arrived, and what bypasses the exchange within this task."""
        arrived = self._spools.read(node)
        if not node.is_typed:
            return unpickled(arrived) if node.gives_rows else arrived
        tables = chain(arrived, self._read(node.inputs[0]))
        return chain.from_iterable(map(partial(settled, schema=self._schema(node)), tables))

    def _computed(self, node: Operator) -> Iterable[Any]:
        step, reject = node.step, partial(self._reject, node)
        if isinstance(step, Read):
            read = self._decoded(step)
            return map(partial(self._as_read, node, step), read) if node.is_typed else read
        given = node.inputs[0]
        match step:
            case Window(best=int()):
                return self._best_rows(node, step)
            case SqlStep():
                return self._by_types(node) if node.is_learning else self._run(self._query(node))
            case RowFunction() if not node.gives_rows:
                kept = self._calls(node).of_tables(
                    self._read(given), self._converter(given), reject
                )
                return (conformed(table, narrowed(table.schema, node.wanted)) for table in kept)
            case RowFunction():
                return self._calls(node).apply(self._rows(given), reject)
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
                return step.of_rows(read) if node.gives_rows else step.of_tables(read)
        tables = chain.from_iterable(map(self._read, node.inputs))
        return map(partial(conformed, schema=self._schema(node)), tables)

    def _calls(self, node: Operator) -> RowFunction | LimitedCalls:
        step = node.step
        assert isinstance(step, RowFunction)
        if not step.number:
            return step
        from peerdisco.dataset.execution.calling import LimitedCalls  # it needs asyncio

        is_whole, places = self._follows_source(node), self._places
        return LimitedCalls(
            step,
            self._limit_after(node),
            lambda: places.place_at(self._row if is_whole else None),
            places.pin,
            self._ending,
        )

    def _limit_after(self, node: Operator) -> int:
        """The count of a limit that alone gets a node's rows; else 0."""
        while self._readers[node] == 1:
            reader = next((one for one in self._running if node in one.inputs), None)
            if reader is None or not isinstance(reader.step, RowFunction | Tabulate | Limit):
                break
            if isinstance(reader.step, Limit):
                return reader.step.offset + reader.step.count
            node = reader
        return 0

    def _decoded(self, step: Read) -> Iterable[Any]:
        decoded = step.decode(iter(self._entries))
        return drawn(step, decoded, self._places.numbering) if step.draws else decoded

    def _as_read(self, node: Operator, step: Read, table: pa.Table) -> pa.Table:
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

    def _before(self, node: Operator) -> Iterable[pa.Field]:
        """The columns that the functions which end in a node get, as far as they have come."""
        while node.gives_rows and node.inputs:
            node = node.inputs[0]
        if node.is_typed and not node.gives_rows:
            return list(self._schema(node))
        return self._fields[node].values()

    def _rows(self, node: Operator) -> Iterable[Any]:
        if node.gives_rows:
            return self._read(node)
        if isinstance(node.step, RowFunction) and self._readers[node] == 1:  # a filter
            return self._calls(node).apply(self._rows(node.inputs[0]), partial(self._reject, node))
        tables = self._read(node) if node.is_typed else self._noting_fields(node)
        return chain.from_iterable(map(self._converter(node), tables))

    def _noting_fields(self, node: Operator) -> Iterator[pa.Table]:
        for table in self._read(node):
            self._fields[node].update((field.name, field) for field in table.schema)
            yield table

    def _converter(self, node: Operator) -> Callable[[pa.Table], Iterator[Any]]:
        return self._numbered if isinstance(node.step, Read) else rows_of

    def _numbered(self, table: pa.Table) -> Iterator[Any]:
        for self._row, row in enumerate(rows_of(table)):
            yield row

    def _run(self, query: Query) -> Iterator[pa.Table]:
        yield from self._session.engine.run(query)
        # DuckDB skips one side of a join if the other is empty. But its functions and readers must
        # run all the same, since they count, set records aside and learn types.
        for stream in query.streams.values():
            deque(stream.tables, 0)

    def _query(self, node: Operator) -> Query:
        """The statement of a node, with those of its inputs that nothing else reads."""
        binding = self._binding(node)
        inputs = list(map(self._subquery, node.inputs, binding.inputs))
        # DuckDB holds the second side in memory, and cannot know the sizes of streams.
        is_mirrored = binding.mirrored and inputs[0].size < inputs[1].size
        statement = binding.mirrored if is_mirrored else binding.statement
        text = over(statement, [one.as_input for one in inputs])
        return Query(binding.schema, text, {k: v for one in inputs for k, v in one.streams.items()})

    def _subquery(self, node: Operator, schema: pa.Schema) -> Query:
        is_computed = node in self._running and node not in self._spools.sizes
        if is_computed and isinstance(node.step, Exchange):
            return self._subquery(node.inputs[0], schema)
        is_fused = is_computed and isinstance(node.step, SqlStep) and self._readers[node] == 1
        if is_fused and UNKNOWN not in schema.names:
            binding = self._binding(node)
            if binding.is_fusible and binding.schema.equals(schema):
                return self._query(node)
        name, stream = f"t{next(self._views)}", Stream(schema, iter(self._for_sql(node, schema)))
        if (table := self._broadcast(node)) is not None:
            stream = stream._replace(size=table.nbytes)
        elif node in self._spools.sizes:
            stream = stream._replace(size=self._spools.sizes[node])
        return Query(schema, f"FROM {name}", {name: stream})

    def _for_sql(self, node: Operator, schema: pa.Schema) -> Iterable[pa.Table]:
        """The tables of a node; those of a source stay encoded, if only SQL reads them."""
        step, is_only_reader = node.step, node in self._running and self._readers[node] == 1
        is_as_stored = isinstance(step, Read) and node.is_typed and not step.declared
        if is_only_reader and is_as_stored and self._schema(node).equals(schema):
            assert isinstance(step, Read)
            return self._decoded(step)
        return self._read(node)

    def _best_rows(self, node: Operator, step: Window) -> Iterator[pa.Table]:
        """Keep the best rows of each group; or all, if the first show that a sort would not pay."""
        binding, tables = self._binding(node), iter(self._read(node.inputs[0]))
        first, _ = beginning(tables, TRIAL_BYTES)
        best, rows, tables = step.best or 0, sum(map(len, first)), chain(first, tables)
        if step.keys and best * count_keys(first, step.keys) > KEPT_SHARE_MAX * rows:
            yield from map(partial(conformed, schema=binding.schema), tables)
        else:
            yield from self._statement(binding, tables)

    def _statement(self, binding: Binding, tables: Iterable[pa.Table]) -> Iterator[pa.Table]:
        streams = {"t": Stream(binding.inputs[0], tables)}
        return self._run(Query(binding.schema, over(binding.statement, ["t"]), streams))

    def _by_types(self, node: Operator) -> Iterator[pa.Table]:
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
            yield from self._statement(binding, tables)

    def _follows_source(self, node: Operator) -> bool:
        """Whether a node gets the rows of the source one by one, as they are read."""
        while isinstance(node.step, RowFunction) and self._readers[node.inputs[0]] == 1:
            node = node.inputs[0]
        return isinstance(step := node.step, Read) and (step.gives_rows or not step.draws)

    def _reject(self, node: Operator, error: Exception, record: Any) -> None:
        """Set a record aside, or raise; with its line or row, unless a step has read ahead."""
        self._places.point_at(self._row if self._follows_source(node) else None)
        rows = len(record) if isinstance(record, pa.Table) else 1
        record = next(rows_of(record[:1])) if isinstance(record, pa.Table) else record
        try:
            set_aside(error, record, count=rows)
        except Exception:
            which = "row" if rows == 1 else f"the first of {rows} rows"
            error.add_note(f"{which} = {record_text(record, VALUE_CHARACTERS_MAX)}")
            raise
        self._places.point_at(None)
