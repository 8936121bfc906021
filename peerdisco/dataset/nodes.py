"""`Node`: a step with its inputs, and `bound`, which finds its schema from theirs.

The client binds what it can, so that mistakes show at the call. Tasks bind the rest by the same
rules, once an earlier stage has learnt the types. Next: `stages.py`.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import pyarrow as pa

from peerdisco.client.warnings import did_you_mean
from peerdisco.dataset.engine import Engine, quoted
from peerdisco.dataset.python_steps import (
    Broadcast,
    Exchange,
    Function,
    Limit,
    Read,
    RowFunction,
    Tabulate,
)
from peerdisco.dataset.schemas import FILLER, UNKNOWN, Wanted, names_of, narrowed, unified
from peerdisco.dataset.steps import (
    EVERY,
    Aggregate,
    PartialAggregate,
    SqlStep,
    Step,
    columns_of,
    lowered,
)
from peerdisco.errors import BadQuery

_AS_TEXT = ("UUID", "JSON", "ENUM(", "BIT", "BIGNUM", "VARIANT", "TIME WITH")
"""Types that would not come back from Arrow as they went."""


class Binding(NamedTuple):
    """The schema of a node; for SQL also its statement, and the schemas that this reads."""

    schema: pa.Schema
    statement: str = ""
    inputs: tuple[pa.Schema, ...] = ()


@dataclass(eq=False, repr=False)
class Node:
    """A step of a query. Those of a dataset never change: a run works on copies.

    Attributes:
        binding: None while the schema is unknown, and for Python objects.
        wanted: The columns that later steps need.
        number: Its place among the nodes of its job.
        depth: The most steps that lead to it.
        source: Of a `Read`. Like `resources`, it is not sent to the tasks.
    """

    step: Step
    inputs: tuple[Node, ...] = ()
    binding: Binding | None = None
    wanted: Wanted = None
    number: int = 0
    depth: int = 0
    source: Any = None
    resources: Mapping[str, Any] = field(default_factory=dict)

    @property
    def _passes_rows_on(self) -> bool:
        is_filter = isinstance(self.step, RowFunction) and self.step.method == "filter"
        return is_filter or isinstance(self.step, Exchange | Limit)

    @property
    def gives_rows(self) -> bool:
        """Whether it gives Python objects, and not tables."""
        if self._passes_rows_on:
            return self.inputs[0].gives_rows
        return isinstance(self.step, RowFunction) or getattr(self.step, "gives_rows", False)

    @property
    def is_typed(self) -> bool:
        """Whether all its rows have one schema, even if that is not known yet."""
        if self._passes_rows_on:
            return self.inputs[0].is_typed
        if isinstance(self.step, Read):
            return self.step.schema is not None
        return not isinstance(self.step, Function)

    @property
    def is_learning(self) -> bool:
        """Whether its schema is known only after its stage."""
        if isinstance(self.step, PartialAggregate):
            return self.inputs[0].is_learning
        return isinstance(self.step, Tabulate) and self.step.schema is None


def walk(*roots: Node) -> list[Node]:
    """Nodes and all that they are made of, each once and after its inputs."""
    found: dict[Node, None] = {}

    def visit(node: Node) -> None:
        if node not in found:
            for one in node.inputs:
                visit(one)
            found[node] = None

    for root in roots:
        visit(root)
    return list(found)


def known_schema(node: Node) -> pa.Schema | None:
    """The schema of a node, if it is bound."""
    return node.binding.schema if node.binding else None


def bound(
    node: Node, engine: Engine, schema_of: Callable[[Node], pa.Schema | None] = known_schema
) -> Binding | None:
    """Bind a node; None if a schema that it depends on is unknown. Raises BadQuery."""
    step = node.step
    if isinstance(step, Read | Broadcast | Tabulate):
        return None if step.schema is None else Binding(narrowed(step.schema, node.wanted))
    if not node.is_typed or None in (schemas := list(map(schema_of, node.inputs))):
        return None
    if not isinstance(step, SqlStep):
        return Binding(unified(narrowed(schema, node.wanted) for schema in schemas))
    inputs = typed = tuple(_with_asked(step, side, schema) for side, schema in enumerate(schemas))
    if isinstance(step, Aggregate) and step.division:  # its types follow from the rows, not parts
        partial = node.inputs[0]
        partial = partial.inputs[0] if isinstance(partial.step, Exchange) else partial
        typed = (_with_asked(step, 0, schema_of(partial.inputs[0])),)
    try:
        statement = step.statement(engine, *typed)
        columns = columns_of(engine, statement, *typed)
        if isinstance(step, Aggregate) and step.division:
            statement = step.merging(engine, *typed)
        results = {one.name: _result(step, one, kind, typed) for one, kind in columns}
        schema = narrowed(unified([pa.schema(one for one, _ in results.values())]), node.wanted)
    except BadQuery as error:
        raise BadQuery(f"{step}: {' '.join(_explained(str(error), step, typed))}") from None
    selected = (
        f"{'NULL' if name == FILLER else results[name][1]} AS {quoted(name)}"
        for name in schema.names
    )
    return Binding(schema, f"SELECT {', '.join(selected)} FROM ({statement})", inputs)


def _with_asked(step: Step, side: int, schema: pa.Schema) -> pa.Schema:
    """Give a schema of which nothing is known the columns that a step reads."""
    for name in step.reads(side) if UNKNOWN in schema.names else ():
        if name.lower() not in lowered([*schema.names, *EVERY]):
            schema = schema.append(pa.field(name, pa.null()))
    return schema


def _result(
    step: SqlStep, made: pa.Field, kind: str, inputs: tuple[pa.Schema, ...]
) -> tuple[pa.Field, str]:
    """A column and its SQL, with the same type whether or not the next step runs in this task."""
    name, origin = quoted(made.name), step.origin(made.name)
    used = lowered(origin.columns)
    sources = [one.type for schema in inputs for one in schema if one.name.lower() in used]
    if origin.is_column and sources:
        return made.with_type(sources[0]), name
    if kind.endswith("HUGEINT"):  # as sums of integers are
        if isinstance(step, PartialAggregate):
            return made, f"{name}::DECIMAL(38, 0)"
        return made.with_type(pa.int64()), f"{name}::BIGINT"
    if kind.startswith(_AS_TEXT) and not kind.endswith("]"):
        return made.with_type(pa.string()), f"{name}::VARCHAR"
    zones = [one.tz for one in sources if getattr(one, "tz", None)]
    if zones and getattr(made.type, "tz", None):
        return made.with_type(pa.timestamp(made.type.unit, zones[0])), name
    # Beyond 292 years, hours would overflow on their way to Arrow.
    return made, f"in_days({name})" if kind == "INTERVAL" else name


def _explained(message: str, step: Step, inputs: tuple[pa.Schema, ...]) -> Iterator[str]:
    """Put what DuckDB says about our statement into words about the user's step."""
    if missing := re.search(r'olumn "(.*?)" (not found|referenced that exists)', message):
        known = [name for schema in inputs for name in names_of(schema)]
        yield f"there is no column {missing[1]!r}{did_you_mean(missing[1], known) or '.'}"
        if quoted(missing[1]) in str(step):
            yield "A text needs 'single quotes'."
        elif not missing[1].replace(" ", "").isidentifier():
            yield "An expression needs a name, as in with_columns(total='a + b')."
    elif re.search(r"""[&|~]"?\(BOOLEAN""", message):
        yield "SQL writes &, | and ~ of conditions as and, or and not."
    else:
        yield message
    for side, schema in enumerate(inputs):
        for one in schema:
            if one.type == pa.null() and one.name.lower() in lowered(step.reads(side)):
                yield f"\nNo row has a value for {one.name!r}; schema= can give it a type."
