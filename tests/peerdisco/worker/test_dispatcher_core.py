"""Several dispatcher cores and their gate, against a scripted server, in virtual time."""

from collections import Counter
from types import SimpleNamespace

import pytest

from peerdisco.dataflow.remembered import Pickled
from peerdisco.node.coordination.limits.gate import Gate
from peerdisco.spec.calls.call_limits import CallCounts, CallGrant, CallLimits, Claim
from peerdisco.worker.calls.call import Call
from peerdisco.worker.calls.classification import Cause, Diagnosis, classify
from peerdisco.worker.calls.core import DispatcherCore, State
from peerdisco.worker.calls.hosts import hosts_in
from peerdisco.worker.calls.retries import RetryPolicy

pytestmark = pytest.mark.ci

STEP_S = 0.1
SKIPPING = RetryPolicy(retries=2, skips_bad_records=True)


class HttpError(OSError):
    def __init__(self, status, url="http://api.test/v1", retry_after=0):
        self.status = status
        self.url = url
        self.headers = {"Retry-After": retry_after}


def run(items, respond, *, tasks=1, policy=SKIPPING, concurrency=8, **options):
    """Return the finished items, and (time, *items) for each call. `respond` returns any error."""
    limits = CallLimits(concurrency=concurrency, **options)
    gate = Gate(limits, CallCounts(0), 0.0, is_successor=False)
    cores = [DispatcherCore(limits, policy) for _ in range(tasks)]
    calls = [Call(tuple, item, hosts=hosts_in(item)) for item in items]
    for number, core in enumerate(cores):
        for call in (*calls[number::tasks], None):
            core.add(call, 0.0)
    log, in_flight = [], []
    for step in range(5000):
        now = step * STEP_S
        for core, batch, error in in_flight:
            if error:
                core.call_raised(batch, error, classify(error, 0.0), now)
            else:
                core.call_returned(batch, [b""] * len(batch), now)
        in_flight.clear()
        for number, core in enumerate(cores):
            if core.state is not State.ENDED:
                exchange = core.next_request(now)
                grant = gate.grant(number, exchange.request, exchange.request.waiting, now)
                core.take_results(exchange, grant, now)
                core.take_permits(exchange, grant, now)
            while batch := core.begin_call(now):
                asked = [call.context for call in batch]
                log.append((now, *asked))
                in_flight.append((core, batch, respond(now, *asked)))
        if has_outage(calls) or all(core.state is State.ENDED for core in cores):
            return calls, log
    raise AssertionError("the tasks never end")


def skipped(calls):
    return [call.context for call in calls if call.is_bad_record]


def has_outage(calls):
    return any(call.is_bad_record is False for call in calls)


@pytest.mark.quick("0.0-401-1", "0.0-402-1", "0.0-403-1", "0.45-403-1")
@pytest.mark.parametrize("tasks", [1, 3, 40])
@pytest.mark.parametrize("status", [401, 402, 403, 502])
@pytest.mark.parametrize("since", [0.0, 0.45])
def test_an_outage_skips_no_row(tasks, status, since):
    calls, _ = run(range(80), lambda now, _: now >= since and HttpError(status), tasks=tasks)
    assert has_outage(calls)
    assert [] == skipped(calls)


def test_an_expired_key_is_noticed_early_even_if_some_rows_need_no_server():
    calls, log = run(range(1000), lambda _, item: item % 10 and HttpError(401))
    assert has_outage(calls)
    assert len(log) < 100


@pytest.mark.parametrize("tasks", [1, 3])
@pytest.mark.parametrize(("status", "tries"), [(400, 1), (401, 1), (500, 3), (429, 9)])
def test_items_that_fail_among_successes_are_bad_records(tasks, status, tries):
    bad = [0, 1, 7, 20, 21, 79]
    calls, log = run(range(80), lambda _, item: item in bad and HttpError(status), tasks=tasks)
    assert bad == skipped(calls)
    assert tries == Counter(item for _, item in log)[7]


@pytest.mark.quick
@pytest.mark.parametrize("order", [1, -1])
def test_a_dead_host_is_skipped_unless_it_is_the_only_one(order):
    dead = [f"http://dead.test/{page}" for page in range(120)]
    urls = [*dead, *(f"http://live.test/{page}" for page in range(9))][::order]
    calls, _ = run(urls, lambda _, url: url in dead and ConnectionRefusedError(), tasks=2)
    assert dead[::order] == skipped(calls)
    calls, _ = run(dead, lambda now, _: now > 0.3 and ConnectionRefusedError(), tasks=2)
    assert (True, []) == (has_outage(calls), skipped(calls))


@pytest.mark.quick
@pytest.mark.parametrize(("refusing", "going_on"), [("a.test", {"b.test"}), ("api.test", set())])
def test_retry_after_pauses_the_host_that_sent_it(refusing, going_on):
    urls = [f"{host}.test/{page}" for page in range(60) for host in "ab"]
    refusal = HttpError(503, f"https://www.{refusing}/", retry_after=30)
    calls, log = run(urls, lambda now, url: url == urls[0] and now < 1 and refusal, tasks=3)
    assert going_on == {url[:6] for at, url in log if 0.3 < at < 30}
    assert (121, []) == (len(log), skipped(calls))


@pytest.mark.quick
def test_retry_on_overrides_the_table_and_no_retry_is_the_default():
    policy = RetryPolicy(retries=2, retry_on=(HttpError,))
    assert 3 == len(run([0], lambda *_: HttpError(404), policy=policy)[1])
    assert 1 == len(run([0], lambda *_: HttpError(502), policy=RetryPolicy())[1])


@pytest.mark.quick
@pytest.mark.parametrize("error", [HttpError(400), KeyError()])
def test_one_bad_item_does_not_take_its_batch_with_it(error):
    calls, log = run(range(64), lambda _, *items: 21 in items and error, batch_size=16)
    answered = [item for _, *items in log if 21 not in items for item in items]
    assert [*range(21), *range(22, 64)] == sorted(answered)
    assert all(call.is_done for call in calls)
    assert 4 + 2 * 4 == len(log)


@pytest.mark.parametrize(("concurrency", "sent_max"), [(1, 750), (8, 750), (100, 750)])
def test_a_function_that_always_fails_causes_a_bounded_number_of_requests(concurrency, sent_max):
    calls, log = run(range(300), lambda *_: KeyError(), batch_size=50, concurrency=concurrency)
    assert all(call.is_done and call.error for call in calls)
    assert sum(len(items) for _, *items in log) <= sent_max


@pytest.mark.parametrize("concurrency", [1, 3, 100])
@pytest.mark.parametrize("bad", [range(70), range(30, 100), range(0, 300, 2)])
def test_only_bad_items_fail_however_many_they_are(concurrency, bad):
    def respond(_, *items):
        return set(bad) & set(items) and KeyError()

    _, log = run(range(300), respond, batch_size=20, concurrency=concurrency)
    answered = [item for at, *items in log if not respond(at, *items) for item in items]
    assert [item for item in range(300) if item not in bad] == sorted(answered)


@pytest.mark.parametrize("status", [403, 500])
@pytest.mark.parametrize(
    ("batch_size", "bad"), [(20, [70]), (64, [70]), (16, [0, 17, 35, 99, 299])]
)
def test_an_item_that_breaks_the_server_does_not_take_its_batch_with_it(status, batch_size, bad):
    def respond(_, *items):
        return set(bad) & set(items) and HttpError(status)

    calls, _ = run(range(300), respond, batch_size=batch_size)
    assert (False, bad) == (has_outage(calls), skipped(calls))


@pytest.mark.quick
@pytest.mark.parametrize("count", [170, 900])
def test_an_outage_skips_no_batch(count):
    calls, _ = run(
        range(count), lambda _, first, *__: first >= 160 and HttpError(502), batch_size=20
    )
    assert (True, []) == (has_outage(calls), skipped(calls))


@pytest.mark.quick
def test_an_expired_key_is_noticed_even_if_most_rows_need_no_server():
    calls, _ = run(range(300), lambda _, item: item % 5 == 0 and HttpError(401))
    assert has_outage(calls)


@pytest.mark.quick
def test_equal_items_get_the_answer_that_was_stored_first():
    core, key = DispatcherCore(CallLimits(remember="n"), SKIPPING), bytes(16)
    for call in (Call(tuple, key=key), Call(tuple, key=key), None):
        core.add(call, 0.0)
    exchange = core.next_request(0.0)
    grant = CallGrant(share=1, permits=1, claims=bytes([Claim.CALL]))
    core.take_results(exchange, grant, 0.0)
    core.take_permits(exchange, grant, 0.0)
    (call,) = core.begin_call(0.0)
    call.pickled, first = Pickled(b"own", {}), Pickled(b"first", {})
    core.call_returned([call], [call.pickled.encoded()], 0.1)
    exchange = core.next_request(0.1)
    assert not core.window.done
    core.take_results(exchange, CallGrant(superseded=((key, first.encoded()),)), 0.2)
    assert core.next_request(0.2).request.is_last
    assert [first, first] == [one.pickled for one in core.window.done]


@pytest.mark.quick
@pytest.mark.parametrize("cause", [Cause.THROTTLED, Cause.TRANSIENT])
def test_a_retry_waits_as_long_as_the_server_asks(cause):
    call = SimpleNamespace(refusals=0, retries=0)
    assert SKIPPING.count_failure(call, OSError(), Diagnosis(cause, retry_after_s=30.0)) == 30.0


def test_a_task_that_waits_for_another_tasks_call_is_stuck_at_max_calls():
    """Regression: after its slice had ended, the task kept the job from ever reaching its limit."""
    core = DispatcherCore(CallLimits(remember="n", max_calls=1), SKIPPING, slice_s=1.0)
    for call in (Call(tuple, key=b"other task's"), Call(tuple, key=b"own"), None):
        core.add(call, 0.0)
    exchange = core.next_request(0.0)
    grant = CallGrant(share=1, permits=1, claims=bytes([Claim.WAIT, Claim.CALL]))
    core.take_results(exchange, grant, 0.0)
    core.take_permits(exchange, grant, 0.0)
    core.call_returned(core.begin_call(0.0), [b""], 0.1)
    core.take_results(
        core.next_request(0.1), CallGrant(is_spent=True, claims=bytes([Claim.WAIT])), 0.1
    )
    request = core.next_request(0.2).request
    assert core.window.is_cut
    assert request.is_stuck
