"""Lowering: converting a logical plan to the stages of one job, its *physical plan*.

Each fragment (see `fragments.py`) is placed in the latest stage in which it can run, so a source is
read just before it is needed. The stages are fixed when the job is submitted, but each join's
strategy is chosen at run time. The plan therefore has enough stages to shuffle every join.

For `sales.join(shops, on="shop")`, where `shops` is estimated to be smaller:

                  shops is small enough          shops is too large

    stage 0       read and measure shops         read and measure shops
                       |                              |               : keys
                       |                              v               v
    stage 1            | broadcast               forward shops   read and filter sales
                       | (no tasks here)              |               |
                       v                              +--- shuffle ---+
    stage 2       read sales, and join                        v
                                                             join

Both stage 1 and stage 2 list `sales` as an input, with opposite conditions on the size of `shops`,
so exactly one of them reads it. If the large side comes from an earlier shuffle instead of a
source, a broadcast lets its tasks *bypass* the exchange and run the join one stage early.

Anything that depends on the size of a small side runs in a later stage than that side.
`pruning.py` then lets small sides shorten the later scans. `programs.py` defines the part
of the plan that tasks receive.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import permutations
from typing import Any

from peerdisco.dataset.plan.binding import bind_on_client
from peerdisco.dataset.plan.exchanges import (
    Exchange,
    LargeSide,
    Ranges,
    Result,
    Sharing,
    SmallSide,
)
from peerdisco.dataset.plan.nodes import Node, walk
from peerdisco.dataset.plan.programs import Operator, Program
from peerdisco.dataset.plan.python_steps import Function, Read, Settle, Tabulate, Union
from peerdisco.dataset.plan.repartitioning import Repartition
from peerdisco.dataset.plan.sorting import ColumnRanges
from peerdisco.dataset.plan.sql_steps import Aggregate, Step
from peerdisco.dataset.plan.stages.fragments import Fragment, Fragments
from peerdisco.dataset.plan.stages.parallel import get_parallel
from peerdisco.dataset.plan.stages.scan_fusion import allows_pushdown
from peerdisco.dataset.plan.stages.skew import list_sides
from peerdisco.dataset.plan.stages.vectors import find_numpy_inputs
from peerdisco.dataset.plan.stateful import find_fixed_nodes
from peerdisco.dataset.plan.statements import Statement
from peerdisco.spec.messages.stage_messages import Pruning, StageInput, StatementSpec
from peerdisco.spec.shuffle.sides import Side


@dataclass(eq=False)
class Stage:
    """The client's description of one stage of a query.

    Attributes:
        nodes: The steps and outgoing exchanges of the stage's fragments.
        is_shuffled: Whether the stage's input is shuffled, or None if that does not matter.
        is_gathered: Whether each task reads the outputs of several consecutive tasks.
        resources: The resources that its tasks need, or None if the stage has no fragment.
        inputs: The job inputs that the stage reads, possibly depending on broadcast decisions.
        beside: The stages that run other branches of the same unions. See `_link_branches`.
        prunings: The files that later stages may skip, depending on the stage's join sides.
        sides: The shuffled inputs of the stage's joins; see `skew.py`.
    """

    nodes: list[Operator] = field(default_factory=list)
    is_shuffled: bool | None = None
    resources: Mapping[str, Any] | None = None
    inputs: list[StageInput] = field(default_factory=list)
    beside: set[int] = field(default_factory=set)
    prunings: list[Pruning] = field(default_factory=list)
    is_gathered: bool = False
    sides: list[Side] = field(default_factory=list)
    program: Program = field(init=False)

    @property
    def tasks_asked_for(self) -> int:
        """The number of tasks that a `repartition` in this stage asks for, or 0."""
        steps = (node.step for node in self.nodes)
        return max((step.tasks for step in steps if isinstance(step, Repartition)), default=0)

    def take(self, fragment: Fragment) -> bool:
        """Apply a plan fragment's shuffle and resource requirements to this stage.

        Returns False, and changes nothing, if the stage already has different requirements.
        """
        is_shuffled = fragment.is_shuffled if fragment.incoming else self.is_shuffled
        resources = fragment.resources or {}
        if self.is_shuffled not in (None, is_shuffled) or self.resources not in (None, resources):
            return False
        if fragment.incoming:
            if self.is_shuffled is not None and self.is_gathered != fragment.is_gathered:
                return False
            self.is_gathered = fragment.is_gathered
        self.is_shuffled = is_shuffled
        self.resources = resources
        return True


@dataclass(frozen=True)
class PhysicalPlan:
    """A planned query: its stages, its final operator, and its source nodes by input name.

    Attributes:
        statement: The SQL of a query that runs as one statement; see `statements.py`.
        statement_spec: What the nodes must know about that statement.
        thread_obstacle: Why that statement has only one thread.
    """

    stages: Sequence[Stage]
    root: Operator
    reads: Mapping[str, Node]
    is_single_task: bool = False
    statement: Statement | None = None
    statement_spec: StatementSpec | None = None
    thread_obstacle: str = ""


def lower(
    root: Node, *, allows_runtime_filters: bool = True, may_cast_in_client: bool = False
) -> PhysicalPlan:
    """Convert a logical plan to job stages, raising BadQuery if the query is invalid."""
    # Rows from JSON may be pickles, which the client must not load. The small tasks of a parallel
    # step need a further stage anyway.
    has_tables = isinstance(root.step, Tabulate) and not root.step.is_irregular
    is_cast_later = may_cast_in_client and has_tables and not any(map(get_parallel, walk(root)))
    if root.is_inferring and not is_cast_later:
        root = Node(Settle(), (root,))  # This stage casts the rows of all tasks to one schema.
    return _Lowering(Fragments(root, allows_runtime_filters=allows_runtime_filters)).plan()


class _Lowering:
    def __init__(self, fragments: Fragments) -> None:
        self._fragments = fragments
        self._nodes = walk(fragments.root)
        self._numpy_inputs = find_numpy_inputs(fragments.root)
        self._small_sides = {
            node.step.limits.name: node for node in self._nodes if isinstance(node.step, SmallSide)
        }
        # Count failed inputs separately for a small side, since a few files may be all of it. With
        # nested joins, the innermost side comes last and wins.
        sides = reversed(fragments.joins.sides_apart.items())
        self._pools = {node: name for name, side in sides for node in walk(side)}
        self._stages, self._stage_of = self._schedule()
        self._operators: dict[Node, Operator] = {}
        functions = (node for node in self._nodes if isinstance(node.step, Function))
        self._last_function_stage = max(map(self._stage_number, functions), default=-1)

    def plan(self) -> PhysicalPlan:
        # Number operators in stage order, so that changing a later stage does not invalidate the
        # cache of earlier stages.
        for number, node in enumerate(sorted(self._nodes, key=self._stage_number)):
            self._operators[node] = operator = self._operator(node, number)
            self._stages[self._stage_number(node)].nodes.append(operator)
        for node in self._nodes:
            for number, listed in self._stage_inputs(node):
                self._stages[number].inputs.append(listed)
            if isinstance(node.step, Union):
                self._link_branches(node)
            if isinstance(node.step, ColumnRanges) and node.step.is_stable:
                self._keep_order_before(node)
        self._declare_sides()
        arriving: list[Node] = []
        for number, stage in enumerate(self._stages):
            stage.program, arriving = self._program(number, arriving)
        reads = {self._operators[node].name: node for node in self._nodes if node.source}
        return PhysicalPlan(self._stages, self._operators[self._fragments.root], reads)

    def _schedule(self) -> tuple[list[Stage], dict[Fragment, int]]:
        """Assign each plan fragment to the latest stage in which it can run."""
        fragments = self._fragments
        stages: list[Stage] = []
        heights: dict[Fragment, int] = {}
        for fragment in reversed(fragments.before([fragments.sender(fragments.root)])):
            sent = (exchange for exchange in fragment.outgoing if exchange is not fragments.root)
            height = max(
                (
                    heights[fragments.of[exchange]] + self._stages_spanned(exchange)
                    for exchange in sent
                ),
                default=0,
            )
            while True:
                stages += (Stage() for _ in range(len(stages), height + 1))
                if stages[height].take(fragment):
                    break
                height += 1
            heights[fragment] = height
        return stages[::-1], {
            fragment: len(stages) - 1 - height for fragment, height in heights.items()
        }

    def _keep_order_before(self, ranges: Node) -> None:
        """Let the stage that cuts a sort's rows into ranges read those rows in their order."""
        stage = self._stages[self._stage_of[self._fragments.of[ranges]] - 1]
        if stage.is_shuffled is None and not stage.nodes:
            stage.is_shuffled = False
            stage.is_gathered = True

    def _declare_sides(self) -> None:
        fixed = set(map(self._stage_number, find_fixed_nodes(self._fragments.root)))
        for fragment, number in self._stage_of.items():
            sides = self._stages[number].sides
            for node in () if number in fixed else fragment.nodes:
                sides += list_sides(node, len(sides), keeps_partitions=fragment.keeps_partitions)

    def _link_branches(self, union: Node) -> None:
        """Make the branches of a union count their bad records together.

        Their stages are linked, so that a fractional `max_bad_records` covers all branches.

        Branches of equal depth run in the same stages, and are counted together anyway.
        """
        branches = {frozenset(map(self._stage_number, walk(branch))) for branch in union.inputs}
        for own, other in permutations(branches, 2):
            for number in {*own, self._stage_number(union)} - {0}:  # Stage 0 only reads sources.
                self._stages[number].beside |= other - {number}

    def _stage_number(self, node: Node) -> int:
        """Return the stage that runs a step or feeds an exchange, assuming no broadcasts."""
        step = node.inputs[0] if isinstance(node.step, Exchange) else node
        return self._stage_of[self._fragments.of[step]]

    def _stages_spanned(self, exchange: Node) -> int:
        """Return the minimum distance, in stages, between an exchange's sender and receiver."""
        if not isinstance(exchange.step, SmallSide | Ranges):
            return 1
        # An extra stage partitions the rows after all of them have been measured. A side that will
        # probably be broadcast must also precede the chain of broadcast joins before its own join,
        # so that one task can run the whole chain.
        lead = 2
        large = self._large_side(exchange)
        while large is not None and _is_likely_broadcast(large):
            large = next(filter(_is_likely_broadcast, self._large_sides_before(large)), None)
            if large is not None:
                lead += 1
        return lead

    def _large_side(self, small: Node) -> Node | None:
        sides = self._fragments.of[small].incoming if isinstance(small.step, SmallSide) else ()
        return next((side for side in sides if self._small_side(side) is small), None)

    def _small_side(self, large: Node) -> Node | None:
        return (
            self._small_sides[large.step.limits.name] if isinstance(large.step, LargeSide) else None
        )

    def _large_sides_before(self, exchange: Node) -> list[Node]:
        sender = self._fragments.sender(exchange)
        incoming = sender.incoming if len(sender.outgoing) == 1 else ()
        return [node for node in incoming if isinstance(node.step, LargeSide)]

    def _operator(self, node: Node, number: int) -> Operator:
        inputs = tuple(self._operators[child] for child in node.inputs)
        operator = Operator(self._step_with_stages(node), inputs, wanted=node.wanted, number=number)
        binding = bind_on_client(operator)
        return replace(
            operator,
            binding=binding,
            schema=binding and binding.schema,
            allows_pushdown=allows_pushdown(operator),
            unstacked=self._numpy_inputs.get(node) if node.is_inferring else None,
        )

    def _step_with_stages(self, node: Node) -> Step:
        """Return a node's step, filling in the stage numbers if it is an exchange."""
        step = node.step
        fragments = self._fragments
        if not isinstance(step, Exchange):
            return step
        if isinstance(step, Result):
            return replace(step, arrival=len(self._stages))
        step = replace(step, arrival=self._stage_of[fragments.of[node]])
        if fragments.of[node].keeps_partitions:
            step = replace(step, sharing=Sharing.FIRST)
        passes_stages = step.arrival > self._stage_of[fragments.sender(node)] + 1
        if passes_stages and self._feeds_ordered_aggregate(node):
            step = replace(step, keeps_order=True)
        if isinstance(step, LargeSide):
            small = self._small_sides[step.limits.name]
            step = replace(step, measured=self._stage_of[fragments.sender(small)])
        return step

    def _feeds_ordered_aggregate(self, exchange: Node) -> bool:
        """Return True if an exchange leads to an aggregate that may depend on the row order."""
        steps = (node.step for node in self._nodes if exchange in node.inputs)
        return any(isinstance(step, Aggregate) and step.may_depend_on_order for step in steps)

    def _stage_inputs(self, node: Node) -> Iterator[tuple[int, StageInput]]:
        """Yield each stage that may read a node's input, with the condition for reading it.

        The conditions depend on which joins are broadcast, and are mutually exclusive.
        """
        step = self._operators[node].step
        name = self._operators[node].name
        if isinstance(step, SmallSide) and step.limits.rows is not None:
            # If the side is too large after all, one task shuffles the rows already published.
            yield step.arrival - 1, StageInput(name, (), (step.limits.rows_name,), pool=name)
        if isinstance(step, Read):
            fragment = self._fragments.of[node]
            pool = self._pools.get(node, "")
            broadcast: tuple[str, ...] = ()
            for large in self._joins_after(fragment):
                assert isinstance(large.step, LargeSide)
                decision = large.step.limits.rows_name
                yield self._stage_of[fragment], StageInput(name, broadcast, (decision,), pool)
                fragment = self._fragments.of[large]
                broadcast = (*broadcast, decision)
            yield self._stage_of[fragment], StageInput(name, broadcast, (), pool)

    def _joins_after(self, fragment: Fragment) -> Iterator[Node]:
        """Yield the shuffles after a scan that can be skipped if their joins use broadcasts."""
        has_other_rows = bool(fragment.incoming)
        while not has_other_rows and len(fragment.outgoing) == 1:
            (exchange,) = fragment.outgoing
            if not self._may_bypass(exchange, self._stage_of[fragment]):
                return
            yield exchange
            fragment = self._fragments.of[exchange]
            has_other_rows = len(fragment.incoming) > 2 or bool(_sources(fragment))

    def _may_bypass(self, exchange: Node, stage: int) -> bool:
        """Return True if `stage` can skip a join's shuffle when the small side is broadcast."""
        step = self._operators[exchange].step
        if not isinstance(step, LargeSide) or step.limits.rows is None or step.measured >= stage:
            return False
        if self._stages[stage].resources or exchange.inputs[0].is_inferring:
            return False
        # A union must wait until the types of all its inputs are certain.
        after = self._fragments.of[exchange]
        join_nodes = {*walk(exchange, self._small_sides[step.limits.name]), *after.nodes}
        others = [
            *_sources(after),
            *(node for node in walk(*after.nodes) if node not in join_nodes),
        ]
        return not any(other.is_inferring or other.is_guessed for other in others)

    def _program(self, number: int, arriving: Sequence[Node]) -> tuple[Program, list[Node]]:
        """Build a stage's program, and return it with the exchanges that leave the stage."""
        operators = self._operators
        listed = {entry.name for entry in self._stages[number].inputs}
        inputs = dict.fromkeys(
            [*arriving, *(node for node in self._nodes if operators[node].name in listed)]
        )
        has_rows: set[Node] = set()
        running = []
        bypassable = []
        leaving = []
        for node in self._nodes:
            step = operators[node].step
            is_fed = not has_rows.isdisjoint(node.inputs)
            if not (is_fed or node in inputs):
                continue
            if is_fed:
                running.append(operators[node])
            may_bypass = self._may_bypass(node, number)
            if may_bypass:
                bypassable.append(operators[node])
            is_leaving = isinstance(step, Exchange) and step.arrival > number
            if is_leaving:
                leaving.append(node)
            if may_bypass or not is_leaving:
                has_rows.add(node)
        named_inputs = {operators[node].name: operators[node] for node in inputs}
        shuffles = any(
            stage.is_shuffled is not False for stage in self._stages[number + 1 : number + 2]
        )
        graph = walk(*named_inputs.values(), *running)
        program = Program(
            number=number,
            graph=graph,
            inputs=named_inputs,
            operators=running,
            bypassable=bypassable,
            shuffles=shuffles,
            joins_tables=number > self._last_function_stage,
        )
        return program, leaving


def _sources(fragment: Fragment) -> list[Node]:
    return [node for node in fragment.nodes if node.source]


def _is_likely_broadcast(large: Node) -> bool:
    return isinstance(large.step, LargeSide) and large.step.limits.expects_broadcast
