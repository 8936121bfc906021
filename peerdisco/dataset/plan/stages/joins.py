"""The choice of join strategy: broadcast, shuffle with a runtime filter, or plain shuffle.

The planner picks the side that is probably smaller, and that side is computed and measured first.
If it is small enough, it is broadcast. Otherwise, its keys may still form a runtime join filter,
which drops unmatched rows of the other side before the shuffle. `execution/small_sides.py`
implements both.
"""

from collections.abc import Sequence
from typing import Any, NamedTuple

from peerdisco.dataset.plan.exchanges import Exchange, LargeSide, Limits, Sharing, SmallSide
from peerdisco.dataset.plan.join_step import Join
from peerdisco.dataset.plan.nodes import Node, find_loads, walk
from peerdisco.dataset.plan.rules.estimates import Estimate, Estimates
from peerdisco.dataset.sources.statistics import Statistics

BROADCAST_BYTES = 32 << 20
ASKED_BROADCAST_BYTES = 64 << 20
"""The maximum size of a broadcast: by default, and with `broadcast=True`."""
FULL_BROADCASTS = 4
"""A query with more joins than this gets proportionally smaller broadcast limits.

One task may have to hold the broadcast tables of all joins in memory.
"""
TINY_BYTES = 1 << 20
"""A side with a smaller estimated size does not lower the broadcast limits of larger sides."""
RUNTIME_FILTER_BYTES = 64 << 20
RUNTIME_FILTER_ROWS = 16_000_000
"""The maximum size of the keys for a runtime join filter, in bytes and in rows."""
RUNTIME_FILTER_RATIO = 8
"""The minimum row ratio of a join's sides for a runtime filter from a large, unfiltered table.

If the sides are closer in size, nearly all keys probably match.
"""
LARGE_BYTES = 256 << 20
"""A join side whose estimated size exceeds this is unlikely to be broadcast."""
DOUBTFUL_TASK_BYTES = 2 << 20
"""The maximum number of bytes that a task publishes for a broadcast that is unlikely."""
APART_FILE_BYTES = 16 << 20
"""`max_failed_inputs` applies separately to a join side whose files are smaller than this.

This size is documented behaviour.
"""

LEFT = 0
RIGHT = 1


class _Kind(NamedTuple):
    """For one join type, the sides that can be broadcast and those that can be split on skew."""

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


def _side_with_own_failure_limit(node: Node, step: Join) -> Node | None:
    """Return the join input whose unreadable files are counted separately, or None.

    `max_failed_inputs` applies to that input on its own.

    The choice uses file sizes, because an estimate must never decide whether a query fails.
    """
    sides = [node.inputs[side] for side in reversed(_kind(step).broadcast)]
    if step.broadcast is False or not sides:
        return None
    side = sides[0] if step.broadcast else min(sides, key=_file_bytes)
    return side if step.broadcast or _file_bytes(side) < APART_FILE_BYTES else None


def _file_bytes(side: Node) -> float:
    sources = (node.source for node in walk(side) if node.source)
    return sum((source.statistics or Statistics()).file_bytes for source in sources)


class _Side(NamedTuple):
    number: int
    estimate: Estimate
    size: float


class JoinPlanner:
    """Chooses how the inputs of each join in a plan are broadcast or shuffled.

    Attributes:
        sides_apart: The sides to which `max_failed_inputs` applies separately, by join name.
    """

    def __init__(self, root: Node, *, allows_runtime_filters: bool) -> None:
        self.sides_apart: dict[str, Node] = {}
        self._allows_runtime_filters = allows_runtime_filters
        self._estimates = Estimates()
        small_sides = [
            self._sides(node, node.step)[0]
            for node in walk(root)
            if isinstance(node.step, Join) and node.step.broadcast is not False
        ]
        self._joins = len(small_sides)
        self._sizable_joins = sum(side.size > TINY_BYTES for side in small_sides)

    def exchanges(self, node: Node, in_place: Sequence[bool], name: str) -> list[Exchange | None]:
        """Return the exchange for each side of a join, or None for an already partitioned side."""
        step = node.step
        assert isinstance(step, Join)
        small, large = self._sides(node, step)
        limits = None if step.broadcast is False else self._limits(step, small, large, name)
        apart = _side_with_own_failure_limit(node, step)
        # A load limits its failed files itself, because its only new file may be the bad one.
        if apart is not None and not find_loads(apart):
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
        """Return the join's small side, which is measured first, and then its large side."""
        left, right = (
            _Side(side, estimate, estimate.size(node.needs(side)))
            for side, estimate in enumerate(map(self._estimates.of, node.inputs))
        )
        first, second = (left, right) if step.how == "right" else (right, left)
        is_only_choice = len(_kind(step).broadcast) == 1 and first.size <= BROADCAST_BYTES
        # A runtime filter from a far smaller side costs less than a sizable broadcast.
        is_only_choice &= first.size <= RUNTIME_FILTER_RATIO * max(second.size, TINY_BYTES)
        is_first = first.size <= second.size
        # If neither side can be broadcast, the one with fewer rows is the better runtime filter.
        if min(first.size, second.size) > 2 * BROADCAST_BYTES:
            is_first = first.estimate.rows <= second.estimate.rows
        is_first |= bool(step.broadcast) or is_only_choice
        return (first, second) if is_first else (second, first)

    def _limits(self, step: Join, small: _Side, large: _Side, name: str) -> Limits | None:
        """Return the size limits for a broadcast and a runtime filter, or None if neither helps."""
        competing = self._sizable_joins if small.size > TINY_BYTES else self._joins
        factor = FULL_BROADCASTS / max(competing, FULL_BROADCASTS)
        limit = int(factor * (ASKED_BROADCAST_BYTES if step.broadcast else BROADCAST_BYTES))
        estimate = small.estimate
        # The size of an unfiltered table is accurate if it comes from Parquet footers.
        is_too_large = estimate.is_whole and small.size > 2 * (
            limit if estimate.is_counted else LARGE_BYTES
        )
        broadcasts = small.number in _kind(step).broadcast and (
            bool(step.broadcast) or not is_too_large
        )
        filters = (
            self._allows_runtime_filters
            and bool(step.keys[0])
            and not step.keeps_unmatched(large.number)
        )
        if is_too_large and estimate.rows > min(
            RUNTIME_FILTER_ROWS, large.estimate.rows / RUNTIME_FILTER_RATIO
        ):
            filters = False
        if not (broadcasts or filters):
            return None
        is_unlikely = small.size > LARGE_BYTES and not step.broadcast
        return Limits(
            name,
            rows=limit if broadcasts else None,
            keys=int(factor * RUNTIME_FILTER_BYTES) if filters else None,
            task=DOUBTFUL_TASK_BYTES if is_unlikely else max(limit, RUNTIME_FILTER_BYTES),
            expects_broadcast=broadcasts and (small.size <= limit or bool(step.broadcast)),
        )
