"""Nothing that a query returns or reports depends on where its row functions are called."""

import json
import logging
import os
import random
import re
import sqlite3
import sys
import threading
import time
import traceback
import uuid
from abc import ABC
from collections import Counter, UserList
from contextlib import nullcontext
from dataclasses import dataclass
from functools import cache, partial
from http import HTTPStatus
from importlib import import_module
from pathlib import Path

import pytest

pytest.importorskip("duckdb")

from peerdisco import BadQuery, from_items, increment_counter, per_process, read
from peerdisco.dataset.execution import spreading
from peerdisco.dataset.execution.function_state import STATE_BYTES_MAX
from peerdisco.functions import Task
from tests.differential.spreading import eager_spreading

INLINE = {"runner": "inline"}
ROWS = 60


class UnseenList(list):
    """A list whose pickle is empty, so that it does not count as the state of a function."""

    def __reduce_ex__(self, _):
        return list, ()


CALLS = UnseenList()


@pytest.fixture
def numbers(tmp_path):
    CALLS.clear()
    path = tmp_path / "numbers.csv"
    path.write_text("n\n" + "".join(f"{n}\n" for n in range(ROWS)))
    return read(path)


def checked(row):
    CALLS.append(row["n"])
    increment_counter("calls")
    if row["n"] % 20 == 13:
        raise ValueError(f"unlucky {row['n']}")
    return row


def twice(row):
    yield row
    checked(row)
    row["n"] += 0.5  # The same object is yielded again.
    yield row


def sizes(batch):
    return {"size": [len(batch)], "first": [batch["n"][0].as_py()]}


def observe(dataset):
    CALLS.clear()
    rows = dataset.collect(max_bad_records=100, show=False, **INLINE)
    job = rows.jobs[0]
    return list(rows), rows.schema, job.counters(), list(job.bad_records()), sorted(CALLS)


QUERIES = {
    "map": lambda rows: rows.map(checked),
    "flat_map": lambda rows: rows.flat_map(twice),
    "filter": lambda rows: rows.filter(lambda row: checked(row)["n"] % 3),
    "a lock between functions": lambda rows: rows.map(
        lambda row: (threading.Lock(), checked(row))
    ).map(lambda pair: pair[1]),
    "limits after": lambda rows: rows.map(dict).map(checked, concurrency=1),
    "batches after": lambda rows: rows.map(checked, schema={"n": int}).map_batches(sizes, rows=7),
    "sorted": lambda rows: rows.sort("n desc").map(checked),
    "limit": lambda rows: rows.map(checked).limit(25),
    "limit of a filter": lambda rows: rows.filter(lambda row: checked(row)["n"] % 2).limit(9),
}


@pytest.mark.parametrize("name", QUERIES)
def test_rows_types_counters_bad_records_and_calls_stay_the_same(numbers, name):
    if name == "limits after":  # A sampled type would put a stage between the functions.
        numbers = read(numbers._node.source.name, schema={"n": int})
    query = QUERIES[name](numbers)
    expected = observe(query)
    with eager_spreading(AHEAD_ROWS_MAX=9) as sent:
        assert observe(query) == expected
    assert sent


@pytest.mark.quick
def test_json_that_a_function_passes_on_stays_as_it_was(tmp_path):
    path = tmp_path / "documents.jsonl"
    path.write_text("".join(f'{{"n": {n}, "d": {{"x": 1.10}}}}\n' for n in range(9)))
    query = read(path, schema={"n": int, "d": "json"}).map(dict, schema={"n": int, "d": "json"})
    expected = query.select(text="d::varchar").take(9, **INLINE)
    with eager_spreading() as sent:
        assert list(query.select(text="d::varchar").collect(**INLINE)) == expected
    assert sent


@pytest.mark.ci
def test_an_error_keeps_its_class_cause_frames_and_place(numbers):
    def fail(row):
        try:
            return checked(row)
        except ValueError as error:
            raise FileNotFoundError(2, "gone", "x.jpg") from error

    texts = []
    for way in (nullcontext([None]), eager_spreading(AHEAD_ROWS_MAX=5)):
        with way as sent, pytest.raises(FileNotFoundError) as raised:
            numbers.map(fail).collect(**INLINE)
        error = raised.value
        last = traceback.extract_tb(error.__traceback__)[-1]
        texts.append((str(error), repr(error.__cause__), last.name, last.line, error.__notes__[0]))
        assert sent
        assert "line 15 of" in error.__notes__[-1]
    assert texts[0] == texts[1]


@pytest.mark.quick
def test_an_outage_behind_an_error_is_no_bad_record(numbers):
    def fail(row):
        if row["n"] == 30:
            raise RuntimeError("wrapped") from ConnectionError()

    with eager_spreading(), pytest.raises(RuntimeError, match="wrapped"):
        numbers.map(fail).collect(max_bad_records=5, **INLINE)


STAYING = {
    "tasks=": lambda _: from_items(range(ROWS), tasks=2).map(str),
    "repartition": lambda rows: rows.repartition(1).select("n").map(dict),
    "Task": lambda rows: rows.map(lambda _: Task.taskid),
    "files": lambda rows: rows.map(lambda row: Path(str(row["n"])).write_text("x")),
    "a limit after flat_map": lambda rows: rows.flat_map(lambda row: [row, row]).limit(40),
}


@pytest.mark.ci
@pytest.mark.parametrize("name", STAYING)
def test_some_calls_stay_in_their_task(numbers, name):
    with eager_spreading() as sent:
        assert len(STAYING[name](numbers).collect(**INLINE)) >= 40
    assert not sent


def with_a_set():
    seen = set()
    return lambda row: [row["n"] % 7 in seen, seen.add(row["n"] % 7)][0]


def with_a_total():
    total = 0

    def add(row):
        nonlocal total
        total += row["n"]
        return total

    return add


def with_a_first_row():
    state = {"header": None}

    def subtract_header(row):
        state["header"] = state["header"] or row["n"] + 100
        return row["n"] - state["header"]

    return subtract_header


def count_in(counts, row):
    counts[row["n"] % 2] += 1
    return counts[0]


class Numbering:
    def __init__(self):
        self.last = 0

    def __call__(self, row):
        self.last += 1
        return self.last


def with_a_seed():
    random.seed(1)
    return lambda _: random.random()


def seed_at_first_row(row):
    if row["n"] == 0:
        random.seed(1)
    return random.random()


class Drawing:
    def __init__(self):
        self.generator = random.Random(1)

    def __call__(self, _):
        return self.generator.random()


def with_a_frame():
    totals = pytest.importorskip("pandas").DataFrame({"total": [0]})

    def add(row):
        totals.loc[0, "total"] += row["n"]
        return int(totals.loc[0, "total"])

    return add


def with_a_database():
    database = sqlite3.connect(":memory:")
    database.execute("create table seen (n)")
    return lambda row: database.execute("insert into seen values (?)", [row["n"]]).lastrowid


def with_a_library_object_from_the_first_row():
    state = {}
    return lambda row: state.setdefault("first", UserList([row["n"]]))[0]


def with_a_cached_list():
    @cache
    def seen():
        return []

    return lambda row: seen().append(row) or len(seen())


def with_a_seeding_helper():
    with_a_seed()
    return lambda _: random.random()


class Forgetful(Numbering):
    def __getstate__(self):
        return {}


class Salted:
    def __init__(self):
        self.salt = uuid.uuid4().hex

    def __call__(self, _):
        return len(self.salt)


def count_in_a_module(_):
    from tests.peerdisco.dataset import test_spreading

    test_spreading.Numbering.total = getattr(test_spreading.Numbering, "total", 0) + 1
    return 0


def append_to(items):
    return lambda row, append=items.append: append(row["n"]) or 0


STATEFUL = {
    "a data frame": with_a_frame,
    "a database for each process": lambda: per_process(with_a_database),
    "a library's list": lambda: partial(count_in, UserList([0, 0])),
    "a library's object from the first row": with_a_library_object_from_the_first_row,
    "a cached list": with_a_cached_list,
    "a helper that seeds": lambda: per_process(with_a_seeding_helper),
    "a random value for each process": lambda: per_process(Salted),
    "an attribute that is not pickled": Forgetful,
    "a module that the function imports": lambda: count_in_a_module,
    "a built-in method": lambda: append_to([]),
    "too much to compare": lambda: lambda _, table=bytes(STATE_BYTES_MAX + 1): len(table),
    "an attribute for each process": lambda: per_process(Numbering),
    "a first row for each process": lambda: per_process(with_a_first_row),
    "an object within a function": lambda: lambda row, number=per_process(Numbering): number(row),  # noqa: B008
    "a seed": lambda: seed_at_first_row,
    "a seed for each process": lambda: per_process(with_a_seed),
    "a generator for each process": lambda: per_process(Drawing),
    "a set": with_a_set,
    "a closure variable": with_a_total,
    "the first row": with_a_first_row,
    "a partial": lambda: partial(count_in, Counter({0: 0, 1: 0})),
    "a large dictionary": lambda: partial(count_in, dict.fromkeys(range(100), 0)),
    "a large list": lambda: partial(count_in, [0] * 100),
    "an attribute": Numbering,
    "a method": lambda: Numbering().__call__,
    "an iterator": lambda: lambda _, numbers=iter(range(10**6)): next(numbers),  # noqa: B008
    "a generator": lambda: lambda _, generator=random.Random(1): generator.random(),  # noqa: B008
}


@pytest.mark.ci("a data frame", "a cached list", "a generator")
@pytest.mark.filterwarnings("ignore:.*generator", "ignore:unclosed database")
@pytest.mark.parametrize("name", STATEFUL)
def test_a_function_with_state_stays_in_its_task(numbers, name):
    expected = list(numbers.map(STATEFUL[name]()).collect(**INLINE))
    with eager_spreading() as sent:
        assert list(numbers.map(STATEFUL[name]()).collect(**INLINE)) == expected
    assert not sent


@dataclass
class Settings(ABC):  # noqa: B024
    factor: int = 1

    @property
    def double(self):
        return 2 * self.factor


CONSTANTS = {
    "a lookup table": lambda: {str(number): number for number in range(10_000)},
    "a data frame": lambda: pytest.importorskip("pandas").DataFrame({"a": range(100), "b": "x"}),
    "an array": lambda: pytest.importorskip("numpy").ones((100, 100), order="F"),
    "a pattern": lambda: re.compile("a+"),
    "a logger": logging.getLogger,
    "a lock": threading.Lock,
    "a library's enum": lambda: HTTPStatus.OK,
    "a library's functions": lambda: (
        json.dumps,
        len,
        time.sleep,
        os.environ.get,
        Path("x").exists,
    ),
    "a dataclass": Settings,
}


@pytest.mark.parametrize("name", CONSTANTS)
def test_a_function_that_only_reads_its_variables_is_spread(numbers, name):
    constant = CONSTANTS[name]()
    query = numbers.map(lambda row: repr(constant) and row["n"])
    with eager_spreading() as sent:
        assert list(query.collect(**INLINE)) == list(range(ROWS))
    assert len(sent) == ROWS - 2


@pytest.mark.quick
def test_a_function_that_prints_is_spread(numbers):
    query = numbers.map(per_process(lambda: partial(print, file=sys.stderr)))
    with eager_spreading() as sent:
        assert len(query.collect(**INLINE)) == ROWS
    assert sent


@pytest.mark.ci
def test_a_package_that_seeds_when_it_is_imported_stays_in_its_task(numbers, tmp_path, monkeypatch):
    source = "import random\nrandom.seed(1)\ndef draw(row):\n    return random.random()\n"
    (tmp_path / "seeded_at_import.py").write_text(source)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setitem(sys.modules, "seeded_at_import", None)
    del sys.modules["seeded_at_import"]  # The fixture now removes the module afterwards.
    with eager_spreading() as sent:
        assert len(numbers.map(import_module("seeded_at_import").draw).collect(**INLINE)) == ROWS
    assert not sent


@pytest.mark.ci
def test_comparing_large_state_counts_as_the_cost_of_moving_a_row():
    assert spreading.Pace(rows=10, seconds=0.1).is_slow
    assert not spreading.Pace(rows=10, seconds=0.1, state_size=STATE_BYTES_MAX).is_slow


def test_an_unchanged_object_for_each_process_has_no_state(numbers):
    class Scaling:
        def __init__(self):
            self.factors = {"n": 2}

        def __call__(self, row):
            return self.factors["n"] * row["n"]

    with eager_spreading() as sent:
        doubled = numbers.map(per_process(Scaling)).collect(**INLINE)
    assert list(doubled) == list(range(0, 2 * ROWS, 2))
    assert sent


@pytest.mark.quick
def test_a_call_that_reads_task_state_stops_spreading_and_runs_in_its_task(numbers):
    query = numbers.map(lambda row: len(Task.side_results) if row["n"] == 30 else -1)
    with eager_spreading() as sent, pytest.warns(match="stopped using other slots"):
        assert list(query.collect(**INLINE)) == [-1] * 30 + [0] + [-1] * 29
    assert sent


@pytest.mark.ci
@pytest.mark.parametrize(
    ("seconds", "first_sent"),
    [
        (lambda _: 1e-5, None),
        (lambda n: 30 if n == 0 else 1e-5, None),  # It loads a model.
        (lambda n: 30 if n == 0 else 0.2, None),  # Loading it again would take longer.
        (lambda _: 0.002, None),  # Too little work remains.
        (lambda _: 0.2, 2),
        (lambda n: 0.2 if n >= 20 else 1e-5, 34),
    ],
)
def test_only_calls_that_are_slow_and_many_are_spread(numbers, seconds, first_sent):
    now = UnseenList([0.0])
    names = ("WINDOW_S", "ROW_S_MIN", "START_S")
    usual = {name: getattr(spreading, name) for name in names}

    def work(row):
        now[0] += seconds(row["n"])
        return row["n"]

    with eager_spreading(**usual, monotonic=lambda: now[0]) as sent:
        assert list(numbers.map(work).collect(**INLINE)) == list(range(ROWS))
    assert (spreading._load(sent[0])["n"] if sent else None) == first_sent


@pytest.mark.parametrize("tasks", [1, 7, 100])
def test_repartition_deals_out_the_rows_evenly(numbers, tasks):
    query = numbers.repartition(tasks).map_batches(sizes, schema={"size": int, "first": int})
    found = [row["size"] for row in query.collect(**INLINE)]
    assert (len(found), sum(found)) == (min(tasks, ROWS), ROWS)
    assert max(found) - min(found) <= 1


@pytest.mark.quick
def test_repartition_survives_the_shortcuts_and_an_empty_input(numbers, tmp_path):
    numbers.repartition(3).write((tmp_path / "out").as_uri(), single_task=True, **INLINE)
    assert len(list((tmp_path / "out").glob("part-*"))) == 3
    assert numbers.filter("n < 0").repartition(3).collect(**INLINE).schema.names == ["n"]


@pytest.mark.quick
def test_repartition_refuses_invalid_counts_and_a_sort_that_it_would_lose(numbers):
    for tasks in (0, 10**6):
        with pytest.raises(ValueError, match="tasks"):
            numbers.repartition(tasks)
    with pytest.raises(BadQuery, match="lost in the repartition"):
        numbers.sort("n").repartition(2).limit(3)
