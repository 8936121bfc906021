"""Splitting of a plan into *fragments*: groups of steps that can run in the same task.

Fragments are separated by exchanges. An exchange is needed for a shuffle, before a function that
needs different resources, around parallel steps, and after a step whose schema is being inferred.
`lowering.py` then assigns each fragment to a stage.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import count
from typing import Any

from peerdisco.dataset.plan.dividing import Divide
from peerdisco.dataset.plan.exchanges import Exchange, Ranges, Result, Sharing
from peerdisco.dataset.plan.join_step import Join
from peerdisco.dataset.plan.nodes import Node, rewrite_plan, walk
from peerdisco.dataset.plan.order import find_order_dependent_nodes, has_order
from peerdisco.dataset.plan.partitions import Partition
from peerdisco.dataset.plan.python_steps import Function, Settle
from peerdisco.dataset.plan.repartitioning import Repartition, RoundRobin
from peerdisco.dataset.plan.sorting import ColumnRanges, SortByColumns, divide_sort
from peerdisco.dataset.plan.sql_steps import (
    EVERY,
    PartialAggregate,
    Partitioning,
    Sort,
)
from peerdisco.dataset.plan.stages.joins import JoinPlanner
from peerdisco.dataset.plan.stages.parallel import is_flat_map, plan_divisions
from peerdisco.dataset.plan.stages.skew import has_frequent_key
from peerdisco.dataset.plan.stateful import find_fixed_nodes
from peerdisco.dataset.plan.totals import Totals, TotalsWindow
from peerdisco.dataset.tables.schemas import is_wanted, lowercase_names


@dataclass(eq=False)
class Fragment:
    """A group of plan steps that run in one task, with its incoming and outgoing exchanges.

    Attributes:
        resources: The resources that the steps need, or None if they have no requirement.
        keeps_partitions: Whether a step reuses the partitioning of an earlier step's shuffle. If
            so, skewed partitions must not be split.
        follows_divided: Whether some of its rows come from the small tasks of a parallel step.
    """

    nodes: list[Node] = field(default_factory=list)
    incoming: list[Node] = field(default_factory=list)
    outgoing: list[Node] = field(default_factory=list)
    resources: Mapping[str, Any] | None = None
    keeps_partitions: bool = False
    follows_divided: bool = False

    @property
    def division(self) -> Divide | None:
        """The exchange that divides the fragment's rows, if it runs in small tasks."""
        return next((node.step for node in self.incoming if isinstance(node.step, Divide)), None)

    @property
    def is_gathered(self) -> bool:
        return self.follows_divided and not (self.is_shuffled or self.division)

    @property
    def is_shuffled(self) -> bool:
        return any(node.exchange.keys is not None for node in self.incoming)


class Fragments:
    """Inserts exchanges into a plan, and groups the steps between them into fragments.

    Attributes:
        root: The final exchange of the new plan, which produces the result.
        of: The fragment of each node. An exchange belongs to the fragment that receives its rows.
    """

    def __init__(self, root: Node, *, allows_runtime_filters: bool) -> None:
        self.of: dict[Node, Fragment] = {}
        self._partitioning: dict[Node, Partitioning] = {}
        self.joins = JoinPlanner(root, allows_runtime_filters=allows_runtime_filters)
        self._numbers = count(1)
        ordered = find_order_dependent_nodes(root)
        divisions = plan_divisions(root)
        fixed = find_fixed_nodes(root)

        def cut(node: Node, inputs: tuple[Node, ...]) -> Node:
            if node in divisions:
                division = replace(divisions[node], keeps_order=node in ordered)
                return self._divide(node.over(*inputs), division)
            step = node.step
            copy = node.over(*inputs)
            if isinstance(step, Sort) and step.count is None and not self._is_in_place(copy, 0):
                return self._cut_sort(copy, step, has_order(node.inputs[0]))
            return self._cut(copy, node in ordered, node in fixed)

        last = rewrite_plan(root, cut)
        if self.of[last].division:  # Otherwise each small task would write a part of the result.
            last = self._add(Node(Settle(), (last,)), [Exchange(self._next_name(), None)])
        self.root = Node(Result("result", None), (last,))
        self.of[last].outgoing.append(self.root)

    def sender(self, exchange: Node) -> Fragment:
        """Return the plan fragment that sends rows to an exchange."""
        return self.of[exchange.inputs[0]]

    def before(self, fragments: Iterable[Fragment]) -> list[Fragment]:
        """Return the given fragments and all fragments upstream of them, in dependency order."""
        visited: dict[Fragment, None] = {}

        def visit(fragment: Fragment) -> None:
            if fragment not in visited:
                for exchange in fragment.incoming:
                    visit(self.sender(exchange))
                visited[fragment] = None

        for fragment in fragments:
            visit(fragment)
        return list(visited)

    def _cut_sort(self, node: Node, sort: Sort, is_stable: bool) -> Node:
        """Add a distributed sort, in which each task sorts one range of the rows."""
        first, last = divide_sort(sort)
        wanted = last.needs(0, node.wanted)
        prepared = self._cut(Node(first, node.inputs, wanted=wanted))
        ranges = Ranges(self._next_name(), last.shuffle_keys(0))
        if isinstance(last, SortByColumns):
            ranges = ColumnRanges(**vars(ranges), order=last.order, is_stable=is_stable)
        return self._add(replace(node, step=last, inputs=(prepared,)), [ranges])

    def _cut(self, node: Node, keeps_order: bool = False, is_fixed: bool = False) -> Node:
        step = node.step
        if isinstance(step, TotalsWindow):
            totals = Totals(
                self._next_name(), None, keeps_order=keeps_order, aggregate=step.aggregate
            )
            return self._add(node, [totals])
        if isinstance(step, Repartition):
            return self._add(node, [RoundRobin(self._next_name(), (), tasks=step.tasks)])
        in_place = self._mergeable_inputs(node, is_fixed)
        if isinstance(step, Join):
            return self._add(node, self.joins.exchanges(node, in_place, self._next_name()))
        if isinstance(step, Partition) and not in_place[0]:
            return self._add(node, [Exchange(self._next_name(), step.keys, sharing=Sharing.PART)])
        exchanges = [
            None
            if is_in_place
            else Exchange(self._next_name(), step.shuffle_keys(side), keeps_order=keeps_order)
            for side, is_in_place in enumerate(in_place)
        ]
        return self._add(node, exchanges)

    def _divide(self, node: Node, division: Divide) -> Node:
        """Add a parallel step, which shares the small tasks of an earlier step if it can."""
        (child,) = node.inputs
        fragment = self.of[child]
        shares_tasks = (
            fragment.division is not None
            and division.task_rows in (0, fragment.division.task_rows)
            and fragment.resources == node.resources
            and not child.is_inferring
            and not any(map(is_flat_map, fragment.nodes))
        )
        exchange = None if shares_tasks else replace(division, name=self._next_name())
        return self._add(node, [exchange])

    def _next_name(self) -> str:
        return f"exchange{next(self._numbers)}"

    def _is_in_place(self, node: Node, side: int) -> bool:
        """Return True if a node can run in the same tasks as its input number `side`."""
        step = node.step
        child = node.inputs[side]
        if child.is_inferring:
            division = step.whole.division if isinstance(step, PartialAggregate) else None
            return division is not None and division.is_plain
        if self.of[child].division and (isinstance(step, Function) or len(node.inputs) > 1):
            return False
        # Widening a type reruns the stage, which would repeat the limited calls.
        if node.limits is not None and _may_widen(child):
            return False
        if isinstance(step, Function):
            return self.of[child].resources in (None, node.resources)
        keys = step.shuffle_keys(side)
        partitioning = self._partitioning[child]
        if keys is None or partitioning is None:
            return keys is None
        if isinstance(step, Join):  # The other side is partitioned by exactly these keys.
            pairs = zip(keys, partitioning, strict=False)
            return len(keys) == len(partitioning) and all(
                key.lower() in names for key, names in pairs
            )
        # No new shuffle is needed if the keys include every key of the previous shuffle.
        columns = (names - {*EVERY} for names in partitioning)
        return all(names if keys == EVERY else names & lowercase_names(keys) for names in columns)

    def _prevents_division(self, node: Node, side: int) -> bool:
        """Return True if reusing an input's partitions would keep a frequent key in one task."""
        steps = [node, *self.of[node.inputs[side]].nodes]
        return bool(node.step.shuffle_keys(side)) and any(map(has_frequent_key, steps))

    def _mergeable_inputs(self, node: Node, is_fixed: bool) -> list[bool]:
        """Return a flag for each input that says whether it can be read without an exchange."""
        fragments = [self.of[child] for child in node.inputs]
        in_place = [
            self._is_in_place(node, side) and (is_fixed or not self._prevents_division(node, side))
            for side in range(len(fragments))
        ]
        if len(fragments) < 2:
            return in_place
        # No fragment can have both ends of an exchange, nor two kinds of resources.
        resources = [fragment.resources or {} for fragment in fragments]
        in_place = [
            is_local and needed == resources[0]
            for is_local, needed in zip(in_place, resources, strict=True)
        ]
        senders = [
            self.sender(exchange) for fragment in fragments for exchange in fragment.incoming
        ]
        senders += (
            fragment for fragment, is_local in zip(fragments, in_place, strict=True) if not is_local
        )
        earlier = set(self.before(senders))
        return [
            is_local and fragment not in earlier
            for is_local, fragment in zip(in_place, fragments, strict=True)
        ]

    def _add(self, node: Node, exchanges: Sequence[Exchange | None]) -> Node:
        """Add a node to a plan fragment, inserting the given exchanges before the node.

        The node joins the fragment of the inputs that need no exchange. If there are no such
        inputs, it starts a new fragment.
        """
        sides = list(enumerate(zip(node.inputs, exchanges, strict=True)))
        fragment = self._merge([self.of[child] for _, (child, step) in sides if step is None])
        inputs = []
        for side, (child, step) in sides:
            if step is None:
                fragment.keeps_partitions |= node.step.shuffle_keys(side) is not None
                inputs.append(child)
                continue
            exchange = Node(step, (child,), wanted=node.needs(side))
            inputs.append(exchange)
            self.of[child].outgoing.append(exchange)
            fragment.incoming.append(exchange)
            fragment.follows_divided |= self.of[child].division is not None
            self._register(exchange, fragment)
        if fragment.is_shuffled:
            fragment.resources = {}
        elif isinstance(node.step, Function):
            fragment.resources = node.resources
        node = node.over(*inputs)
        fragment.nodes.append(node)
        self._register(node, fragment)
        return node

    def _merge(self, fragments: Sequence[Fragment]) -> Fragment:
        first, *others = dict.fromkeys(fragments) or [Fragment()]
        for other in others:
            first.nodes += other.nodes
            first.incoming += other.incoming
            first.outgoing += other.outgoing
            first.resources = other.resources if first.resources is None else first.resources
            first.keeps_partitions |= other.keeps_partitions
            first.follows_divided |= other.follows_divided
            self.of.update(dict.fromkeys([*other.nodes, *other.incoming], first))
        return first

    def _register(self, node: Node, fragment: Fragment) -> None:
        self.of[node] = fragment
        partitioning = node.step.partitioning(*map(self._partitioning.get, node.inputs))
        self._partitioning[node] = partitioning and tuple(
            frozenset(name for name in names if is_wanted(name, node.wanted))
            for names in partitioning
        )


def _may_widen(node: Node) -> bool:
    """Return True if the node depends on a source whose sampled types may still be widened.

    Sources upstream of an earlier function with call limits are already final, and are ignored.
    """
    settled = set(walk(*(other for other in walk(node) if other.limits is not None)))
    return any(
        other.source and other.source.may_widen and other not in settled for other in walk(node)
    )
