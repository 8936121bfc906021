"""Cuts the graph of one job into the stages of a pipeline.

A stage takes every step that can run on what it has. Another one begins for a shuffle, for other
resources, or for steps that wait until types are learnt. What a later stage needs is *carried*
through those between. Next: `tasks.py`, which runs a stage.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from peerdisco.dataset.plan.nodes import Node, bound_early, walk
from peerdisco.dataset.plan.python_steps import Broadcast, Exchange, Function, Read
from peerdisco.dataset.plan.sql_steps import EVERY, Join, PartialAggregate, Partitioning
from peerdisco.dataset.sql.engine import planning_engine
from peerdisco.dataset.tables.schemas import is_wanted, lowered


@dataclass(eq=False)
class StagePlan:
    """What the tasks of one stage do.

    Attributes:
        is_shuffled: Whether a task reads some keys of all tasks before, and not all of one.
        resources: None until the stage has a function, which chooses them.
        nodes: Each after its inputs; they include the exchanges that end here.
        sent: The exchanges that begin here.
        carried: Those that begin before and end later.
    """

    is_shuffled: bool = False
    resources: Mapping[str, Any] | None = None
    nodes: list[Node] = field(default_factory=list)
    sent: list[Node] = field(default_factory=list)
    carried: list[Node] = field(default_factory=list)

    def lines(self) -> Iterator[str]:
        """Describe the stage, a step in each line."""
        for node in self.nodes:
            if isinstance(node.step, Read):
                yield node.source.described(node.wanted)
            elif isinstance(node.step, Join) and node.step.whole_side is not None:
                yield f"{node.step}, with {node.inputs[node.step.whole_side].source} broadcast"
            elif not isinstance(node.step, Exchange) and (text := str(node.step)):
                yield text
            for one in self.sent:
                if one.inputs[0] is node:
                    yield f"  {_destination(one)}"
        yield from (f"carry the rows that {_destination(one)}" for one in self.carried)


def _destination(node: Node) -> str:
    assert isinstance(node.step, Exchange)
    if (keys := node.step.keys) is None:
        return "go to a later stage"
    by = "all columns" if keys == EVERY else ", ".join(keys)
    return f"shuffle by {by}" if keys else "go to one task"


def copy_of(root: Node) -> Node:
    """Copy a graph, to change it."""
    copies: dict[Node, Node] = {}
    for node in walk(root):
        copies[node] = replace(node, inputs=tuple(copies[one] for one in node.inputs))
    return copies[root]


def prune(root: Node) -> None:
    """Let each node give only the columns that the root needs of it."""
    needs: dict[Node, list[Any]] = {root: [root.wanted]}
    for node in reversed(walk(root)):
        node.wanted = None if None in needs[node] else sorted(set().union(*needs[node]))
        for side, one in enumerate(node.inputs):
            needs.setdefault(one, []).append(node.step.needs(side, node.wanted))


def stages_of(root: Node) -> list[StagePlan]:
    """Put exchanges into a graph, bind it, and return its stages. Raises BadQuery."""
    stages = _Cutter(root).stages
    for node in walk(root):
        node.binding = bound_early(node, planning_engine())
    return stages


class _Cutter:
    def __init__(self, root: Node) -> None:
        waiting = [node for node in walk(root) if not isinstance(node.step, Broadcast)]
        has_one_source = sum(not node.inputs for node in waiting) == 1
        self.stages = [StagePlan(resources=None if has_one_source else {})]
        self._stage_of: dict[Node, int] = {}
        self._partitioning: dict[Node, Partitioning] = {}
        while waiting := [node for node in waiting if not self._take(node)]:
            # Steps without a shuffle go first, so that their rows keep their order.
            ready = filter(self._is_ready, waiting)
            is_shuffled = all(node.step.shuffle_keys(0) is not None for node in ready)
            self.stages.append(StagePlan(is_shuffled, {} if is_shuffled else None))

    def _is_ready(self, node: Node) -> bool:
        return all(one in self._stage_of or isinstance(one.step, Broadcast) for one in node.inputs)

    def _take(self, node: Node) -> bool:
        """Add a node to the last stage, if it can run there."""
        stage, sides = self.stages[-1], range(len(node.inputs))
        if not (self._is_ready(node) and all(self._can_read(node, side) for side in sides)):
            return False
        if isinstance(node.step, Function):
            if stage.resources not in (None, node.resources):
                return False
            stage.resources = node.resources
        node.inputs = tuple(self._brought(node, side) for side in sides)
        self._add(node)
        return True

    def _can_read(self, node: Node, side: int) -> bool:
        step, given = node.step, node.inputs[side]
        keys = step.shuffle_keys(side)
        if self._stage_of.get(given) != len(self.stages) - 1:
            return keys is None or self.stages[-1].is_shuffled
        if given.is_learning:
            division = step.whole.division if isinstance(step, PartialAggregate) else None
            return division is not None and division.is_plain
        if keys is None or (held := self._partitioning[given]) is None:
            return keys is None
        if isinstance(step, Join):  # its other side is partitioned by exactly these keys
            pairs = zip(keys, held, strict=False)
            return len(keys) == len(held) and all(key.lower() in names for key, names in pairs)
        return all((names if keys == EVERY else names & lowered(keys)) - {*EVERY} for names in held)

    def _brought(self, node: Node, side: int) -> Node:
        """An input of a node; if an earlier stage has it, an exchange in its place."""
        step, given, last = node.step, node.inputs[side], len(self.stages) - 1
        if (first := self._stage_of.get(given, last)) == last:
            return given
        keys, needed = step.shuffle_keys(side), step.needs(side, node.wanted)
        wanted = None if needed is None else sorted(needed)
        drops_nulls = isinstance(step, Join) and bool(keys) and not step.keeps_unmatched(side)
        name = f"{first}.{len(self.stages[first].sent)}"
        exchange = Node(Exchange(name, keys, drops_nulls), (given,), wanted=wanted)
        self.stages[first].sent.append(exchange)
        for between in self.stages[first + 1 : last]:
            between.carried.append(exchange)
        self._add(exchange)
        return exchange

    def _add(self, node: Node) -> None:
        node.number = 0 if isinstance(node.step, Exchange) else len(self._stage_of)
        self._stage_of[node] = len(self.stages) - 1
        self.stages[-1].nodes.append(node)
        held = node.step.partitioning(*map(self._partitioning.get, node.inputs))
        self._partitioning[node] = held and tuple(
            frozenset(name for name in names if is_wanted(name, node.wanted)) for names in held
        )
