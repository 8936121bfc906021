"""`lower`: from a logical plan to the stages of one job, which are its *physical plan*.

Each fragment gets the latest stage in which it can run, so a source is read just before it is
needed. The stages suffice even if every join is a shuffle. Where a side is broadcast, tasks bypass
the exchange and run the next fragment early; and a source is then read so much later that its rows
need not be carried. Next: `describing.py`, and `execution/tasks.py`, which runs a stage.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from peerdisco.dataset.plan.binding import Binding, bound_early
from peerdisco.dataset.plan.exchanges import (
    Exchange,
    JoinSide,
    LargeSide,
    Ranges,
    Result,
    Sharing,
    SmallSide,
)
from peerdisco.dataset.plan.fragments import Fragment, Fragments
from peerdisco.dataset.plan.nodes import Node, walk
from peerdisco.dataset.plan.python_steps import Read, Settle
from peerdisco.dataset.plan.sql_steps import Step
from peerdisco.messages import StageInput

NO_ROWS = " (no rows)"
"""Ends the name of an input that only gives a source without content a task."""


@dataclass(frozen=True, eq=False, repr=False)
class Operator(Node):
    """A node as tasks get it: without source and resources, which would change cache keys.

    Attributes:
        number: Its place among the operators of its job.
        binding: None while the schema is unknown, and for Python objects.
    """

    inputs: tuple[Operator, ...] = ()
    number: int = 0
    binding: Binding | None = None

    @property
    def name(self) -> str:
        """That of a source among the job's inputs, or of an exchange's tables."""
        return self.step.name if isinstance(self.step, Exchange) else f"input{self.number}"


@dataclass(frozen=True, eq=False)
class Program:
    """What the tasks of a stage know. Each runs the operators for which it gets rows.

    Attributes:
        graph: Its operators and all before them, each after its inputs, so that pickles stay flat.
        inputs: The sources and exchanges that it reads or carries, by their names.
        operators: All that may run here, with the exchanges that they feed.
        bypassable: The exchanges that its tasks bypass if the other side is broadcast.
        shuffles: Whether a task of the next stage reads some labels of all tasks, not all of one.
    """

    number: int
    graph: Sequence[Operator]
    inputs: Mapping[str, Operator]
    operators: Sequence[Operator]
    bypassable: Sequence[Operator]
    shuffles: bool


@dataclass(eq=False)
class Stage:
    """A stage on the client.

    Attributes:
        nodes: The steps and outgoing exchanges of its fragments.
        is_shuffled: Whether a task reads some labels of all tasks before; None if either will do.
        resources: None if it has no fragment.
        inputs: The inputs of the job that it reads, perhaps depending on the sizes of small sides.
    """

    nodes: list[Operator] = field(default_factory=list)
    is_shuffled: bool | None = None
    resources: Mapping[str, Any] | None = None
    inputs: list[StageInput] = field(default_factory=list)
    program: Program = field(init=False)

    def take(self, fragment: Fragment) -> bool:
        """Adopt the needs of a fragment, unless they conflict with those of another."""
        is_shuffled = fragment.is_shuffled if fragment.incoming else self.is_shuffled
        resources = fragment.resources or {}
        if self.is_shuffled not in (None, is_shuffled) or self.resources not in (None, resources):
            return False
        self.is_shuffled, self.resources = is_shuffled, resources
        return True


@dataclass(frozen=True)
class PhysicalPlan:
    """The stages of a query, the operator of its result, and the node of each of its sources."""

    stages: Sequence[Stage]
    root: Operator
    reads: Mapping[str, Node]


def lower(root: Node, *, may_thin: bool = True) -> PhysicalPlan:
    """Return the stages that compute a plan. Raises BadQuery."""
    if root.is_learning:  # each task has only its own types, and a result is one table
        root = Node(Settle(), (root,))
    return _Lowering(Fragments(root, may_thin=may_thin)).plan()


class _Lowering:
    def __init__(self, fragments: Fragments) -> None:
        self._fragments = fragments
        self._nodes = walk(fragments.root)
        self._small_sides = {
            node.step.limits.name: node for node in self._nodes if isinstance(node.step, SmallSide)
        }
        # A few failed files must not be all of a small side. The innermost side comes last here.
        likely = (one for one in self._small_sides.values() if _is_likely_broadcast(one))
        self._pools = {node: one.exchange.name for one in reversed([*likely]) for node in walk(one)}
        self._stages, self._stage_of = self._scheduled()
        self._operators: dict[Node, Operator] = {}

    def plan(self) -> PhysicalPlan:
        # Numbered by their stages, so that a change in a later one leaves the cache of the earlier.
        for number, node in enumerate(sorted(self._nodes, key=self._home)):
            self._operators[node] = operator = self._operator(node, number)
            self._stages[self._home(node)].nodes.append(operator)
        for node in self._nodes:
            for number, listed in self._listings(node):
                self._stages[number].inputs.append(listed)
        on_the_way: dict[Node, None] = {}
        for number, stage in enumerate(self._stages):
            stage.program = self._program(number, on_the_way)
        reads = {self._operators[node].name: node for node in self._nodes if node.source}
        return PhysicalPlan(self._stages, self._operators[self._fragments.root], reads)

    def _scheduled(self) -> tuple[list[Stage], dict[Fragment, int]]:
        """Place each fragment as late as it can run, counting back from the last stage."""
        fragments = self._fragments
        stages: list[Stage] = []
        heights: dict[Fragment, int] = {}
        for fragment in reversed(fragments.before([fragments.sender(fragments.root)])):
            sent = (one for one in fragment.outgoing if one is not fragments.root)
            height = max((heights[fragments.of[one]] + self._lead(one) for one in sent), default=0)
            while True:
                stages += (Stage() for _ in range(len(stages), height + 1))
                if stages[height].take(fragment):
                    break
                height += 1
            heights[fragment] = height
        return stages[::-1], {one: len(stages) - 1 - height for one, height in heights.items()}

    def _home(self, node: Node) -> int:
        """The stage of a step, or that in which an exchange begins, if every join is a shuffle."""
        step = node.inputs[0] if isinstance(node.step, Exchange) else node
        return self._stage_of[self._fragments.of[step]]

    def _lead(self, exchange: Node) -> int:
        """How many stages before its end an exchange begins."""
        if not isinstance(exchange.step, SmallSide | Ranges):
            return 1
        # A stage in between partitions the rows, when all are measured. A side that will probably
        # be broadcast comes before all the broadcast joins that lead to its own.
        lead, large = 2, self._large_side(exchange)
        while large is not None and _is_likely_broadcast(large):
            large = next(filter(_is_likely_broadcast, self._large_sides_before(large)), None)
            lead += large is not None
        return lead

    def _large_side(self, small: Node) -> Node | None:
        sides = self._fragments.of[small].incoming if isinstance(small.step, SmallSide) else ()
        return next((one for one in sides if self._small_side(one) is small), None)

    def _small_side(self, large: Node) -> Node | None:
        return (
            self._small_sides[large.step.limits.name] if isinstance(large.step, LargeSide) else None
        )

    def _large_sides_before(self, exchange: Node) -> list[Node]:
        sender = self._fragments.sender(exchange)
        given = sender.incoming if len(sender.outgoing) == 1 else ()
        return [one for one in given if isinstance(one.step, LargeSide)]

    def _operator(self, node: Node, number: int) -> Operator:
        inputs = tuple(self._operators[one] for one in node.inputs)
        operator = Operator(self._placed(node), inputs, wanted=node.wanted, number=number)
        binding = bound_early(operator)
        return replace(operator, binding=binding, schema=binding and binding.schema)

    def _placed(self, node: Node) -> Step:
        """The step of a node; for an exchange, with its stages."""
        step, fragments = node.step, self._fragments
        if not isinstance(step, Exchange):
            return step
        if isinstance(step, Result):
            return replace(step, arrival=len(self._stages))
        step = replace(step, arrival=self._stage_of[fragments.of[node]])
        if fragments.of[node].keeps_partitions:
            step = replace(step, sharing=Sharing.FIRST)
        if isinstance(step, LargeSide):
            small = self._small_sides[step.limits.name]
            step = replace(step, measured=self._stage_of[fragments.sender(small)])
        return step

    def _listings(self, node: Node) -> Iterator[tuple[int, StageInput]]:
        """The stages that may read the input of a node, with conditions of which one holds."""
        step, name = self._operators[node].step, self._operators[node].name
        if isinstance(step, SmallSide) and step.limits.rows is not None:
            # One task shuffles what was contributed in vain.
            yield step.arrival - 1, StageInput(name, (), (step.limits.rows_name,), pool=name)
        if isinstance(step, Read):
            fragment, pool = self._fragments.of[node], self._pools.get(node, "")
            broadcast: tuple[str, ...] = ()
            for large in self._joins_after(fragment):
                assert isinstance(large.step, LargeSide)
                decision = large.step.limits.rows_name
                yield self._stage_of[fragment], StageInput(name, broadcast, (decision,), pool)
                fragment, broadcast = self._fragments.of[large], (*broadcast, decision)
            yield self._stage_of[fragment], StageInput(name, broadcast, (), pool)

    def _joins_after(self, fragment: Fragment) -> Iterator[Node]:
        """The exchanges that all rows of a reading fragment pass in turn, and may bypass."""
        is_alone = not (fragment.incoming or fragment.resources)
        while is_alone and len(fragment.outgoing) == 1 and self._may_bypass(fragment.outgoing[0]):
            yield fragment.outgoing[0]
            fragment = self._fragments.of[fragment.outgoing[0]]
            is_alone = len(fragment.incoming) == 2 and not _sources(fragment)

    def _may_bypass(self, exchange: Node) -> bool:
        """Whether a broadcast lets the fragment after an exchange run in the tasks before it."""
        step = exchange.step
        if not isinstance(step, LargeSide) or step.limits.rows is None:
            return False
        # A union must wait until the types of all its inputs are certain.
        after = self._fragments.of[exchange]
        own = {*walk(exchange, self._small_sides[step.limits.name]), *after.nodes}
        others = [*_sources(after), *(one for one in walk(*after.nodes) if one not in own)]
        is_certain = not any(one.is_learning or one.is_guessed for one in others)
        return is_certain and not exchange.inputs[0].is_learning

    def _program(self, number: int, on_the_way: dict[Node, None]) -> Program:
        """Follow the rows that may enter a stage, and note the exchanges by which they leave."""
        stage, operators = self._stages[number], self._operators
        listed = {one.name for one in stage.inputs}
        inputs = [*on_the_way, *(one for one in self._nodes if operators[one].name in listed)]
        live = {one for one in inputs if not isinstance(one.step, Exchange)}
        running, bypassable = [], []
        on_the_way.update(dict.fromkeys(one for one in inputs if one not in live))
        for node in self._nodes:
            step, is_fed = operators[node].step, not live.isdisjoint(node.inputs)
            if is_fed or node in live:
                running.append(node)
            if not isinstance(step, Exchange):
                live.update([node] if is_fed else ())
            elif is_fed or node in on_the_way:
                is_measured = isinstance(step, LargeSide) and step.measured < number
                if is_measured and not stage.resources and self._may_bypass(node):
                    bypassable.append(node)
                    live.add(node)
                if step.arrival == number:
                    live.add(node)
                on_the_way[node] = None
                if step.arrival <= number:
                    del on_the_way[node]
        following = self._stages[number + 1 :]
        return Program(
            number,
            walk(*(operators[one] for one in (*inputs, *running))),
            {operators[one].name: operators[one] for one in inputs},
            [operators[one] for one in running],
            [operators[one] for one in bypassable],
            shuffles=bool(following) and following[0].is_shuffled is not False,
        )


def _sources(fragment: Fragment) -> list[Node]:
    return [node for node in fragment.nodes if node.source]


def _is_likely_broadcast(side: Node) -> bool:
    return isinstance(side.step, JoinSide) and side.step.limits.expects_broadcast
