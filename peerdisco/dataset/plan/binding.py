"""Binding: computing a plan node's output schema and SQL statement from its input schemas.

The client binds every node whose input types are known, so that mistakes are reported by the method
call that caused them. Tasks bind the remaining nodes after schema inference.
"""

import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from operator import attrgetter
from typing import Any, NamedTuple

import pyarrow as pa
from duckdb.sqltypes import DuckDBPyType

from peerdisco.dataflow.columns.json_types import JSON
from peerdisco.dataflow.columns.nesting import types_within
from peerdisco.dataset.plan.checks.doubts import check_doubts
from peerdisco.dataset.plan.checks.hints import (
    about_column_types,
    about_dates_in_strings,
    about_missing_column,
)
from peerdisco.dataset.plan.exchanges import Exchange
from peerdisco.dataset.plan.join_step import Join
from peerdisco.dataset.plan.nodes import Node, is_idle_load, walk
from peerdisco.dataset.plan.python_steps import ColumnFunction, Limit, Read, Settle, Tabulate
from peerdisco.dataset.plan.sql_steps import (
    EVERY,
    Aggregate,
    PartialAggregate,
    Project,
    SqlStep,
    Step,
    output_columns,
    substitute_inputs,
)
from peerdisco.dataset.plan.staged_aggregates import DistinctParts
from peerdisco.dataset.sql.engine import Engine, planning_engine, quoted
from peerdisco.dataset.sql.expressions import Expression
from peerdisco.dataset.sql.rounded_strings import check_rounded_strings
from peerdisco.dataset.sql.time_comparisons import check_interval_columns, check_offsets
from peerdisco.dataset.sql.types import AS_TEXT, result_type
from peerdisco.dataset.sql.uses import check_uses, computable_schema, is_function
from peerdisco.dataset.tables.schemas import (
    FILLER,
    HIDDEN,
    UNKNOWN,
    WAS_ENUM,
    has_only_common_types,
    lowercase_names,
    narrow_schema,
    unify_schemas,
    visible_names,
)
from peerdisco.errors import BadQuery

type SchemaOf = Callable[[Any], pa.Schema | None]
"""A callback that returns a node's schema, or None if the schema is unknown."""


class Binding(NamedTuple):
    """The resolved schema and SQL of a plan node.

    Attributes:
        schema: The output schema.
        statement: The SQL statement, or an empty string if the step is not SQL.
        inputs: The schemas that the statement reads.
        is_fusible: Whether the next step can inline the statement without any change of types.
        mirrored: For a symmetric join, the statement with the two sides swapped.
    """

    schema: pa.Schema
    statement: str = ""
    inputs: tuple[pa.Schema, ...] = ()
    is_fusible: bool = True
    mirrored: str = ""


def build_node(step: Step, *inputs: Node, **fields: Any) -> Node:
    """Create a plan node, and compute its schema if the input types are known.

    Raises BadQuery if the step is invalid for those types.
    """
    node = Node(step, inputs, depth=1 + max((child.depth for child in inputs), default=0), **fields)
    try:
        return fit_valueless_columns(inputs, lambda fitted: _with_schema(node.over(*fitted)))
    except BadQuery:
        check_doubts(node, ())  # An undecided column is a string, which may be the cause.
        raise


def _with_schema(node: Node) -> Node:
    binding = bind_on_client(node)
    return replace(node, schema=binding and binding.schema)


def bind_on_client(node: Node) -> Binding | None:
    """Compute a node's schema and SQL before the job runs, or None if an input's is unknown."""
    try:
        return bind(node, planning_engine(), attrgetter("schema"))
    except BadQuery:
        if is_idle_load(node):  # Its columns are a guess, and its write does not run the query.
            return None
        raise


def retype(roots: Sequence[Node], kinds: Mapping[Node, Mapping[str, pa.DataType]]) -> list[Node]:
    """Return plans in which some scans of CSV files or sheets give some columns other types.

    Raises BadQuery if a later step does not accept these types.
    """
    retyped: dict[Node, Node] = {}
    for node in walk(*roots):
        changed = node.over(*(retyped[child] for child in node.inputs))
        if node.source and isinstance(node.step, Read) and kinds.get(node):
            source = node.source.with_types(kinds[node])
            changed = replace(node, step=replace(source.read, draws=node.step.draws), source=source)
        retyped[node] = node if changed is node else _with_schema(changed)
    return [retyped[root] for root in roots]


def fit_valueless_columns[T](roots: Sequence[Node], use: Callable[[Sequence[Node]], T]) -> T:
    """Call `use` with some plans, giving columns without values another type if it needs that.

    Such a column is a string as long as possible, because `NA` may be a real value.
    """
    try:
        return use(roots)
    except BadQuery as error:
        failure = error

    def attempt(columns: Sequence[tuple[Node, str]]) -> list[T]:
        kinds = {scan: {name: kind for own, name in columns if own is scan} for scan in scans}
        try:
            return [use(retype(roots, kinds))]
        except BadQuery:
            return []

    def minimize(kept: list[Any], rest: list[Any]) -> list[Any]:
        if attempt(kept):
            return []
        if len(rest) == 1:
            return rest
        first, second = rest[: len(rest) // 2], rest[len(rest) // 2 :]
        second = minimize(kept + first, second)
        return minimize(kept + second, first) + second

    scans = {node: node.source.valueless for node in walk(*roots) if node.source}
    columns = [(scan, name) for scan, names in scans.items() for name in names]
    # DuckDB cannot choose among the functions of times for the type null.
    for kind in (pa.null(), pa.timestamp("us")) if columns else ():  # noqa: B007 - `attempt` reads it.
        if attempt(columns):
            return attempt(minimize([], columns))[0]
    raise failure


def bind(node: Node, engine: Engine, schema_of: SchemaOf) -> Binding | None:
    """Compute a node's schema and SQL, or return None if an input schema is unknown.

    Raises BadQuery if the step is invalid for its inputs.
    """
    step = node.step
    if isinstance(step, Read | Tabulate):
        return None if step.schema is None else Binding(narrow_schema(step.schema, node.wanted))
    if not node.is_typed:
        return None
    schemas = list(map(schema_of, node.inputs))
    if None in schemas:
        return None
    if isinstance(step, ColumnFunction):
        return Binding(narrow_schema(step.extend(schemas[0], step.type), node.wanted))
    if not isinstance(step, SqlStep):
        return Binding(unify_schemas(narrow_schema(schema, node.wanted) for schema in schemas))
    inputs = tuple(
        _add_referenced_columns(step, side, schema) for side, schema in enumerate(schemas)
    )
    if isinstance(step, Aggregate) and step.division:
        # The result types depend on the original rows, not on the partial aggregates.
        partial = node.inputs[0]
        while isinstance(partial.step, Exchange | DistinctParts):
            partial = partial.inputs[0]
        rows = _add_referenced_columns(step, 0, schema_of(partial.inputs[0]))
        return _bind_sql(node, step, engine, inputs, (rows,))
    return _bind_sql(node, step, engine, inputs, inputs)


def _bind_sql(
    node: Node,
    step: SqlStep,
    engine: Engine,
    received: tuple[pa.Schema, ...],
    written_for: tuple[pa.Schema, ...],
) -> Binding:
    """Compute the schema and statement of a SQL step.

    `received` are the schemas that the step reads at run time, and `written_for` are the schemas
    that the user's expressions refer to. They differ only after a partial aggregation.
    """
    inputs, typed = (
        tuple(computable_schema(schema, step.uses(side)) for side, schema in enumerate(schemas))
        for schemas in (received, written_for)
    )
    try:
        _check_columns(step, typed)
        check_interval_columns(*_expressions_and_fields(step, typed))
        statement = step.statement(engine, *typed)
        copies = step.list_copies(*typed) if all(map(has_only_common_types, typed)) else ()
        columns = [] if copies else output_columns(engine, statement, *typed)
        _check_strings(step, engine, typed)
        if isinstance(step, Aggregate) and step.division:
            statement = step.merge_statement(engine, *typed)
        named = _index_inputs(step, step.named(*written_for))
        results = {
            field.name: _bind_output_column(step, field, sql_type, named)
            for field, sql_type in columns
        }
        for name in copies:
            source = named.find(step.origin(name).columns)[0]
            results[name] = source.with_name(name), quoted(name)
        outputs = [field for field, _ in results.values()]
        # An output column may refer to earlier ones.
        check_uses(step.uses(0), [*outputs, *typed[0]])
        schema = narrow_schema(unify_schemas([pa.schema(outputs)]), node.wanted)
        if isinstance(step, PartialAggregate):
            _check_parts(step, node.inputs[0], outputs)
    except BadQuery as error:
        words = [*_explain_error(str(error), step, typed), *_inference_hint(node)]
        raise BadQuery(f"{step}: {' '.join(words)}") from None
    selected = (
        f"{'NULL' if name == FILLER else results[name][1]} AS {quoted(name)}"
        for name in schema.names
    )
    outer = f"SELECT {', '.join(selected)} FROM "
    mirrored = ""
    if isinstance(step, Join) and step.is_symmetric:
        mirrored = f"{outer}({step.statement(engine, *typed, is_mirrored=True)})"
    return Binding(schema, f"{outer}({statement})", inputs, typed == written_for, mirrored)


def _check_columns(step: SqlStep, inputs: tuple[pa.Schema, ...]) -> None:
    for side, schema in enumerate(inputs):
        check_uses(step.uses(side), schema)
        known = set(lowercase_names(schema.names))
        missing = [key for key in step.shuffle_keys(side) or () if key.lower() not in known]
        names = iter(step.results if isinstance(step, Project | Aggregate) else ())
        for expression in step.expressions:
            missing += (use.column for use in expression.uses if use.column.lower() not in known)
            known.add(next(names, "").lower())  # An output column may refer to earlier ones.
        for name in filter(is_function, missing):
            raise BadQuery(f'column "{name}" not found')


def check_time_comparisons(step: SqlStep, engine: Engine, inputs: Sequence[pa.Schema]) -> None:
    """Raise BadQuery if a step would compare times or intervals incorrectly.

    This depends on the column types of the step's inputs.
    """
    check_interval_columns(*_expressions_and_fields(step, inputs))
    _check_strings(step, engine, inputs)


def _expressions_and_fields(
    step: SqlStep, inputs: Sequence[pa.Schema]
) -> tuple[Sequence[Expression], list[pa.Field]]:
    expressions = [step.where] if isinstance(step, Join) and step.where else step.expressions
    return expressions, [field for schema in inputs for field in schema]


def _check_strings(step: SqlStep, engine: Engine, inputs: Sequence[pa.Schema]) -> None:
    def explain(edit: Callable[[str], str]) -> str:
        statement = edit(step.statement(engine, *inputs))
        views = {f"t{side}": schema for side, schema in enumerate(inputs)}
        return engine.explain(substitute_inputs(statement, list(views)), views)

    expressions, fields = _expressions_and_fields(step, inputs)
    check_offsets(expressions, fields, explain)
    check_rounded_strings(expressions, explain)


def _check_parts(step: PartialAggregate, child: Node, parts: list[pa.Field]) -> None:
    """Reject `min` and `max` of inferred structs, whose field order can differ between tasks."""
    is_inferred = child.is_inferring or isinstance(child.step, Settle)
    if is_inferred and step.whole.division and step.whole.division.is_plain:
        part_types = (
            inner for part in parts[len(step.whole.keys) :] for inner in types_within(part.type)
        )
        if any(map(pa.types.is_struct, part_types)):
            raise BadQuery("to compare dictionaries, order their keys in schema=")


def _add_referenced_columns(step: Step, side: int, schema: pa.Schema) -> pa.Schema:
    """Add the columns that a step reads to an incomplete schema, as columns of type null.

    A schema whose columns are all known is returned unchanged.
    """
    for name in step.reads(side) if UNKNOWN in schema.names else ():
        if name.lower() not in lowercase_names([*schema.names, *EVERY]):
            schema = schema.append(pa.field(name, pa.null()))
    return schema


class _Inputs(NamedTuple):
    """The input columns of a step, indexed so that each output column is bound in constant time.

    Attributes:
        positions: The indexes into `fields`, by lowercase name.
        types: The distinct types within the columns that the step reads.
    """

    fields: list[pa.Field]
    positions: dict[str, list[int]]
    types: list[pa.DataType]

    def find(self, names: Iterable[str]) -> list[pa.Field]:
        found = (index for name in lowercase_names(names) for index in self.positions.get(name, ()))
        return [self.fields[index] for index in sorted(found)]


def _index_inputs(step: SqlStep, schemas: Sequence[pa.Schema]) -> _Inputs:
    inputs = _Inputs([field for schema in schemas for field in schema], {}, [])
    for index, field in enumerate(inputs.fields):
        inputs.positions.setdefault(field.name.lower(), []).append(index)
    # An expression may reach any column that the step reads, through an earlier result.
    for field in inputs.find(name for side in range(len(schemas)) for name in step.reads(side)):
        inputs.types.extend(
            inner for inner in types_within(field.type) if inner not in inputs.types
        )
    return inputs


def _bind_output_column(
    step: SqlStep, output: pa.Field, sql_type: DuckDBPyType, inputs: _Inputs
) -> tuple[pa.Field, str]:
    """Return the Arrow field of an output column, and the SQL that casts the column to it.

    The cast makes the type the same whether or not the next step runs in the same task.
    """
    name = quoted(output.name)
    origin = step.origin(output.name)
    sources = inputs.find(origin.columns)
    if origin.is_column and sources:
        return sources[0].with_name(output.name), name
    type_name = str(sql_type)
    if type_name.endswith("HUGEINT"):  # DuckDB uses this type for sums of integers.
        if isinstance(step, PartialAggregate):
            return output, f"{name}::DECIMAL(38, 0)"
        return output.with_type(pa.int64()), f"{name}::BIGINT"
    if (
        type_name.startswith(AS_TEXT)
        and not type_name.endswith("]")
        and not (type_name == "JSON" and JSON in inputs.types)
    ):
        mark = {WAS_ENUM: b""} if type_name.startswith("ENUM") else None
        return pa.field(output.name, pa.string(), metadata=mark), f"{name}::VARCHAR"
    output = pa.field(output.name, result_type(output.type, sql_type, inputs.types))
    zones = [source.type.tz for source in sources if getattr(source.type, "tz", None)]
    if zones and getattr(output.type, "tz", None):
        return output.with_type(pa.timestamp(output.type.unit, zones[0])), name
    # Express intervals in days: more than 292 years in hours would overflow in Arrow.
    return output, f"in_days({name})" if type_name == "INTERVAL" else name


def _inference_hint(node: Node) -> Iterator[str]:
    limits = (
        other for other in walk(node) if isinstance(other.step, Limit) and other.step.is_final
    )
    if not all(limit.is_typed for limit in limits):
        yield (
            "\nAfter limit, columns and types are inferred from the remaining rows, unless you "
            "pass schema=."
        )


def _explain_error(message: str, step: Step, inputs: tuple[pa.Schema, ...]) -> Iterator[str]:
    """Rewrite a DuckDB error about generated SQL as sentences about the user's step."""
    missing = re.search(r"""olumn ["'](.*?)["']( not found| referenced that exists|$)""", message)
    results = step.results if isinstance(step, Project | Aggregate) else {}
    is_own = missing and missing[1] in results and missing[1] not in step.reads(0)
    if missing and is_own and results[missing[1]].unnests:
        yield (
            "unnest turns a struct into several columns, but each expression must return one "
            "column: call the method, as in unnest('home'), or take its fields one by one, as in "
            "city='home.city'"
        )
    elif missing:
        known = [n for schema in inputs for n in visible_names(schema) if not n.startswith(HIDDEN)]
        yield from about_missing_column(missing[1], known, step)
    elif re.search(r"""[&|~]"?\(BOOLEAN""", message):
        yield "In a SQL condition, write AND, OR and NOT instead of &, | and ~."
    else:
        names = (name for side in range(len(inputs)) for name in step.reads(side))
        yield about_column_types(message, inputs, names)
        yield from about_dates_in_strings(message, step, inputs)
    for side, schema in enumerate(inputs):
        for field in schema:
            if field.type == pa.null() and field.name.lower() in lowercase_names(step.reads(side)):
                yield f"\nNo row has a value for {field.name!r}; schema= can give it a type."
