"""Tasks ask a gate over a network that delays, repeats and loses their messages."""

import math
import random

import pytest

from peerdisco.node.coordination.limits.gate import Gate
from peerdisco.node.coordination.limits.throttle import HOPELESS_S, Throttle
from peerdisco.spec.calls.call_limits import ASK_S, CallCounts, CallLimits, CallRequest, Tally
from peerdisco.worker.calls.permits import Permits
from tests.provider import most_within

pytestmark = pytest.mark.ci

STEP_S = 0.01


class Task:
    def __init__(self):
        self.permits, self.ends, self.made, self.number = Permits(), [], 0, 0
        self.due, self.response = 0.0, None


def run(limits, seed, *, call_s=0.3, loss=0.0, seconds=20):
    """Return when the calls began, and the most that were in flight."""
    draws, tasks = random.Random(seed), [Task() for _ in range(5)]
    gate, began, most, strays = Gate(limits, CallCounts(0), 0.0, is_successor=False), [], 0, []

    def ask(attempt, request):
        return (
            None if gate.is_outdated(attempt, request) else gate.grant(attempt, request, 999, now)
        )

    for step in range(int(seconds / STEP_S)):
        now = step * STEP_S
        if strays and draws.random() < 0.1:
            ask(*strays.pop(draws.randrange(len(strays))))
        for attempt, task in enumerate(tasks):
            task.ends = [end for end in task.ends if end > now]
            if now >= task.due and task.response:
                task.permits.add(*task.response, now)
                task.due, task.response = now + draws.uniform(0.02, ASK_S), None
            elif now >= task.due:
                task.number += 1
                held = len(task.ends), task.permits.share, task.permits.keep(999, now)
                request = CallRequest(0, task.number, Tally(task.made), *held, 999, call_s)
                grant = ask(attempt, request)
                strays += [(attempt, request)] * (draws.random() < loss)
                task.response = None if draws.random() < loss else (grant, now)
                task.due = now + (draws.uniform(0, 3) if draws.random() < loss else STEP_S)
            while len(task.ends) < task.permits.share and task.permits.next_at(now) <= now:
                task.permits.use()
                task.made += 1
                task.ends.append(now + call_s)
                began.append(now)
        most = max(most, sum(len(task.ends) for task in tasks))
    return began, most


@pytest.mark.parametrize("seed", range(8))
def test_no_limit_is_exceeded_whatever_happens_to_the_messages(seed):
    began, most = run(CallLimits(concurrency=12, rate=30.0, max_calls=150), seed, loss=0.2)
    assert 50 < len(began) <= 150
    assert most <= 12
    assert all(most_within(began, seconds) <= 30 * (seconds + 1) for seconds in (0.01, 1, 5))
    began, most = run(CallLimits(concurrency=12, max_calls=150), seed, loss=0.2)
    assert (len(began) <= 150, most <= 12) == (True, True)


@pytest.mark.parametrize(("rate", "call_s"), [(0.5, 0.1), (8.0, 5.0), (8.0, 0.7), (300.0, 0.05)])
def test_the_rate_is_used_evenly(rate, call_s):
    began, _ = run(CallLimits(concurrency=60, rate=rate), 1, call_s=call_s)
    assert len(began) >= 0.9 * 20 * rate
    assert most_within(began, 1) <= 1.5 * rate + 1


def test_a_concurrency_below_the_number_of_tasks_is_fully_used():
    assert 2 == run(CallLimits(concurrency=2), 1)[1]


def paces(allowed, seconds, *, bad_share=0.0):
    throttle, found = Throttle(math.inf, 0.0), []
    for now in range(1, seconds):
        made = int(min(throttle.rate, 1000)) or 1
        returned = int(min(made, allowed) * (1 - bad_share) + 0.5)
        news = Tally(made, returned, refused=made - returned)
        throttle.note(news, 0.0, float(now), is_binding=True)
        found.append(made)
    return found, throttle


@pytest.mark.quick
def test_refusals_bring_the_rate_to_that_of_the_server():
    rates = paces(50, 200)[0][20:]
    assert all(35 <= rate <= 55 for rate in rates)
    assert 45 <= sum(rates) / len(rates) <= 55


@pytest.mark.parametrize("allowed", [20, 77, 300])
def test_a_hard_limit_is_not_forgotten(allowed):
    assert max(paces(allowed, 300)[0][20:]) <= 1.1 * allowed


def test_the_rate_rises_when_a_hard_limit_is_lifted():
    _, throttle = paces(50, 100)
    for now in range(100, 130):
        made = int(min(throttle.rate, 1000))
        throttle.note(Tally(made, made), 0.0, float(now), is_binding=True)
    assert throttle.rate > 1000


@pytest.mark.parametrize("allowed", [2, 8, 50, 1000])
@pytest.mark.parametrize("outage_s", [0, 5])
def test_random_refusals_leave_most_of_the_rate(allowed, outage_s):
    draws = random.Random(allowed)
    throttle = Throttle(allowed, 0.0)
    now, answered = 0.0, 0
    while now < 120:
        now += 1 / min(allowed, throttle.rate)
        refused = int(now < outage_s or draws.random() < 0.05)
        throttle.note(Tally(1, 1 - refused, refused=refused), 0.0, now, is_binding=True)
        answered += now > 60 and not refused
    assert answered >= 0.8 * allowed * 60


def test_a_few_addresses_that_never_work_do_not_slow_a_crawl():
    assert min(paces(1000, 100, bad_share=0.01)[0]) > 900


def test_a_server_that_only_refuses_is_given_up_in_the_end():
    assert not paces(0, int(HOPELESS_S) - 10)[1].is_hopeless
    assert paces(0, int(HOPELESS_S) + 10)[1].is_hopeless


@pytest.mark.quick
def test_the_rate_is_back_soon_after_an_outage():
    _, throttle = paces(0, 60)
    for now in range(60, 95):
        throttle.note(Tally(1, 1), 0.0, float(now), is_binding=True)
    assert throttle.rate > 1000


@pytest.mark.quick
def test_a_successor_continues_from_the_calls_in_the_log():
    gate = Gate(CallLimits(max_calls=10), CallCounts(0, spent=7), 0.0, is_successor=True)
    assert gate.spent == 7
