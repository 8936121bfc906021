"""Decides whether a history of operations is linearizable.

The search gives up after a limited number of states. Pure: it does no I/O and reads no clock.

A history is a list of operations with the times of their calls and returns; a model says what each
does to a state. The search is that of Wing and Gong with Lowe's memoization: lift operations one
after the other out of a list of calls and returns, never past the return of one that is still in
the list, and never twice into the same pair of (lifted operations, state). It is exponential at
worst, so it stops after `STATES_MAX` states and reports the history as undecided; the caller counts
those.

An operation with an unknown outcome returns at infinity: it may take effect at any time after
its call, or so late that it is never seen.

For example, a write of 1 lasts from t=0 to t=5, and a read from t=1 to t=2 returns 1. The order
(write, read) explains both. If a later read from t=3 to t=4 returns the old value, no order does.
"""

import enum
import math
from collections.abc import Hashable, Sequence
from dataclasses import dataclass
from typing import Protocol

NEVER = math.inf
"""The return time of an operation with an unknown outcome."""

STATES_MAX = 200_000


@dataclass(frozen=True, slots=True)
class Operation:
    """One client operation in a history, with its start and end times and its result.

    Attributes:
        call: When the operation was invoked.
        end: When its outcome became known; NEVER when it did not.
        action: The request.
        result: The response; None when unknown.
        process: The client's display name.
    """

    call: float
    end: float
    action: Hashable
    result: Hashable = None
    process: str = ""

    @property
    def is_known(self) -> bool:
        return self.end != NEVER


class Model(Protocol):
    """A sequential specification of the operations."""

    def initial(self) -> Hashable:
        """Return the state before any operation."""

    def step(self, state: Hashable, operation: Operation) -> Hashable | None:
        """Return the state after the operation, or None if its result is impossible in `state`.

        An operation with an unknown outcome must be possible in every state.
        """


class Linearizability(enum.StrEnum):
    """The verdict on whether a history is linearizable."""

    LINEARIZABLE = "linearizable"
    VIOLATION = "violation"
    UNDECIDED = "undecided"


@dataclass(frozen=True, slots=True)
class Decision:
    """The result of a linearizability search.

    Attributes:
        states: The number of visited pairs of lifted operations and state.
        stuck: On a violation, the operation that fits no order: the first one whose return
            was reached in the longest order found.
    """

    verdict: Linearizability
    states: int
    stuck: Operation | None = None


class _Node:
    """A call or a return in the doubly linked list of operations not yet linearized."""

    __slots__ = ("after", "before", "is_call", "number", "partner")

    def __init__(self, number: int, *, is_call: bool) -> None:
        self.number = number
        self.is_call = is_call
        self.partner: _Node | None = None
        self.before: _Node | None = None
        self.after: _Node | None = None

    def lift(self) -> None:
        """Remove an operation's call and return events from the linked list.

        `unlift` undoes this. Several removals must be undone in reverse order.
        """
        for node in (self, self.partner):
            assert node is not None
            assert node.before is not None
            node.before.after = node.after
            if node.after is not None:
                node.after.before = node.before

    def unlift(self) -> None:
        """Put an operation's call and return events back into the list, undoing `lift`."""
        for node in (self.partner, self):
            assert node is not None
            assert node.before is not None
            node.before.after = node
            if node.after is not None:
                node.after.before = node


def decide(history: Sequence[Operation], model: Model, *, states_max: int = STATES_MAX) -> Decision:
    """Search for a sequential order of the operations that explains all of their results.

    The verdict is `UNDECIDED` if the search visits more than `states_max` states.
    """
    head = _link_events(history)
    state = model.initial()
    lifted = 0
    seen: dict[tuple[int, Hashable], None] = {(0, state): None}
    path: list[tuple[_Node, Hashable]] = []
    node = head.after
    furthest = -1
    stuck = None
    while head.after is not None:
        if node is not None and node.is_call:
            following = model.step(state, history[node.number])
            key = (lifted | 1 << node.number, following)
            if following is not None and key not in seen:
                if len(seen) >= states_max:
                    return Decision(Linearizability.UNDECIDED, len(seen))
                seen[key] = None
                path.append((node, state))
                state = following
                lifted = key[0]
                node.lift()
                node = head.after
            else:
                node = node.after
            continue
        # The return of an operation that is not lifted yet: no later call may precede it.
        if node is not None and len(path) > furthest:
            furthest = len(path)
            stuck = history[node.number]
        if not path:
            return Decision(Linearizability.VIOLATION, len(seen), stuck)
        node, state = path.pop()
        lifted &= ~(1 << node.number)
        node.unlift()
        node = node.after
    return Decision(Linearizability.LINEARIZABLE, len(seen))


def _link_events(history: Sequence[Operation]) -> _Node:
    """Build a linked list of calls and returns in time order, and return its head.

    At equal times, calls come first, which allows more orders.
    """
    events: list[tuple[float, int, int, _Node]] = []
    for number, operation in enumerate(history):
        assert operation.call <= operation.end, "an operation ended before it began"
        call = _Node(number, is_call=True)
        end = _Node(number, is_call=False)
        call.partner = end
        events.append((operation.call, 0, number, call))
        events.append((operation.end, 1, number, end))
    events.sort(key=lambda event: event[:3])
    head = last = _Node(-1, is_call=False)
    for *_, node in events:
        last.after = node
        node.before = last
        last = node
    return head
