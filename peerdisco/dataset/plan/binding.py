"""Binding: the schema of a node from those of its inputs, and for SQL its statement.

The client binds what it can, so that mistakes show at the call. Tasks bind the rest by the same
rules, once an earlier stage has learnt the types.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import cache
from operator import attrgetter
from typing import Any, NamedTuple

import pyarrow as pa
from duckdb.sqltypes import DuckDBPyType

from peerdisco.dataflow.columns.json_types import JSON
from peerdisco.dataflow.columns.nesting import types_within
from peerdisco.dataset.plan.exchanges import Exchange
from peerdisco.dataset.plan.hints import about_dates_in_strings, about_missing_column
from peerdisco.dataset.plan.join_step import Join
from peerdisco.dataset.plan.nodes import Node, has_unseen, walk
from peerdisco.dataset.plan.python_steps import Limit, Read, Settle, Tabulate
from peerdisco.dataset.plan.sql_steps import (
    EVERY,
    Aggregate,
    PartialAggregate,
    Project,
    SqlStep,
    Step,
    columns_of,
)
from peerdisco.dataset.sql.engine import Engine, planning_engine, quoted
from peerdisco.dataset.sql.types import AS_TEXT, result_type
from peerdisco.dataset.sql.uses import check_uses, computable, is_function
from peerdisco.dataset.tables.schemas import (
    FILLER,
    HIDDEN,
    UNKNOWN,
    WAS_ENUM,
    lowered,
    names_of,
    narrowed,
    unified,
)
from peerdisco.errors import BadQuery

SchemaOf = Callable[[Any], pa.Schema | None]
"""Returns the schema of a node, if that is known."""


class Binding(NamedTuple):
    """The schema of a node; for SQL also its statement, and the schemas that this reads.

    It `is_fusible` if the statement gives its columns as DuckDB would get them from a table. A join
    that is symmetric also has the `mirrored` statement.
    """

    schema: pa.Schema
    statement: str = ""
    inputs: tuple[pa.Schema, ...] = ()
    is_fusible: bool = True
    mirrored: str = ""


def node_of(step: Step, *inputs: Node, **fields: Any) -> Node:
    """A node with its schema, if that can be known yet. Raises BadQuery."""
    node = Node(step, inputs, depth=1 + max((one.depth for one in inputs), default=0), **fields)
    binding = bound_early(node)
    return replace(node, schema=binding and binding.schema)


def bound_early(node: Node) -> Binding | None:
    """Bind a node before its job runs; None also if it needs the type of an unseen column."""
    engine = planning_engine()

    @cache
    def with_nulls(one: Node) -> pa.Schema | None:
        unseen = one.step.unseen if isinstance(one.step, Read) else ()
        binding = bound(one, engine, with_nulls)
        return binding and pa.schema(
            f.with_type(pa.null()) if f.name in unseen else f for f in binding.schema
        )

    try:
        return bound(node, engine, attrgetter("schema"))
    except BadQuery as error:
        if not has_unseen(node):
            raise
        try:
            with_nulls(node)
        except BadQuery:
            raise error from None
    return None


def bound(node: Node, engine: Engine, schema_of: SchemaOf) -> Binding | None:
    """Bind a node; None if a schema that it depends on is unknown. Raises BadQuery."""
    step = node.step
    if isinstance(step, Read | Tabulate):
        return None if step.schema is None else Binding(narrowed(step.schema, node.wanted))
    if not node.is_typed or None in (schemas := list(map(schema_of, node.inputs))):
        return None
    if not isinstance(step, SqlStep):
        return Binding(unified(narrowed(schema, node.wanted) for schema in schemas))
    given = tuple(_with_asked(step, side, schema) for side, schema in enumerate(schemas))
    if isinstance(step, Aggregate) and step.division:
        # Its types follow from the rows, and not from the parts that it merges.
        partial = node.inputs[0]
        partial = partial.inputs[0] if isinstance(partial.step, Exchange) else partial
        rows = _with_asked(step, 0, schema_of(partial.inputs[0]))
        return _bound_sql(node, step, engine, given, (rows,))
    return _bound_sql(node, step, engine, given, given)


def _bound_sql(
    node: Node,
    step: SqlStep,
    engine: Engine,
    given: tuple[pa.Schema, ...],
    written_for: tuple[pa.Schema, ...],
) -> Binding:
    """Bind SQL that is `given` some schemas, and whose expressions are `written_for` others."""
    inputs, typed = (
        tuple(computable(schema, step.uses(side)) for side, schema in enumerate(schemas))
        for schemas in (given, written_for)
    )
    try:
        _check_columns(step, typed)
        statement = step.statement(engine, *typed)
        columns = columns_of(engine, statement, *typed)
        if isinstance(step, Aggregate) and step.division:
            statement = step.merging(engine, *typed)
        named = step.named(*written_for)
        results = {one.name: _result(step, one, kind, named) for one, kind in columns}
        made = [one for one, _ in results.values()]
        check_uses(step.uses(0), [*made, *typed[0]])  # a result may use those before it
        schema = narrowed(unified([pa.schema(made)]), node.wanted)
        if isinstance(step, PartialAggregate):
            _check_parts(step, node.inputs[0], made)
    except BadQuery as error:
        words = [*_explained(str(error), step, typed), *_learnt_from_few(node)]
        raise BadQuery(f"{step}: {' '.join(words)}") from None
    selected = (
        f"{'NULL' if name == FILLER else results[name][1]} AS {quoted(name)}"
        for name in schema.names
    )
    outer, mirrored = f"SELECT {', '.join(selected)} FROM ", ""
    if isinstance(step, Join) and step.is_symmetric:
        mirrored = f"{outer}({step.statement(engine, *typed, is_mirrored=True)})"
    return Binding(schema, f"{outer}({statement})", inputs, typed == written_for, mirrored)


def _check_columns(step: SqlStep, inputs: tuple[pa.Schema, ...]) -> None:
    for side, schema in enumerate(inputs):
        check_uses(step.uses(side), schema)
        known = set(lowered(schema.names))
        missing = [key for key in step.shuffle_keys(side) or () if key.lower() not in known]
        names = iter(step.results if isinstance(step, Project | Aggregate) else ())
        for one in step.expressions:
            missing += (use.column for use in one.uses if use.column.lower() not in known)
            known.add(next(names, "").lower())  # a result may use those before it
        for name in filter(is_function, missing):
            raise BadQuery(f'column "{name}" not found')


def _check_parts(step: PartialAggregate, given: Node, parts: list[pa.Field]) -> None:
    """Refuse the least of dictionaries whose keys are in the order in which they were learnt."""
    is_learnt = given.is_learning or isinstance(given.step, Settle)
    if is_learnt and step.whole.division and step.whole.division.is_plain:
        kinds = (k for one in parts[len(step.whole.keys) :] for k in types_within(one.type))
        if any(map(pa.types.is_struct, kinds)):
            raise BadQuery("to compare dictionaries, order their keys in schema=")


def _with_asked(step: Step, side: int, schema: pa.Schema) -> pa.Schema:
    """Give a schema of which nothing is known the columns that a step reads."""
    for name in step.reads(side) if UNKNOWN in schema.names else ():
        if name.lower() not in lowered([*schema.names, *EVERY]):
            schema = schema.append(pa.field(name, pa.null()))
    return schema


def _result(
    step: SqlStep, made: pa.Field, sql_type: DuckDBPyType, inputs: Sequence[pa.Schema]
) -> tuple[pa.Field, str]:
    """A column and its SQL, with the same type whether or not the next step runs in this task."""
    name, origin, kind = quoted(made.name), step.origin(made.name), str(sql_type)
    used, fields = lowered(origin.columns), [one for schema in inputs for one in schema]
    sources = [one for one in fields if one.name.lower() in used]
    if origin.is_column and sources:
        return sources[0].with_name(made.name), name
    if kind.endswith("HUGEINT"):  # as sums of integers are
        if isinstance(step, PartialAggregate):
            return made, f"{name}::DECIMAL(38, 0)"
        return made.with_type(pa.int64()), f"{name}::BIGINT"
    # An expression may reach any column that the step reads, through an earlier result.
    reached = lowered(name for side in range(len(inputs)) for name in step.reads(side))
    read = [k for one in fields if one.name.lower() in reached for k in types_within(one.type)]
    if (
        kind.startswith(AS_TEXT)
        and not kind.endswith("]")
        and not (kind == "JSON" and JSON in read)
    ):
        mark = {WAS_ENUM: b""} if kind.startswith("ENUM") else None
        return pa.field(made.name, pa.string(), metadata=mark), f"{name}::VARCHAR"
    made = pa.field(made.name, result_type(made.type, sql_type, read))
    zones = [one.type.tz for one in sources if getattr(one.type, "tz", None)]
    if zones and getattr(made.type, "tz", None):
        return made.with_type(pa.timestamp(made.type.unit, zones[0])), name
    # Beyond 292 years, hours would overflow on their way to Arrow.
    return made, f"in_days({name})" if kind == "INTERVAL" else name


def _learnt_from_few(node: Node) -> Iterator[str]:
    limits = (one for one in walk(node) if isinstance(one.step, Limit) and one.step.is_final)
    if not all(one.is_typed for one in limits):
        yield "\nAfter limit, columns and types are those of its rows, unless you pass schema=."


def _explained(message: str, step: Step, inputs: tuple[pa.Schema, ...]) -> Iterator[str]:
    """Put what DuckDB says about our statement into words about the user's step."""
    missing = re.search(r"""olumn ["'](.*?)["']( not found| referenced that exists|$)""", message)
    results = step.results if isinstance(step, Project | Aggregate) else {}
    is_own = missing and missing[1] in results and missing[1] not in step.reads(0)
    if missing and is_own and results[missing[1]].unnests:
        yield (
            "unnest makes several columns of a struct, and each result is one: call the method, "
            "as in unnest('home'), or take its fields one by one, as in city='home.city'"
        )
    elif missing:
        known = [n for schema in inputs for n in names_of(schema) if not n.startswith(HIDDEN)]
        yield from about_missing_column(missing[1], known, step)
    elif re.search(r"""[&|~]"?\(BOOLEAN""", message):
        yield "SQL writes &, | and ~ of conditions as and, or and not."
    else:
        yield message
        yield from about_dates_in_strings(message, step, inputs)
    for side, schema in enumerate(inputs):
        for one in schema:
            if one.type == pa.null() and one.name.lower() in lowered(step.reads(side)):
                yield f"\nNo row has a value for {one.name!r}; schema= can give it a type."
