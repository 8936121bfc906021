"""Converts an optimized plan to one SQL statement, which a single task runs.

The statement nests the SQL that `binding.py` generates for each step, so its types and values are
those of the stages. A node with several consumers becomes a materialized `WITH` query. The task
defines a `WITH` query for each source (`execution/statement_tasks.py`).

Job packs name this module, so its classes and their fields must not be renamed.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import count

import pyarrow as pa

from peerdisco.dataset.plan.binding import bind_on_client
from peerdisco.dataset.plan.exchanges import Result
from peerdisco.dataset.plan.join_step import Join
from peerdisco.dataset.plan.nodes import Node, find_consumers, walk
from peerdisco.dataset.plan.order import has_order
from peerdisco.dataset.plan.partitions import Partition
from peerdisco.dataset.plan.programs import Operator, Program
from peerdisco.dataset.plan.python_steps import Limit, Read, Union
from peerdisco.dataset.plan.sql_steps import (
    ASCENDING,
    BY_PLACE,
    BY_VALUES,
    FIRST,
    Aggregate,
    Sort,
    Step,
    substitute_inputs,
)
from peerdisco.dataset.plan.staged_aggregates import plan_staged_aggregate
from peerdisco.dataset.plan.stages.statement_steps import (
    AVERAGES,
    Obstacle,
    check_types,
    find_argument_types,
    is_exact_number,
    is_table,
)
from peerdisco.dataset.sql.engine import Engine, Query, quoted
from peerdisco.dataset.sql.expressions import (
    Tree,
    column,
    parse_tree,
    replace_nodes,
    tree_to_sql,
)

RESULT = Result("result", None, arrival=1)
EMPTY_PROGRAM = Program(0, (), {}, (), (), shuffles=False)
"""A statement's stage has no operators for its task to run, and sends all rows to the result."""


@dataclass(frozen=True)
class Table:
    """A source of a statement.

    Attributes:
        rows: The operator that provides the source's typed rows.
        label: The source's name on the job's page.
        is_scanned: Whether DuckDB should read the files itself. Otherwise the task buffers them.
        row_bytes: The estimated decoded size of the columns that the statement uses, per row.
    """

    rows: Operator
    label: str
    is_scanned: bool
    row_bytes: float

    @property
    def read(self) -> Operator:
        return self.rows.inputs[0] if self.rows.inputs else self.rows


@dataclass(frozen=True)
class Statement:
    """The SQL of a whole query, which reads each table under the name of its operator.

    Attributes:
        shared: The definitions of the `WITH` queries that `text` uses, in dependency order.
        thread_bytes_max: The task gives up if each of its threads would have to decode more.
    """

    tables: Sequence[Table]
    shared: Sequence[str]
    text: str
    schema: pa.Schema
    thread_bytes_max: int


@dataclass(frozen=True)
class WholeSort(Sort):
    """A sort of all rows in one statement. The last term of its order breaks all ties."""

    def __str__(self) -> str:
        return str(Sort(self.order[:-1], self.count))

    def statement(self, _engine: Engine, *schemas: pa.Schema) -> str:
        terms = [f"{term.text} {term.order}" for term in self.order]
        if self.order[-1] == BY_VALUES:  # DuckDB sorts columns faster than a struct of them.
            terms[-1:] = (f"{quoted(name)} {ASCENDING}" for name in schemas[0].names)
            floats = (field.name for field in schemas[0] if pa.types.is_floating(field.type))
            terms += (f"signbit({quoted(name)})" for name in floats)  # 0.0 ties with -0.0.
        limit = "" if self.count is None else f" LIMIT {self.count}"
        return f"SELECT * FROM {FIRST} ORDER BY {', '.join(terms)}{limit}"


def bind_statement(root: Node) -> tuple[Operator, dict[str, Node]]:
    """Return the `Result` operator of an optimized plan, and its source nodes by input name.

    Raises Obstacle if a type would change within one statement, and BadQuery as `lower` does.
    """
    numbers = count()
    operators: dict[Node, Operator] = {}
    consumers = find_consumers(root)
    for node in consumers:
        inputs = [operators[child] for child in node.inputs]
        for step in _list_whole_steps(node, inputs, consumers[node]):
            inputs = [
                _bind(Operator(step, tuple(inputs), wanted=node.wanted, number=next(numbers)))
            ]
        (operators[node],) = inputs
    result = Operator(RESULT, (operators[root],), number=next(numbers))
    return _bind(result), {operators[node].name: node for node in operators if node.source}


def _bind(operator: Operator) -> Operator:
    binding = bind_on_client(operator)
    if binding is None and not operator.is_typed:  # A `Tabulate` step follows.
        return operator
    inputs = zip(operator.inputs, binding.inputs, strict=False) if binding else ()
    is_exact = all(schema.equals(child.schema) for child, schema in inputs)
    if binding is None or not (binding.is_fusible and is_exact):
        raise Obstacle(f"the step '{operator.step}' receives a type that DuckDB would change")
    bound = replace(operator, binding=binding, schema=binding.schema)
    check_types(bound)
    return bound


def _list_whole_steps(
    node: Node, inputs: Sequence[Operator], consumers: Sequence[Node]
) -> Iterator[Step]:
    """Yield the steps that do a node's work for all rows at once, with repeatable results."""
    step = node.step
    if isinstance(step, Partition):
        keys = [replace(column(key), order=ASCENDING) for key in step.keys]
        yield _break_ties(Sort([*keys, *step.order]), inputs[0])
    elif isinstance(step, Sort):
        yield from [_break_ties(step, inputs[0])] if step.is_final else ()
    elif isinstance(step, Limit) and not step.is_final:
        if any(isinstance(later.step, Limit) and later.step.is_final for later in consumers):
            return
        if not has_order(inputs[0]):  # Otherwise the fastest thread would choose the rows.
            yield WholeSort([BY_VALUES], step.count)
        else:
            yield replace(step, is_final=True)
    elif isinstance(step, Aggregate):
        yield _divide_averages(step, inputs[0])
    else:
        yield step


def _break_ties(sort: Sort, rows: Node) -> WholeSort:
    if sort.order[-1] in (BY_PLACE, BY_VALUES):
        return WholeSort(sort.order, sort.count)
    return WholeSort([*sort.order, BY_PLACE if has_order(rows) else BY_VALUES], sort.count)


def _divide_averages(step: Aggregate, rows: Node) -> Aggregate:
    """Compute averages as the stages do. DuckDB's own `avg` can differ in its last digit."""
    kinds = find_argument_types(step, AVERAGES, rows)
    if not kinds or plan_staged_aggregate(step) == [step]:
        return step
    if not all(is_exact_number(kind) or pa.types.is_floating(kind) for kind in kinds):
        return step

    def divide(tree: Tree) -> Tree | None:
        if tree.get("function_name", "").lower() not in AVERAGES:
            return None
        call = tree_to_sql(tree)
        arguments = call[call.index("(") :]
        return parse_tree(f"(sum{arguments})::DOUBLE / count{arguments}")

    results = {
        name: replace(result, text=tree_to_sql(replace_nodes(parse_tree(result.text), divide)))
        for name, result in step.results.items()
    }
    return replace(step, results=results)


def render(result: Operator) -> tuple[list[str], str]:
    """Return the `WITH` queries and the main query of a bound plan. Raises Obstacle."""
    consumers = find_consumers(result)
    shared = []
    texts: dict[Node, str] = {}
    for node in walk(*result.inputs):
        if is_table(node):
            texts[node] = f"FROM {node.name}"
        elif node.is_typed:
            inputs = [Query(child.schema, texts[child], {}).as_input for child in node.inputs]
            texts[node] = _render_step(node, inputs)
            if len(consumers[node]) > 1:
                shared.append(f"step{node.number} AS MATERIALIZED ({texts[node]})")
                texts[node] = f"FROM step{node.number}"
    return shared, texts[result.inputs[0]]


def _render_step(node: Operator, inputs: Sequence[str]) -> str:
    step = node.step
    assert node.binding is not None
    if isinstance(step, Union):
        branches = zip(node.inputs, inputs, strict=True)
        return " UNION ALL ".join(
            f"SELECT {_select(node.schema, child)} FROM {text}" for child, text in branches
        )
    if isinstance(step, Limit):
        columns = _select(node.schema, node.inputs[0])
        return f"SELECT {columns} FROM {inputs[0]} LIMIT {step.count} OFFSET {step.offset}"
    return substitute_inputs(node.binding.statement, inputs)


def _select(schema: pa.Schema, child: Node) -> str:
    """Return the terms that read `schema` from a node, with nulls for the columns that it lacks."""
    types = {field.name.lower(): field.type for field in child.schema or ()}
    terms = []
    for field in schema:
        name = quoted(field.name)
        child_type = types.get(field.name.lower(), pa.null())
        if child_type not in (field.type, pa.null()):
            raise Obstacle(f"a union converts the column {field.name} to another type")
        terms.append(f"{'NULL' if child_type == pa.null() else name} AS {name}")
    return ", ".join(terms)


def streams_from_source(node: Node) -> bool:
    """Return True if the tasks that read a source could also produce a node's rows."""
    streaming: set[Node] = set()
    for other in walk(node):
        is_shuffled = other.step.shuffle_keys(0) is not None and not isinstance(other.step, Join)
        if isinstance(other.step, Read) or not (is_shuffled or streaming.isdisjoint(other.inputs)):
            streaming.add(other)
    return node in streaming
