"""`Node`: a step with its inputs. The nodes of a dataset are its *logical plan*.

A plan never changes: rules return another one. A node that two steps read is *shared*, and is
computed once. Next: `binding.py`, which finds the schemas, and `rules.py`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any, TypeVar, cast

import pyarrow as pa

from peerdisco.dataset.plan.exchanges import Exchange
from peerdisco.dataset.plan.python_steps import Function, Limit, Read, RowFunction, Tabulate
from peerdisco.dataset.plan.sql_steps import PartialAggregate, Step
from peerdisco.dataset.tables.schemas import Wanted, lowered
from peerdisco.spec.call_limits import CallLimits

if TYPE_CHECKING:
    from peerdisco.dataset.sources.source import Source


@dataclass(frozen=True, eq=False, repr=False)
class Node:
    """A step of a query, and the nodes whose rows it gets.

    Attributes:
        schema: None while it is unknown, and for Python objects.
        wanted: The columns that later steps need.
        depth: The most steps that lead to it.
        source: What a `Read` reads.
        resources: What a function asks for.
        limits: Those of a function's calls.
    """

    step: Step
    inputs: tuple[Node, ...] = ()
    schema: pa.Schema | None = None
    wanted: Wanted = None
    depth: int = 0
    source: Source | None = None
    resources: Mapping[str, Any] = field(default_factory=dict)
    limits: CallLimits | None = None

    @property
    def exchange(self) -> Exchange:
        """The step of a node that is known to be an exchange."""
        assert isinstance(self.step, Exchange)
        return self.step

    @property
    def names(self) -> frozenset[str]:
        """Those of its columns, in lower case; none while they are unknown."""
        return lowered(self.schema.names if self.schema is not None else ())

    @property
    def gives_rows(self) -> bool:
        """Whether it gives Python objects, and not tables."""
        if self._passes_rows_on:
            return self.inputs[0].gives_rows
        if isinstance(self.step, Read):
            return self.step.gives_rows
        return isinstance(self.step, RowFunction)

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

    @property
    def is_guessed(self) -> bool:
        """Whether it reads a source whose types its tasks may still widen."""
        return isinstance(self.step, Read) and self.step.guess is not None

    @property
    def _passes_rows_on(self) -> bool:
        is_filter = isinstance(self.step, RowFunction) and self.step.method == "filter"
        return is_filter or isinstance(self.step, Exchange | Limit)

    def over(self, *inputs: Node) -> Node:
        """The same step over other inputs, which have the same columns."""
        return self if inputs == self.inputs else replace(self, inputs=inputs)

    def needs(self, side: int) -> Wanted:
        """The columns that it needs of an input."""
        needed = self.step.needs(side, self.wanted)
        return None if needed is None else sorted(needed)


N = TypeVar("N", bound=Node)


def walk(*roots: N) -> list[N]:
    """Nodes and all that they are made of, each once and after its inputs."""
    found: dict[N, None] = {}
    path = [(root, False) for root in reversed(roots)]
    while path:
        node, has_inputs = path.pop()
        if has_inputs:
            found[node] = None
        elif node not in found:
            path += [(node, True), *((cast("N", one), False) for one in reversed(node.inputs))]
    return list(found)


def readers_in(root: Node) -> dict[Node, list[Node]]:
    """For each node of a plan, the nodes that read it: once for each side."""
    readers: dict[Node, list[Node]] = {node: [] for node in walk(root)}
    for node in readers:
        for one in node.inputs:
            readers[one].append(node)
    return readers


def rewritten(root: Node, rewrite: Callable[[Node, tuple[Node, ...]], Node]) -> Node:
    """Rewrite a plan from its sources up; `rewrite` gets each node, and its rewritten inputs."""
    made: dict[Node, Node] = {}
    for node in walk(root):
        made[node] = rewrite(node, tuple(made[one] for one in node.inputs))
    return made[root]


def is_from_csv(root: Node) -> bool:
    """Return True if some of a query's types were inferred from CSV."""
    return any(node.source and node.source.is_from_csv for node in walk(root))


def has_unseen(*roots: Node) -> bool:
    """Whether some nodes read a CSV with a column of which the sample had no value."""
    return any(isinstance(node.step, Read) and node.step.unseen for node in walk(*roots))
