"""Which exceptions let `max_bad_records` skip a row, in every interface that calls a function."""

import sqlite3
import weakref
from pathlib import Path
from types import SimpleNamespace

import pytest

pytest.importorskip("duckdb")

import peerdisco
from peerdisco import Job, JobError, from_items, increment_counter
from peerdisco.dataset.execution.repeats import FAILURES_MAX

pytestmark = pytest.mark.ci

OPTIONS = {"runner": "inline", "max_bad_records": 1000}
ADVICE = r"raise ValueError\(\.\.\.\) from error"
ROWS = 8


class Refused(Exception):
    """An exception class of the program."""


class NotFound(OSError):
    """Like the errors of requests and urllib."""

    __module__ = "urllib.error"
    status = 404


@pytest.fixture(autouse=True)
def _in_a_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def respond(status):
    error = RuntimeError(f"HTTP {status}")
    error.response = SimpleNamespace(status_code=status)
    return error


def failing(errors):
    def function(n):
        if n in errors:
            error = errors[n]()
            raise error
        return n

    return function


def yield_first(function):
    def generate(n):
        yield n
        function(n)

    return generate


STEPS = {
    "map": lambda rows, f, **more: rows.map(f, **more),
    "filter": lambda rows, f, **more: rows.filter(lambda n: f(n) >= 0, **more),
    "flat_map": lambda rows, f, **more: rows.flat_map(yield_first(f), **more),
    "batches": lambda rows, f, **more: rows.map_batches(
        lambda batch: list(map(f, batch)), format="rows", rows=4, **more
    ),
    "column": lambda rows, f, **more: rows.with_columns(value=peerdisco.call(f, "value"), **more),
}
PARALLEL = [name for name in STEPS if name != "column"]


def run(interface, function, rows=ROWS, **more):
    if interface == "disco":
        lines = Path("lines.txt")
        lines.write_text("".join(f"{n}\n" for n in range(rows)))
        generate = yield_first(function)
        mapper = lambda line, _: ((n, 1) for n in generate(int(line)))  # noqa: E731
        job = Job().run(input=[lines], map=mapper, **OPTIONS)
        return [n for n, _ in job.result()]
    numbers = from_items({"value": list(range(rows))}, tasks=1)
    return list(STEPS[interface](numbers, function, **more).collect(**OPTIONS))


def without(*numbers):
    return [n for n in range(ROWS) if n not in numbers]


@pytest.mark.parametrize("interface", [*STEPS, "disco"])
def test_a_plain_step_skips_a_row_only_if_its_next_call_succeeds(interface):
    assert without(0, 2, 5) == run(interface, failing(dict.fromkeys([0, 2, 5], RuntimeError)))
    for errors in (
        {7: RuntimeError},
        {4: RuntimeError, 5: RuntimeError},
        {4: RuntimeError, 5: KeyError},
    ):
        with pytest.raises(Exception, match=ADVICE):
            run(interface, failing(errors))


def test_a_plain_step_repeats_no_call():
    total = [0]

    def add(n):
        total[0] += n
        return failing({2: RuntimeError})(n) and total[0]

    assert [0, 1, 6] == run("map", add, rows=4)


@pytest.mark.parametrize(
    "error",
    [
        KeyError,
        ZeroDivisionError,
        AssertionError,
        Refused,
        lambda: respond(400),
        NotFound,
        lambda: ExceptionGroup("", [KeyError(), Refused()]),
    ],
)
def test_an_error_about_a_value_needs_no_evidence(error):
    assert without(6, 7) == run("map", failing({6: error, 7: error}))


@pytest.mark.parametrize(
    "error",
    [
        NameError,
        PermissionError,
        sqlite3.OperationalError,
        lambda: respond(401),
        lambda: ExceptionGroup("", [KeyError(), RuntimeError()]),
    ],
)
def test_any_other_error_needs_evidence(error):
    assert without(6) == run("map", failing({6: error}))
    with pytest.raises(Exception, match=ADVICE):
        run("map", failing({7: error}))


def test_a_throttled_row_is_never_bad():
    with pytest.raises(RuntimeError, match="asked for a pause"):
        run("map", failing({3: lambda: respond(429)}))


@pytest.mark.parametrize("task_rows", [2, ROWS])
@pytest.mark.parametrize("interface", PARALLEL)
def test_a_parallel_step_skips_bad_rows_wherever_they_are(interface, task_rows):
    function = failing(dict.fromkeys([0, 4, 5, 6, 7], RuntimeError))
    assert [1, 2, 3] == run(interface, function, parallel=True, task_rows=task_rows)


@pytest.mark.parametrize("interface", PARALLEL)
def test_a_parallel_step_keeps_a_row_that_fails_once_and_counts_it_once(interface):
    calls = []

    def function(n):
        increment_counter("calls")
        calls.append(n)
        if n == 5 and calls.count(5) == 1:
            raise RuntimeError
        return n

    rows = STEPS[interface](from_items(without(), tasks=1), function, parallel=True)
    rows = rows.collect(**OPTIONS)
    assert without() == list(rows)
    assert {"calls": ROWS} == rows.jobs[0].counters()


def test_a_repeated_call_receives_its_original_argument():
    seen = []

    def consume(row):
        seen.append(n := row["numbers"].pop())
        if n == 2 or (n == 1 and seen.count(1) == 1):
            raise RuntimeError
        return n

    rows = from_items([{"numbers": [n]} for n in range(3)], tasks=1)
    assert [0, 1] == list(rows.map(consume, parallel=True, task_rows=3).collect(**OPTIONS))


@pytest.mark.parametrize("parallel", [None, True])
def test_a_failed_call_frees_its_memory_before_the_next_one(parallel):
    device = weakref.WeakSet()

    def allocate(n):
        device.add(memory := Refused())
        if n == 3 or len(device) > 1:
            raise RuntimeError(len(memory.args))
        return n

    assert without(3) == run("map", allocate, parallel=parallel)


@pytest.mark.parametrize("limit", [3, ROWS])
def test_rows_that_fail_before_the_first_success_are_not_blamed_for_an_outage(limit):
    calls = []

    def function(n):
        calls.append(n)
        return failing({1: RuntimeError, 2: RuntimeError})(len(calls))

    rows = from_items(without(), tasks=1).map(function, parallel=True, task_rows=ROWS)
    with pytest.raises(RuntimeError, match=ADVICE):
        rows.limit(limit).collect(**OPTIONS)


def test_many_bad_rows_in_a_row_are_skipped_if_the_function_still_works():
    function = failing(dict.fromkeys(range(1, FAILURES_MAX + 2), RuntimeError))
    rows = from_items(range(FAILURES_MAX + 3), tasks=1).map(function, parallel=True, task_rows=100)
    assert len(list(rows.collect(**OPTIONS))) == 2


def test_a_process_without_a_success_gives_up_a_long_task():
    function = failing(dict.fromkeys(range(FAILURES_MAX + 1), RuntimeError))
    with pytest.raises(RuntimeError, match="rows before it have failed too"):
        run("map", function, rows=FAILURES_MAX + 2, parallel=True, task_rows=100)


@pytest.mark.parametrize("interface", [*STEPS, "disco"])
def test_a_step_without_a_success_skips_three_rows_at_most(interface):
    function = failing(dict.fromkeys(range(4), KeyError))
    assert [] == run(interface, function, rows=3)
    assert [4] == run(interface, function, rows=5)
    with pytest.raises(JobError, match=r"no call of the step .* and 4 rows have failed"):
        run(interface, function, rows=4)
