"""Publishes and merges the partial aggregates of a window over all rows. See `plan/totals.py`."""

from collections.abc import Iterable, Iterator
from itertools import chain

import numpy as np
import pyarrow as pa

from peerdisco.dataset.execution.small_sides import decode_tables, encode_tables
from peerdisco.dataset.plan.binding import Binding, bind
from peerdisco.dataset.plan.nodes import Node
from peerdisco.dataset.plan.sql_steps import PartialAggregate, Step, substitute_inputs
from peerdisco.dataset.plan.totals import Totals
from peerdisco.dataset.sql.engine import Engine, Query, Stream
from peerdisco.dataset.tables.schemas import conformed
from peerdisco.functions.contributions import contribute, contributions


def publish_parts(
    engine: Engine, step: Totals, schema: pa.Schema, tables: Iterable[pa.Table]
) -> None:
    """Aggregate the rows that this task sends to an exchange, and publish the partial results."""
    partial, _ = _bind_aggregate(engine, step, schema)
    data = encode_tables(_run(engine, partial, tables))
    contribute(step.name, len(data), data)


def merge_parts(engine: Engine, step: Totals, schema: pa.Schema) -> pa.Table:
    """Return the row of totals, given the schema of the exchange's rows."""
    _, final = _bind_aggregate(engine, step, schema)
    parts = chain.from_iterable(map(decode_tables, contributions(step.name)))
    return pa.concat_tables(_run(engine, final, parts))


def append_totals(table: pa.Table, totals: pa.Table, schema: pa.Schema) -> pa.Table:
    """Append the row of totals to each row of a table, and return the columns of `schema`."""
    repeated = totals.take(np.zeros(len(table), np.int32))
    for field, column in zip(repeated.schema, repeated.columns, strict=True):
        table = table.append_column(field, column)
    return conformed(table, schema)


def _bind_aggregate(engine: Engine, step: Totals, schema: pa.Schema) -> tuple[Binding, Binding]:
    rows = Node(Step())
    parts = Node(PartialAggregate(step.aggregate), (rows,))
    partial = bind(parts, engine, {rows: schema}.get)
    assert partial is not None
    final = bind(Node(step.aggregate, (parts,)), engine, {rows: schema, parts: partial.schema}.get)
    assert final is not None
    return partial, final


def _run(engine: Engine, binding: Binding, tables: Iterable[pa.Table]) -> Iterator[pa.Table]:
    rows = Query(binding.inputs[0], "FROM t", {"t": Stream(binding.inputs[0], tables)})
    text = substitute_inputs(binding.statement, [rows.as_input])
    return engine.run(Query(binding.schema, text, rows.streams))
