"""Cuts a plan into *fragments*: the steps that one task can run without an exchange between them.

An exchange is needed for a shuffle, for a function with other resources, and after a step whose
types are still being learnt. Next: `stages.py`, which gives each fragment a stage.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import count
from typing import Any

from peerdisco.dataset.plan.exchanges import Exchange, Ranges, Result, Sharing
from peerdisco.dataset.plan.join_step import Join
from peerdisco.dataset.plan.joins import JoinPlanner
from peerdisco.dataset.plan.nodes import Node, rewritten, walk
from peerdisco.dataset.plan.order import relying_on_order
from peerdisco.dataset.plan.partitions import Partition
from peerdisco.dataset.plan.python_steps import Function
from peerdisco.dataset.plan.sql_steps import (
    EVERY,
    KEY,
    PartialAggregate,
    Partitioning,
    Sort,
    SortRange,
)
from peerdisco.dataset.tables.schemas import is_wanted, lowered


@dataclass(eq=False)
class Fragment:
    """Steps that run together, and the exchanges that end and begin among them.

    Attributes:
        resources: None while any will do.
        keeps_partitions: Whether a step relies on the partitions of a shuffle before another step.
    """

    nodes: list[Node] = field(default_factory=list)
    incoming: list[Node] = field(default_factory=list)
    outgoing: list[Node] = field(default_factory=list)
    resources: Mapping[str, Any] | None = None
    keeps_partitions: bool = False

    @property
    def is_shuffled(self) -> bool:
        return any(one.exchange.keys is not None for one in self.incoming)


class Fragments:
    """A plan with exchanges, whose `root` is that of the result, and the fragment of each node.

    An exchange belongs to the fragment in which it ends.
    """

    def __init__(self, root: Node, *, may_thin: bool) -> None:
        self.of: dict[Node, Fragment] = {}
        self._partitioning: dict[Node, Partitioning] = {}
        self.joins = JoinPlanner(root, may_thin=may_thin)
        self._numbers = count(1)
        ordered = relying_on_order(root)
        last = rewritten(root, lambda node, inputs: self._cut(node.over(*inputs), node in ordered))
        self.root = Node(Result("result", None), (last,))
        self.of[last].outgoing.append(self.root)

    def sender(self, exchange: Node) -> Fragment:
        """The fragment in which an exchange begins."""
        return self.of[exchange.inputs[0]]

    def before(self, fragments: Iterable[Fragment]) -> list[Fragment]:
        """Some fragments and all whose rows reach them, each after those that it reads."""
        found: dict[Fragment, None] = {}

        def visit(fragment: Fragment) -> None:
            if fragment not in found:
                for one in fragment.incoming:
                    visit(self.sender(one))
                found[fragment] = None

        for fragment in fragments:
            visit(fragment)
        return list(found)

    def _cut(self, node: Node, keeps_order: bool = False) -> Node:
        step = node.step
        if isinstance(step, Sort) and step.count is None and not self._is_in_place(node, 0):
            wanted = None if node.wanted is None else [*node.wanted, KEY]
            keyed = self._cut(Node(step.keyed(), node.inputs, wanted=wanted))
            sort = replace(node, step=SortRange(step), inputs=(keyed,))
            return self._add(sort, [Ranges(self._name(), (KEY,))])
        in_place = self._joinable(node)
        if isinstance(step, Join):
            return self._add(node, self.joins.exchanges(node, in_place, self._name()))
        if isinstance(step, Partition) and not in_place[0]:
            return self._add(node, [Exchange(self._name(), step.keys, sharing=Sharing.PART)])
        exchanges = [
            None
            if is_in_place
            else Exchange(self._name(), step.shuffle_keys(side), keeps_order=keeps_order)
            for side, is_in_place in enumerate(in_place)
        ]
        return self._add(node, exchanges)

    def _name(self) -> str:
        return f"exchange{next(self._numbers)}"

    def _is_in_place(self, node: Node, side: int) -> bool:
        """Whether a node can run in the tasks that compute one of its inputs."""
        step, given = node.step, node.inputs[side]
        if given.is_learning:
            division = step.whole.division if isinstance(step, PartialAggregate) else None
            return division is not None and division.is_plain
        if node.limits is not None and _may_widen(given):  # its stage would run twice
            return False
        if isinstance(step, Function):
            return self.of[given].resources in (None, node.resources)
        keys, held = step.shuffle_keys(side), self._partitioning[given]
        if keys is None or held is None:
            return keys is None
        if isinstance(step, Join):  # its other side is partitioned by exactly these keys
            pairs = zip(keys, held, strict=False)
            return len(keys) == len(held) and all(key.lower() in names for key, names in pairs)
        # Rows with equal keys are together if the keys include a column for each of the shuffle's.
        columns = (names - {*EVERY} for names in held)
        return all(names if keys == EVERY else names & lowered(keys) for names in columns)

    def _joinable(self, node: Node) -> list[bool]:
        """For each input, whether it is in place, in a fragment that can merge with the others."""
        fragments = [self.of[one] for one in node.inputs]
        in_place = [self._is_in_place(node, side) for side in range(len(fragments))]
        if len(fragments) < 2:
            return in_place
        # No fragment can have both ends of an exchange, nor two kinds of resources.
        resources = [one.resources or {} for one in fragments]
        in_place = [ok and own == resources[0] for ok, own in zip(in_place, resources, strict=True)]
        senders = [self.sender(one) for fragment in fragments for one in fragment.incoming]
        senders += (one for one, ok in zip(fragments, in_place, strict=True) if not ok)
        earlier = set(self.before(senders))
        return [ok and one not in earlier for ok, one in zip(in_place, fragments, strict=True)]

    def _add(self, node: Node, exchanges: Sequence[Exchange | None]) -> Node:
        """Put a node into the fragment of those inputs that need no exchange, or into a new one."""
        sides = list(enumerate(zip(node.inputs, exchanges, strict=True)))
        fragment = self._merged([self.of[given] for _, (given, step) in sides if step is None])
        inputs = []
        for side, (given, step) in sides:
            if step is None:
                fragment.keeps_partitions |= node.step.shuffle_keys(side) is not None
                inputs.append(given)
                continue
            inputs.append(exchange := Node(step, (given,), wanted=node.needs(side)))
            self.of[given].outgoing.append(exchange)
            fragment.incoming.append(exchange)
            self._note(exchange, fragment)
        if fragment.is_shuffled:
            fragment.resources = {}
        elif isinstance(node.step, Function):
            fragment.resources = node.resources
        node = node.over(*inputs)
        fragment.nodes.append(node)
        self._note(node, fragment)
        return node

    def _merged(self, fragments: Sequence[Fragment]) -> Fragment:
        first, *others = dict.fromkeys(fragments) or [Fragment()]
        for other in others:
            first.nodes += other.nodes
            first.incoming += other.incoming
            first.outgoing += other.outgoing
            first.resources = other.resources if first.resources is None else first.resources
            first.keeps_partitions |= other.keeps_partitions
            self.of.update(dict.fromkeys([*other.nodes, *other.incoming], first))
        return first

    def _note(self, node: Node, fragment: Fragment) -> None:
        self.of[node] = fragment
        held = node.step.partitioning(*map(self._partitioning.get, node.inputs))
        self._partitioning[node] = held and tuple(
            frozenset(name for name in names if is_wanted(name, node.wanted)) for names in held
        )


def _may_widen(node: Node) -> bool:
    """Whether a node has rows of guessed types, which no function with limits has got before."""
    settled = set(walk(*(one for one in walk(node) if one.limits is not None)))
    return any(one.source and one.source.may_widen and one not in settled for one in walk(node))
