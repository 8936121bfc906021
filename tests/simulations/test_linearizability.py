"""The decision procedure says yes, no or don't know, and is right where it says yes or no."""

import itertools
from collections.abc import Hashable

import pytest
from hypothesis import given
from hypothesis import strategies as st

from peerdisco_sim.rules.linearizability import NEVER, Linearizability, Operation, decide
from peerdisco_sim.rules.list_append import Append, Read, judge
from peerdisco_sim.rules.tag_model import (
    AddEntry,
    Delete,
    Done,
    Get,
    Replace,
    Seen,
    TagModel,
    Undelete,
)

pytestmark = pytest.mark.quick


class Register:
    """A model: writes of numbers, reads that must see the last one."""

    def initial(self):
        return 0

    def step(self, state, operation):
        action = operation.action
        assert isinstance(action, tuple)
        if action[0] == "write":
            value: Hashable = action[1]
            return value
        return state if not operation.is_known or operation.result == state else None


def write(call, end, value):
    return Operation(call, end, ("write", value), None)


def read(call, end, value):
    return Operation(call, end, ("read",), value)


def test_operations_in_a_row_must_see_each_other():
    assert (
        decide([write(0, 1, 5), read(2, 3, 5)], Register()).verdict is Linearizability.LINEARIZABLE
    )
    stale = decide([write(0, 1, 5), read(2, 3, 0)], Register())
    assert stale.verdict is Linearizability.VIOLATION
    assert stale.stuck == read(2, 3, 0)


def test_operations_at_the_same_time_may_come_in_any_order():
    history = [write(0, 10, 1), write(0, 10, 2), read(1, 9, 2), read(1, 9, 1)]
    assert decide(history, Register()).verdict is Linearizability.LINEARIZABLE
    history = [write(0, 10, 1), write(0, 10, 2), read(11, 12, 2), read(13, 14, 1)]
    assert decide(history, Register()).verdict is Linearizability.VIOLATION


def test_a_write_with_an_unknown_outcome_may_take_effect_late_or_never():
    lost = write(0, NEVER, 7)
    assert decide([lost, read(5, 6, 0)], Register()).verdict is Linearizability.LINEARIZABLE
    late = [lost, read(5, 6, 0), read(7, 8, 7)]
    assert decide(late, Register()).verdict is Linearizability.LINEARIZABLE
    undone = [lost, read(5, 6, 7), read(7, 8, 0)]
    assert decide(undone, Register()).verdict is Linearizability.VIOLATION


def test_search_is_undecided_when_its_budget_is_spent():
    history = [write(0, 100, value) for value in range(12)] + [read(0, 100, 99)]
    decision = decide(history, Register(), states_max=500)
    assert decision.verdict is Linearizability.UNDECIDED
    assert decision.states == 500


def test_a_write_that_returns_the_wrong_version_is_a_violation():
    def history(version):
        told = Done(version=version)
        return [
            Operation(0, 1, AddEntry("a"), told),
            Operation(0, 5, AddEntry("b"), Done(version=2)),
        ]

    assert decide(history(1), TagModel()).verdict is Linearizability.LINEARIZABLE
    assert decide(history(2), TagModel()).verdict is Linearizability.VIOLATION


def brute_force(history):
    """Whether any order respects time and the model; operations without an end may be left out."""
    known = [each for each in history if each.is_known]
    unknown = [each for each in history if not each.is_known]
    for count in range(len(unknown) + 1):
        for chosen in itertools.combinations(unknown, count):
            for order in itertools.permutations([*known, *chosen]):
                if _respects_time(order) and _explains(order):
                    return True
    return False


def _respects_time(order):
    return all(
        later.end >= earlier.call
        for place, earlier in enumerate(order)
        for later in order[place + 1 :]
    )


def _explains(order):
    model, state = Register(), Register().initial()
    for operation in order:
        following = model.step(state, operation)
        if following is None:
            return False
        state = following
    return True


operations = st.builds(
    lambda call, length, value, kind: (
        read(call, call + length, value)
        if kind == "read"
        else write(call, NEVER if kind == "lost" else call + length, value)
    ),
    st.integers(0, 8),
    st.integers(1, 6),
    st.integers(0, 2),
    st.sampled_from(["read", "write", "write", "lost"]),
)


@given(st.lists(operations, max_size=5))
def test_search_agrees_with_brute_force(history):
    verdict = decide(history, Register()).verdict
    assert (verdict is Linearizability.LINEARIZABLE) == brute_force(history)


# -- tags -------------------------------------------------------------------------------------


def tag(*operations):
    history = [Operation(*operation) for operation in operations]
    return decide(history, TagModel()).verdict


def test_tag_model_accepts_correct_histories():
    good = tag(
        (0, 1, AddEntry("a"), Done()),
        (2, 3, AddEntry("b"), Done()),
        (4, 5, Get(), Seen(("a", "b"), 2)),
        (6, 7, Replace(("c",), 2), Done()),
        (8, 9, Replace(("d",), 2), Done(refused=True)),
        (10, 11, AddEntry("c", unique=True), Done()),
        (12, 13, Get(), Seen(("c",), 3)),
        (14, 15, Delete(), Done()),
        (16, 17, Get(), Seen(None)),
        (18, 19, AddEntry("e"), Done()),
        (20, 21, Get(), Seen(("e",), 5)),
        (22, 23, Undelete(), Done(refused=True)),
        (24, 25, Delete(), Done()),
        (26, 27, Undelete(), Done()),
        (28, 29, Get(), Seen(("e",), 7)),
    )
    assert good is Linearizability.LINEARIZABLE


def test_lost_duplicated_and_stale_tag_entries_are_violations():
    appended = (0, 1, AddEntry("a"), Done())
    assert tag(appended, (2, 3, Get(), Seen((), 0))) is Linearizability.VIOLATION
    assert tag(appended, (2, 3, Get(), Seen(("a", "a"), 2))) is Linearizability.VIOLATION
    assert tag(appended, (2, 3, Get(), Seen(("a",), 2))) is Linearizability.VIOLATION
    assert tag(appended, (2, 3, Replace((), 9), Done())) is Linearizability.VIOLATION
    twice = tag((0, 1, Replace(("x",), 0), Done()), (2, 3, Replace(("y",), 0), Done()))
    assert twice is Linearizability.VIOLATION
    deleted = (2, 3, Delete(), Done())
    assert (
        tag(appended, deleted, (4, 5, Undelete(), Done(refused=True))) is Linearizability.VIOLATION
    )
    assert tag(appended, (2, 3, Undelete(), Done())) is Linearizability.VIOLATION
    maybe = (0, NEVER, AddEntry("a"), None)
    assert tag(maybe, (2, 3, Get(), Seen(("a",), 1))) is Linearizability.LINEARIZABLE
    assert tag(maybe, (2, 3, Get(), Seen(None))) is Linearizability.LINEARIZABLE


# -- lists that only grow ---------------------------------------------------------------------


def test_a_list_that_keeps_all_appends_in_order_is_right():
    appends = [Append(0, 1, ("a",)), Append(2, NEVER, ("lost",)), Append(3, 6, ("b", "c"))]
    reads = [Read(1, 2, ("a",)), Read(4, 5, ("a", "b", "c")), Read(4, 5, ("a",))]
    assert judge(appends, reads, ("a", "b", "c")) == []


def test_valid_histories_with_concurrent_and_unacknowledged_appends_pass():
    appends = [
        Append(0, 1, ("a",), seen=("a",)),
        Append(0.5, 2, ("b",), seen=("a", "b")),
        Append(0, NEVER, ("c",)),
        Append(0, NEVER, ("d",)),
        Append(0, 9, ("e",)),
    ]
    reads = [Read(1.5, 1.8, ("a",)), Read(3, 4, ("a", "b", "c"))]
    assert judge(appends, reads, ("a", "b", "c", "e")) == []


A, B, BOTH = Append(0, 1, ("a",)), Append(2, 3, ("b",)), Append(0, 9, ("c", "d"))


@pytest.mark.parametrize(
    ("appends", "reads", "final", "complaint"),
    [
        ([A, B], [], "a", "acknowledged and lost"),
        ([A, B], [], "aba", "applied twice"),
        ([A, Append(0, NEVER, ("b",))], [], "abb", "applied twice"),
        ([A, B], [], "abz", "never appended"),
        ([A, B], [Read(4, 5, ("b",))], "ab", "another order"),
        ([A, B], [], "ba", "is before it"),
        ([A, B], [Read(4, 5, ("a",))], "ab", "is before it"),
        ([A, B], [Read(0, 1, ("a", "b"))], "ab", "is before it"),
        ([A], [Read(2, 3, ())], "a", "is before it"),
        ([Append(5, NEVER, ("a",))], [Read(2, 3, ("a",))], "a", "is before it"),
        (
            [Append(0, NEVER, ("b",)), A],
            [Read(10, 11, ("a", "b")), Read(12, 13, ("a",))],
            "ab",
            "is before it",
        ),
        ([A, BOTH], [], "cad", "was split"),
        ([BOTH], [], "d", "lost"),
        ([BOTH], [Read(1, 2, ("c",))], "cd", "a part of"),
        ([Append(0, 1, ("a",), seen=("b",)), B], [], "ba", "without being there"),
        ([Append(0, 1, ("a",), seen=("b", "a")), B], [], "ab", "another order"),
    ],
)
def test_lost_duplicated_invented_torn_and_reordered_appends_are_detected(
    appends, reads, final, complaint
):
    assert any(complaint in wrong for wrong in judge(appends, reads, tuple(final)))
