"""The logical plan of a query: a graph of `Node` objects, each a step with its inputs.

Plans are immutable, so optimizer rules return new plans. A node with several consumers is *shared*,
and is computed only once. `binding.py` computes schemas, and `rules/` optimizes plans.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any, cast
from weakref import WeakKeyDictionary

import pyarrow as pa

from peerdisco.dataset.plan.exchanges import Exchange
from peerdisco.dataset.plan.python_steps import (
    ColumnFunction,
    Function,
    Limit,
    Read,
    RowFunction,
    Tabulate,
)
from peerdisco.dataset.plan.sql_steps import PartialAggregate, Step
from peerdisco.dataset.tables.schemas import RequiredColumns, lowercase_names
from peerdisco.spec.calls.call_limits import CallLimits

if TYPE_CHECKING:
    from peerdisco.dataset.sources.deliveries import Load
    from peerdisco.dataset.sources.source import Source


@dataclass(frozen=True, eq=False, repr=False)
class Node:
    """A node of a logical query plan: one step, and the nodes that provide its input.

    Attributes:
        schema: The output schema, or None if it is unknown or the rows are Python objects.
        wanted: The columns that later steps need, or None for all columns.
        depth: The length of the longest chain of steps that ends in this node.
        source: For a `Read` step, the files or items to read.
        resources: For a Python function, the resources that it requests.
        limits: For a Python function, its call limits.
    """

    step: Step
    inputs: tuple[Node, ...] = ()
    schema: pa.Schema | None = None
    wanted: RequiredColumns = None
    depth: int = 0
    source: Source | None = None
    resources: Mapping[str, Any] = field(default_factory=dict)
    limits: CallLimits | None = None

    @property
    def exchange(self) -> Exchange:
        """The node's step, which must be an `Exchange`."""
        assert isinstance(self.step, Exchange)
        return self.step

    @property
    def names(self) -> frozenset[str]:
        """The lowercase column names, or an empty set if the schema is unknown."""
        if (names := _NAMES.get(self)) is None:
            names = lowercase_names(self.schema.names if self.schema is not None else ())
            _NAMES[self] = names
        return names

    @property
    def gives_rows(self) -> bool:
        """Whether the node produces Python objects instead of Arrow tables."""
        if self._passes_rows_on:
            return self.inputs[0].gives_rows
        if isinstance(self.step, Read):
            return self.step.gives_rows
        return isinstance(self.step, RowFunction)

    @property
    def is_typed(self) -> bool:
        """Whether all output rows share one schema, even if that schema is not known yet."""
        if self._passes_rows_on:
            return self.inputs[0].is_typed
        if isinstance(self.step, Read):
            return self.step.schema is not None
        if isinstance(self.step, ColumnFunction):
            return self.step.type is not None
        return not isinstance(self.step, Function)

    @property
    def is_inferring(self) -> bool:
        """Whether the node's schema is inferred at run time, and known only after its stage."""
        if isinstance(self.step, PartialAggregate):
            return self.inputs[0].is_inferring
        return isinstance(self.step, Tabulate) and self.step.schema is None

    @property
    def is_guessed(self) -> bool:
        """Whether the node reads a source whose types come from a sample and may be widened."""
        return isinstance(self.step, Read) and self.step.guess is not None

    @property
    def is_plain_parquet(self) -> bool:
        """Whether the node is a Parquet scan that needs no type conversion.

        Such a scan cannot produce bad records, and its types cannot be widened later.
        """
        is_parquet = self.source is not None and self.source.stored is not None
        is_converted = isinstance(self.step, Read) and bool(self.step.declared)
        return is_parquet and not (is_converted or self.is_guessed)

    @property
    def _passes_rows_on(self) -> bool:
        is_filter = isinstance(self.step, RowFunction) and self.step.method == "filter"
        return is_filter or isinstance(self.step, Exchange | Limit)

    def over(self, *inputs: Node) -> Node:
        """Return a node that applies the same step to different inputs.

        The new inputs must have the same columns as the old inputs.
        """
        return self if inputs == self.inputs else replace(self, inputs=inputs)

    def needs(self, side: int) -> RequiredColumns:
        """Return the columns that the node needs from input number `side`, or None for all."""
        needed = self.step.needs(side, self.wanted)
        return None if needed is None else sorted(needed)


_NAMES: WeakKeyDictionary[Node, frozenset[str]] = WeakKeyDictionary()
"""The names of each node's columns. As an attribute, they would be copied and pickled."""


def walk[N: Node](*roots: N) -> list[N]:
    """Return every node of the given plans once, with inputs before their consumers."""
    visited: dict[N, None] = {}
    path = [(root, False) for root in reversed(roots)]
    while path:
        node, is_expanded = path.pop()
        if is_expanded:
            visited[node] = None
        elif node not in visited:
            path += [(node, True), *((cast("N", child), False) for child in reversed(node.inputs))]
    return list(visited)


type Consumers = Mapping[Node, Sequence[Node]]


def find_consumers(root: Node) -> dict[Node, list[Node]]:
    """Map each node of a plan to the nodes that read its output.

    A consumer that reads the same node twice, such as a self-join, is listed twice.
    """
    readers: dict[Node, list[Node]] = {node: [] for node in walk(root)}
    for node in readers:
        for child in node.inputs:
            readers[child].append(node)
    return readers


def rewrite_plan(root: Node, rewrite: Callable[[Node, tuple[Node, ...]], Node]) -> Node:
    """Rebuild a plan bottom-up, calling `rewrite` with each node and its rewritten inputs."""
    replacements: dict[Node, Node] = {}
    for node in walk(root):
        replacements[node] = rewrite(node, tuple(replacements[child] for child in node.inputs))
    return replacements[root]


def map_sources(query: Node, change: Callable[[Source], Source]) -> Node:
    """Return a copy of the query with `change` applied once to each source."""
    changed: dict[int, Source] = {}

    def rewrite(node: Node, inputs: tuple[Node, ...]) -> Node:
        if node.source is None:
            return node.over(*inputs)
        if id(node.source) not in changed:
            changed[id(node.source)] = change(node.source)
        return replace(node, source=changed[id(node.source)])

    return rewrite_plan(query, rewrite)


def is_from_csv(root: Node) -> bool:
    """Return True if some of a query's types were inferred from CSV."""
    return any(node.source and node.source.is_from_csv for node in walk(root))


def find_loads(root: Node) -> list[Load]:
    """Return the selections of new files that a query reads."""
    loads = (load for node in walk(root) if node.source for load in node.source.loads)
    return list({id(load): load for load in loads}.values())


def is_idle_load(root: Node) -> bool:
    """Return True if a query reads with `not_in`, and has found no file with rows."""
    sources = [node.source for node in walk(root) if node.source and node.source.loads]
    return bool(sources) and not any(source.inputs for source in sources)


def has_unsampled_column(*roots: Node) -> bool:
    """Return True if the plans read a CSV column that had no values in the type sample."""
    return any(isinstance(node.step, Read) and node.step.unseen for node in walk(*roots))
