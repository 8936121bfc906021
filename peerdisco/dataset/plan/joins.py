"""How the rows of a join's sides meet: which side is measured, and what its size then decides.

A small side is broadcast. One that is too large for that may still *thin* the other side: rows
whose keys it lacks are dropped before the shuffle. Next: `execution/small_sides.py`.
"""

from __future__ import annotations

from collections.abc import Sequence

from peerdisco.dataset.plan.estimates import Estimate, Estimates
from peerdisco.dataset.plan.exchanges import Exchange, LargeSide, Limits, Sharing, SmallSide
from peerdisco.dataset.plan.nodes import Node, walk
from peerdisco.dataset.plan.sql_steps import Join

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


class JoinPlanner:
    """Chooses the exchanges for the joins of one plan."""

    def __init__(self, root: Node, *, may_thin: bool) -> None:
        self._may_thin = may_thin
        self._estimates = Estimates()
        steps = (node.step for node in walk(root))
        count = sum(isinstance(step, Join) and step.broadcast is not False for step in steps)
        self._share = FULL_BROADCASTS / max(count, FULL_BROADCASTS)

    def exchanges(self, node: Node, in_place: Sequence[bool], name: str) -> list[Exchange | None]:
        """The exchange before each side of a join; None for one that is partitioned already."""
        step = node.step
        assert isinstance(step, Join)
        sides = [self._estimates.of(one) for one in node.inputs]
        sizes = [one.size(node.needs(side)) for side, one in enumerate(sides)]
        # Only an inner join can broadcast its left side.
        prefers_right = step.broadcast or (step.how != "inner" and sizes[1] <= BROADCAST_BYTES)
        small = 1 if prefers_right or sizes[1] <= sizes[0] else 0
        limits = None
        if step.broadcast or (step.broadcast is None and not in_place[1 - small]):
            limits = self._limits(step, small, sides, sizes[small], name)
        divided = {"inner": 1 - small, "full": None}.get(step.how, 0)

        def exchange(side: int) -> Exchange | None:
            sharing = Sharing.PART if side == divided else Sharing.ALL
            sharing = Sharing.FIRST if divided is None else sharing
            fields = f"{name}-{side}", step.keys[side], not step.keeps_unmatched(side), 0, sharing
            if limits is None:
                return None if in_place[side] else Exchange(*fields)
            if side == small:
                return SmallSide(*fields, limits=limits)
            return LargeSide(*fields, limits=limits, other_keys=step.keys[small])

        return [exchange(0), exchange(1)]

    def _limits(
        self, step: Join, small: int, sides: Sequence[Estimate], size: float, name: str
    ) -> Limits | None:
        """None if measuring the small side cannot pay."""
        own, other = sides[small], sides[1 - small]
        limit = int(self._share * (ASKED_BROADCAST_BYTES if step.broadcast else BROADCAST_BYTES))
        # The size of a whole table is known well if footers give it, and roughly otherwise.
        is_too_large = own.is_whole and size > 2 * (limit if own.is_counted else LARGE_BYTES)
        may_broadcast = step.how == "inner" or (small == 1 and step.how != "full")
        broadcasts = bool(step.broadcast) or (may_broadcast and not is_too_large)
        has_most_keys = is_too_large and own.rows > min(THINNING_ROWS, other.rows / THINNING_RATIO)
        thins = self._may_thin and not (step.keeps_unmatched(1 - small) or has_most_keys)
        if not (broadcasts or thins):
            return None
        is_doubtful = size > LARGE_BYTES and not step.broadcast
        return Limits(
            name,
            rows=limit if broadcasts else None,
            keys=int(self._share * THINNING_BYTES) if thins else None,
            task=DOUBTFUL_TASK_BYTES if is_doubtful else max(limit, THINNING_BYTES),
            expects_broadcast=broadcasts and (size <= limit or bool(step.broadcast)),
        )
