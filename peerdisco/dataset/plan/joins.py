"""How the rows of a join's sides meet: which side is measured, and what its size then decides.

A small side is broadcast. One that is too large for that may still *thin* the other side: rows
whose keys it lacks are dropped before the shuffle. Next: `execution/small_sides.py`.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

from peerdisco.dataset.plan.estimates import Estimate, Estimates
from peerdisco.dataset.plan.exchanges import Exchange, LargeSide, Limits, Sharing, SmallSide
from peerdisco.dataset.plan.join_step import Join
from peerdisco.dataset.plan.nodes import Node, walk
from peerdisco.dataset.sources.statistics import Statistics

BROADCAST_BYTES, ASKED_BROADCAST_BYTES = 32 << 20, 64 << 20
"""The largest side that is broadcast: unasked, and with `broadcast=True`."""
FULL_BROADCASTS = 4
"""More joins divide the bytes of so many among them, since one task may hold all their sides."""
THINNING_BYTES, THINNING_ROWS = 64 << 20, 16_000_000
"""The most that a process fetches to thin a side, and the most rows whose keys fit into that."""
THINNING_RATIO = 8
"""A whole table thins only one with so many times its rows; else all keys probably match."""
LARGE_BYTES = 256 << 20
"""A side that is estimated to be larger is measured with little hope."""
DOUBTFUL_TASK_BYTES = 2 << 20
"""What each task of such a side contributes at most, since that is probably stored in vain."""
APART_FILE_BYTES = 16 << 20
"""A side whose files are smaller has `max_failed_inputs` for itself. Programs rely on this size."""

LEFT, RIGHT = 0, 1


class _Kind(NamedTuple):
    """The sides of a kind of join that can be broadcast, and those whose rows tasks can share."""

    broadcast: tuple[int, ...]
    shared: tuple[int, ...]


_KINDS = {
    "inner": _Kind(broadcast=(LEFT, RIGHT), shared=(LEFT, RIGHT)),
    "full": _Kind(broadcast=(), shared=()),
    "right": _Kind(broadcast=(LEFT,), shared=(RIGHT,)),
    **dict.fromkeys(("left", "semi", "anti"), _Kind(broadcast=(RIGHT,), shared=(LEFT,))),
}


def _kind(step: Join) -> _Kind:
    return _KINDS["left" if step.asof else step.how]


def _side_apart(node: Node, step: Join) -> Node | None:
    """The side whose failed inputs count alone. No estimate may decide whether a query fails."""
    sides = [node.inputs[side] for side in reversed(_kind(step).broadcast)]
    if step.broadcast is False or not sides:
        return None
    side = sides[0] if step.broadcast else min(sides, key=_file_bytes)
    return side if step.broadcast or _file_bytes(side) < APART_FILE_BYTES else None


def _file_bytes(side: Node) -> float:
    sources = (node.source for node in walk(side) if node.source)
    return sum((one.statistics or Statistics()).file_bytes for one in sources)


class _Side(NamedTuple):
    number: int
    estimate: Estimate
    size: float


class JoinPlanner:
    """Chooses the exchanges for the joins of one plan.

    Attributes:
        sides_apart: The sides whose failed inputs also count alone, by the names of their joins.
    """

    def __init__(self, root: Node, *, may_thin: bool) -> None:
        self.sides_apart: dict[str, Node] = {}
        self._may_thin = may_thin
        self._estimates = Estimates()
        steps = (node.step for node in walk(root))
        count = sum(isinstance(step, Join) and step.broadcast is not False for step in steps)
        self._share = FULL_BROADCASTS / max(count, FULL_BROADCASTS)

    def exchanges(self, node: Node, in_place: Sequence[bool], name: str) -> list[Exchange | None]:
        """The exchange before each side of a join; None for one that is partitioned already."""
        step = node.step
        assert isinstance(step, Join)
        small, large = self._sides(node, step)
        limits = None if step.broadcast is False else self._limits(step, small, large, name)
        if (apart := _side_apart(node, step)) is not None:
            self.sides_apart[name] = apart
        if in_place[large.number] and not step.broadcast:  # a broadcast would save nothing
            limits = None
        shared = _kind(step).shared
        divided = [large.number] if large.number in shared else shared

        def exchange(side: int) -> Exchange | None:
            sharing = Sharing.PART if side in divided else Sharing.ALL
            fields: dict[str, Any] = {
                "name": f"{name}-{side}",
                "keys": step.keys[side],
                "drops_nulls": not step.keeps_unmatched(side),
                "sharing": sharing if divided else Sharing.FIRST,
            }
            if limits is None:
                return None if in_place[side] else Exchange(**fields)
            if side == small.number:
                return SmallSide(**fields, limits=limits)
            return LargeSide(**fields, limits=limits, other_keys=step.keys[small.number])

        return [exchange(LEFT), exchange(RIGHT)]

    def _sides(self, node: Node, step: Join) -> tuple[_Side, _Side]:
        """The side to measure, and the other one."""
        left, right = (
            _Side(side, estimate, estimate.size(node.needs(side)))
            for side, estimate in enumerate(map(self._estimates.of, node.inputs))
        )
        first, second = (left, right) if step.how == "right" else (right, left)
        is_only_choice = len(_kind(step).broadcast) == 1 and first.size <= BROADCAST_BYTES
        is_first = step.broadcast or is_only_choice or first.size <= second.size
        return (first, second) if is_first else (second, first)

    def _limits(self, step: Join, small: _Side, large: _Side, name: str) -> Limits | None:
        """None if measuring the small side cannot pay."""
        limit = int(self._share * (ASKED_BROADCAST_BYTES if step.broadcast else BROADCAST_BYTES))
        own = small.estimate
        # The size of a whole table is known well if footers give it, and roughly otherwise.
        is_too_large = own.is_whole and small.size > 2 * (limit if own.is_counted else LARGE_BYTES)
        broadcasts = small.number in _kind(step).broadcast and (
            bool(step.broadcast) or not is_too_large
        )
        thins = self._may_thin and bool(step.keys[0]) and not step.keeps_unmatched(large.number)
        if is_too_large and own.rows > min(THINNING_ROWS, large.estimate.rows / THINNING_RATIO):
            thins = False
        if not (broadcasts or thins):
            return None
        is_doubtful = small.size > LARGE_BYTES and not step.broadcast
        return Limits(
            name,
            rows=limit if broadcasts else None,
            keys=int(self._share * THINNING_BYTES) if thins else None,
            task=DOUBTFUL_TASK_BYTES if is_doubtful else max(limit, THINNING_BYTES),
            expects_broadcast=broadcasts and (small.size <= limit or bool(step.broadcast)),
        )
