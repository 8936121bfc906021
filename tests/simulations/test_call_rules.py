"""The rules for calls with limits: histories that pass, and one that fails for each rule."""

import pytest

from peerdisco.spec.calls.call_limits import CallLimits
from peerdisco_sim.rules.calls import Attempt, CallRules, Job

pytestmark = pytest.mark.quick


class History:
    """One job with two tasks."""

    def __init__(self, *, has_lost=False, **limits):
        self.broken = []
        self.rules = CallRules(lambda rule, *_: self.broken.append(rule))
        self.job = Job("job", CallLimits(**limits), has_lost)
        self.first, self.second = (Attempt(self.job, node, 0.0) for node in ("n1", "n2"))

    def call(self, attempt, at, argument="a", *, has_value=True):
        self.rules.ended(self.rules.began(attempt, argument, at), at + 0.1, has_value=has_value)

    def verdict(self, *, is_capped=False):
        self.rules.job_ended(self.job, is_capped=is_capped)
        self.rules.check_bill(self.job)
        return list(dict.fromkeys(self.broken))


@pytest.mark.parametrize(
    ("times", "broken"),
    [
        ([0, 0, 0, 0.5, 1, 1.5], []),
        ([0, 100, 100, 100, 100], ["J17 rate exceeded"]),
        ([0.45 * number for number in range(30)], ["J17 rate exceeded"]),
    ],
)
def test_a_job_is_at_most_one_second_ahead_of_its_rate(times, broken):
    history = History(rate=2.0)
    for at in times:
        history.call(history.first, at)
    assert broken == history.verdict()


@pytest.mark.parametrize(
    ("made", "has_lost", "broken"),
    [
        (2, False, []),
        (1, True, []),
        (1, False, ["J18 stopped below the cap"]),
        (3, True, ["J18 cap exceeded"]),
    ],
)
def test_a_job_is_stopped_at_its_cap(made, has_lost, broken):
    history = History(max_calls=12, spent=10, has_lost=has_lost)
    for at in range(made):
        history.call(history.first, at)
    assert broken == history.verdict(is_capped=True)


@pytest.mark.parametrize(
    ("has_lost", "then", "broken"),
    [
        (True, lambda one: one.first.granted(2.0, 2.5, is_last=False), False),
        (True, lambda one: one.first.granted(2.2, 2.5, is_last=False), True),
        (True, lambda one: one.first.granted(2.2, 9.0, is_last=False), False),
        (True, lambda one: one.first.granted(0.2, 0.3, is_last=True), True),
        (True, lambda one: one.call(one.first, 2.0, "b"), False),
        (True, lambda one: one.call(one.first, 2.2, "b"), True),
        (False, lambda _: None, True),
    ],
)
def test_call_may_repeat_only_if_its_result_was_lost_before_it_had_to_be_stored(
    has_lost, then, broken
):
    history = History(remember="name", has_lost=has_lost)
    history.call(history.first, 0.0)
    then(history)
    history.call(history.second, 10.0)
    assert ["J19 paid twice"] * broken == history.verdict()


def test_a_failed_call_may_be_repeated():
    history = History(remember="name")
    history.call(history.first, 0.0, has_value=False)
    history.call(history.first, 10.0)
    assert [] == history.verdict()


@pytest.mark.parametrize(
    ("at", "has_lost", "broken"), [(1.0, True, True), (5.0, True, False), (5.0, False, True)]
)
def test_only_calls_of_unreachable_tasks_may_exceed_the_concurrency(at, has_lost, broken):
    history = History(concurrency=1, has_lost=has_lost)
    history.rules.began(history.first, "a", 0.0)
    history.second.granted(at, at, is_last=False)
    history.call(history.second, at, "b")
    assert ["J20 too many at once"] * broken == history.verdict()
