"""`lower`: from a logical plan to the stages of one job, which are its *physical plan*.

Each fragment gets the latest stage in which it can run, so a source is read just before it is
needed. The stages suffice even if every join is a shuffle. Where a side is broadcast, tasks bypass
the exchange and run the next fragment early; and a source is then read so much later that its rows
need not be carried. Whatever depends on the size of a small side is in a later stage than that
side. Next: `programs.py`.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import permutations
from typing import Any

from peerdisco.dataset.plan.binding import bound_early
from peerdisco.dataset.plan.exchanges import (
    Exchange,
    LargeSide,
    Ranges,
    Result,
    Sharing,
    SmallSide,
)
from peerdisco.dataset.plan.fragments import Fragment, Fragments
from peerdisco.dataset.plan.nodes import Node, walk
from peerdisco.dataset.plan.programs import Operator, Program
from peerdisco.dataset.plan.python_steps import Read, Settle, Union
from peerdisco.dataset.plan.sql_steps import Step
from peerdisco.messages import StageInput


@dataclass(eq=False)
class Stage:
    """A stage on the client.

    Attributes:
        nodes: The steps and outgoing exchanges of its fragments.
        is_shuffled: Whether a task reads some labels of all tasks before; None if either will do.
        resources: None if it has no fragment.
        inputs: The inputs of the job that it reads, perhaps depending on the sizes of small sides.
        beside: The other stages that run the other branches of its unions; see `_link_branches`.
    """

    nodes: list[Operator] = field(default_factory=list)
    is_shuffled: bool | None = None
    resources: Mapping[str, Any] | None = None
    inputs: list[StageInput] = field(default_factory=list)
    beside: set[int] = field(default_factory=set)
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
        sides = reversed(fragments.joins.sides_apart.items())
        self._pools = {node: name for name, side in sides for node in walk(side)}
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
            if isinstance(node.step, Union):
                self._link_branches(node)
        arriving: list[Node] = []
        for number, stage in enumerate(self._stages):
            stage.program, arriving = self._program(number, arriving)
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

    def _link_branches(self, union: Node) -> None:
        """Let a fraction of bad records count all branches of a union, whatever their depth.

        Branches of equal depth share their stages, so they count together anyway.
        """
        branches = {frozenset(map(self._home, walk(branch))) for branch in union.inputs}
        for own, other in permutations(branches, 2):
            for number in {*own, self._home(union)} - {0}:  # the first only reads sources
                self._stages[number].beside |= other - {number}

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
        has_other_rows = bool(fragment.incoming)
        while not has_other_rows and len(fragment.outgoing) == 1:
            (exchange,) = fragment.outgoing
            if not self._may_bypass(exchange, self._stage_of[fragment]):
                return
            yield exchange
            fragment = self._fragments.of[exchange]
            has_other_rows = len(fragment.incoming) > 2 or bool(_sources(fragment))

    def _may_bypass(self, exchange: Node, stage: int) -> bool:
        """Whether a broadcast lets the tasks of a stage run the fragment after an exchange."""
        step = self._operators[exchange].step
        if not isinstance(step, LargeSide) or step.limits.rows is None or step.measured >= stage:
            return False
        if self._stages[stage].resources or exchange.inputs[0].is_learning:
            return False
        # A union must wait until the types of all its inputs are certain.
        after = self._fragments.of[exchange]
        own = {*walk(exchange, self._small_sides[step.limits.name]), *after.nodes}
        others = [*_sources(after), *(one for one in walk(*after.nodes) if one not in own)]
        return not any(one.is_learning or one.is_guessed for one in others)

    def _program(self, number: int, arriving: Sequence[Node]) -> tuple[Program, list[Node]]:
        """Follow all rows that may enter a stage; also return the exchanges by which they leave."""
        operators = self._operators
        listed = {one.name for one in self._stages[number].inputs}
        inputs = dict.fromkeys(
            [*arriving, *(n for n in self._nodes if operators[n].name in listed)]
        )
        has_rows: set[Node] = set()
        running, bypassable, leaving = [], [], []
        for node in self._nodes:
            step, is_fed = operators[node].step, not has_rows.isdisjoint(node.inputs)
            if not (is_fed or node in inputs):
                continue
            if is_fed:
                running.append(operators[node])
            if may_bypass := self._may_bypass(node, number):
                bypassable.append(operators[node])
            if is_leaving := isinstance(step, Exchange) and step.arrival > number:
                leaving.append(node)
            if may_bypass or not is_leaving:
                has_rows.add(node)
        given = {operators[one].name: operators[one] for one in inputs}
        shuffles = any(
            one.is_shuffled is not False for one in self._stages[number + 1 : number + 2]
        )
        graph = walk(*given.values(), *running)
        return Program(number, graph, given, running, bypassable, shuffles), leaving


def _sources(fragment: Fragment) -> list[Node]:
    return [node for node in fragment.nodes if node.source]


def _is_likely_broadcast(large: Node) -> bool:
    return isinstance(large.step, LargeSide) and large.step.limits.expects_broadcast
