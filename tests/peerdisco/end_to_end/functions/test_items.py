"""Jobs over items on real nodes: what travels, what comes back, and what fails alone."""

import dataclasses
import enum
import itertools
import os
import subprocess
import sys
import textwrap
import threading
from functools import partial
from pathlib import Path

import pytest

from peerdisco import BadJob, JobError, NotFound, PeerdiscoError, per_process, result_iterator
from peerdisco.client.items.item_job import Closed, Failure, ItemJob
from peerdisco.client.names import input_tag
from peerdisco.items import blocks

SCALE = 1
MODEL = None
STATE: dict[str, int] = {}


@dataclasses.dataclass(frozen=True)
class Point:
    x: int

    def scaled(self):
        return self.x * SCALE


class Color(enum.Enum):
    RED = 1


class Rejected(Exception):
    def __init__(self, code, reason):
        super().__init__(f"{code}: {reason}")
        self.code = code


class Plain:
    pass


class Unloadable:
    def __reduce__(self):
        return int, ("no number",)


def results(job, count=None):
    """Those of all items, or of the next `count`, in order."""
    found = {}
    while count is None or len(found) < count:
        done = job.poll(10)
        for batch in done.batches:
            found.update(enumerate(job.read(batch), batch.first))
        if done.error is not None:
            raise JobError(job.job.name, done.error.message, done.error)
        if done.is_last:
            break
    return [found[number] for number in sorted(found)]


@pytest.fixture
def jobs():
    started = []
    yield started
    for one in started:
        try:
            one.job.purge()
        except NotFound:
            pass


@pytest.fixture
def mapped(cluster, jobs):
    def run(function, *iterables, **options):
        jobs.append(
            ItemJob.of_items(function, zip(*iterables, strict=False), None, cluster, options)
        )
        return results(jobs[-1])

    return run


@pytest.fixture
def calls(cluster, jobs):
    """Makes a function that adds calls to one job, and returns their results."""

    def new(initializer=None, initargs=(), **options):
        job = ItemJob.for_calls(initializer, initargs, None, cluster, options)
        jobs.append(job)

        def run(*given):
            made = []
            job.calls.sharer.next_instant()
            for function, *rest in given:
                try:
                    made.append(job.calls.pickled(function, tuple(rest), {}))
                except Exception as error:
                    made.append(error)
            sent = [one for one in made if isinstance(one, blocks.Call)]
            values = iter(results(job, len(job.add(sent))))
            return [next(values) if isinstance(one, blocks.Call) else one for one in made]

        return run

    return new


def blobs(cluster, job):
    return cluster.tag(input_tag(job.job.name)).urls


def test_map_equals_builtin_map(mapped):
    kinds = [7, 2.5, None, "é\udc80", b"x" * 70_000, (1, [2]), {"a": {3}}, Point(4), Color.RED]
    items = [*range(30_000), *kinds * 30]
    assert mapped(lambda one, number: (one, number), items, itertools.count()) == [
        (one, number) for number, one in enumerate(items)
    ]
    assert mapped(abs, []) == []


def test_classes_come_back_as_themselves_and_unchanged(mapped):
    class Local:
        pass

    method = Point.scaled
    values = mapped(lambda make: make(), [partial(Point, 1), lambda: Color.RED, Local, Plain])
    assert values[:2] == [Point(1), Color.RED]
    assert [type(one) for one in values[2:]] == [Local, Plain]
    assert Point.scaled is method
    (double,) = mapped(lambda factor: lambda x: Point(x * factor), [2])
    assert double(4) == Point(8)


def test_reused_mutable_items_and_results_are_snapshotted(mapped):
    def reused():
        row = []
        for number in range(200):
            row[:] = [number]
            yield row

    buffer = []

    def copy(row):
        buffer[:] = row
        return buffer

    assert mapped(copy, reused()) == [[number] for number in range(200)]


def fail(how):
    if how == "own":
        raise Rejected(404, "gone")  # a line to be shown
    if how == "lock":
        raise Rejected(500, threading.Lock())
    if how == "attribute":
        error = KeyError("k")
        error.lock = threading.Lock()
        raise error
    if isinstance(how, type):
        raise how
    return {"unpicklable": threading.Lock, "unloadable": Unloadable}.get(how, lambda: how)()


def test_every_kind_of_exception_fails_only_its_own_item(mapped):
    kinds = [SystemExit, StopIteration, MemoryError, KeyboardInterrupt, GeneratorExit, OSError]
    hows = ["own", "lock", "attribute", "unpicklable", "unloadable", Unloadable(), *kinds]
    *failures, last = mapped(fail, [*hows, "fine"])
    errors = [one.exception for one in failures]
    own = [Rejected, Rejected, KeyError, TypeError, ValueError, ValueError]
    assert ([type(one) for one in errors], last) == ([*own, *kinds], "fine")
    assert (str(errors[0]), errors[0].code, errors[2].args) == ("404: gone", 404, ("k",))
    assert "# a line to be shown" in str(errors[0].__cause__)
    assert "item 0 of job map@" in str(errors[0].__cause__)
    assert "cannot be pickled" in errors[3].__notes__[-1]


def test_an_item_that_ends_its_process_fails_alone(mapped):
    first, lost, last = mapped(lambda code: code and os._exit(code), [0, 3, 0], retries=0)
    assert (first, last) == (0, 0)
    assert isinstance(lost.exception, JobError)
    assert "item 1 of job" in str(lost.exception)


@pytest.mark.ci
def test_an_item_is_retried_only_as_the_options_say(mapped, tmp_path):
    def flaky(name, failures):
        with open(tmp_path / name, "a") as file:
            file.write("x")
        if (tmp_path / name).stat().st_size <= failures:
            raise LookupError(name)
        return name

    a, b = mapped(flaky, "ab", [2, 9], retry_on=[LookupError], retries=2)
    (c,) = mapped(flaky, "c", [1])
    assert (a, type(b), type(c)) == ("a", Failure, Failure)
    assert [(tmp_path / name).read_text() for name in "abc"] == ["xxx", "xxx", "x"]


@pytest.mark.ci
def test_a_call_that_cannot_be_pickled_fails_alone(calls):
    with open(__file__, "rb") as file:
        given = [(abs, -1), (id, threading.Lock()), (lambda: file,), (abs, Unloadable()), (abs, -2)]
        first, lock, closure, unloadable, last = calls()(*given)
    assert (first, last, type(lock), type(unloadable.exception)) == (1, 2, TypeError, ValueError)
    assert "closure variable 'file'" in closure.__notes__[-1]


def test_a_closed_job_takes_no_calls(calls, jobs):
    run = calls()
    assert run((abs, -1)) == [1]
    jobs[0].job.kill()
    with pytest.raises(Closed):
        run((abs, -2))


def test_globals_set_by_the_initializer_persist_until_the_program_changes_them(calls, monkeypatch):
    def initialize(model):
        global MODEL
        MODEL = model
        STATE["loads"] = STATE.get("loads", 0) + 1

    run = calls(initialize, ("loaded",))
    look = (lambda: (MODEL, dict(STATE), SCALE),)
    for scale in (2, 3):
        monkeypatch.setitem(globals(), "SCALE", scale)
        assert run(*[look] * 20) == [("loaded", {"loads": 1}, scale)] * 20
    monkeypatch.setitem(globals(), "MODEL", "another")
    assert run(*[look] * 20) == [("another", {"loads": 1}, 3)] * 20


def test_calls_see_the_globals_as_of_their_submission(calls, monkeypatch):
    run = calls(max_cores=1)
    for scale in (1, 2, 1, 3):
        monkeypatch.setitem(globals(), "SCALE", scale)
        assert run((lambda: SCALE,), (Point.scaled, Point(5))) == [scale, 5 * scale]


def test_a_closure_keeps_its_variables_but_an_equal_one_has_its_own(calls):
    def counter():
        numbers = iter(range(9))
        return lambda: next(numbers)

    run, same = calls(max_cores=1), counter()
    assert [run((counter(),)) for _ in range(3)] == [[0]] * 3
    assert max(run((same,)) for _ in range(5)) > [0]


def test_a_failing_initializer_fails_the_job(calls):
    with pytest.raises(JobError, match="a line to be shown"):
        calls(fail, ("own",))((abs, 1))


class Counted:
    def __init__(self, table):
        self.calls, self.table = 0, table

    def __call__(self, _):
        self.calls += 1
        return os.getpid(), self.calls


def test_an_object_is_built_once_in_each_process(mapped, calls):
    function = per_process(Counted, list(range(20_000)))
    run = calls()
    called = [one for _ in range(5) for one in run((function, 0), (function, 1))]
    for values in (called, mapped(function, range(500))):
        assert len(set(values)) == len(values)


def test_large_values_are_stored_once_wherever_they_are(cluster, mapped, calls, jobs):
    text, table = os.urandom(2 << 20), {number: str(number) for number in range(60_000)}
    nested = {name: [os.urandom(40) for _ in range(500)] for name in range(30)}
    items = [(len, ([text], {"in": table}, nested)) for _ in range(40)]
    lengths = mapped(lambda item: (len(item[1][0][0]), len(item[1][1]["in"]), len(table)), items)
    assert lengths == [(2 << 20, 60_000, 60_000)] * 40
    assert sum(cluster.blob_size(url[5:]) for (url,) in blobs(cluster, jobs[0])) < 4.3e6
    run = calls()
    for _ in range(2):
        assert run((partial(len, table),), (lambda: len(table),), (len, table)) == [60_000] * 3
    assert len(blobs(cluster, jobs[1])) == 1
    table[-1] = ""
    assert run((len, table), (lambda: len(table),)) == [60_001] * 2
    jobs[0].job.purge()
    with pytest.raises(NotFound):
        blobs(cluster, jobs[0])


def test_arrays_can_be_written_and_no_other_call_sees_it(mapped, calls):
    np = pytest.importorskip("numpy")
    pd = pytest.importorskip("pandas")

    def add(one, other):
        one += 1
        return float(one[0]), float(other[0])

    one, other = np.zeros(300_000), np.zeros(300_000)
    assert mapped(add, [one] * 30, [other] * 30) == [(1, 0)] * 30
    assert mapped(add, [one] * 3, [one] * 3) == [(1, 1)] * 3
    run = calls(max_cores=1)
    assert [run((lambda: add(one, other),)) for _ in range(3)] == [[(1, 0)]] * 3
    frame = pd.DataFrame({"a": np.arange(200_000), "b": Color.RED})
    fortran = np.asfortranarray(np.arange(400_000).reshape(2, -1))
    got = mapped(lambda value: value, [frame, fortran, fortran[:, ::2]])
    assert got[0].equals(frame)
    assert np.array_equal(got[1], fortran)
    assert np.array_equal(got[2], fortran[:, ::2])


def test_shared_objects_within_an_item_keep_their_identity(cluster, mapped, calls, jobs):
    nodes = [Plain() for _ in range(12_000)]
    assert mapped(lambda every, one: every.index(one), [nodes] * 3, nodes[5:]) == [5, 6, 7]
    assert mapped(nodes.index, nodes[5:8]) == [5, 6, 7]
    rows = [{"id": os.urandom(30)} for _ in range(12_000)]

    def find(every, row):
        return next(number for number, one in enumerate(every) if one is row)

    assert mapped(partial(find, rows), rows[:100]) == list(range(100))
    closures = [(lambda row=row: find(rows, row),) for row in rows[:20]]
    assert calls()(*closures, (lambda row, every: find(every, row), rows[20], rows)) == [*range(21)]
    for job in jobs[-2:]:
        assert sum(cluster.blob_size(url[5:]) for (url,) in blobs(cluster, job)) < 1e6
    others = rows[::-1]
    assert mapped(lambda one, other: find(one, other[0]), [rows] * 2, [others] * 2) == [11_999] * 2


@pytest.mark.ci
def test_nothing_is_left_of_a_map_that_is_refused(cluster, mapped, monkeypatch):
    monkeypatch.setattr(blocks, "ITEMS_MAX", 10_000)
    monkeypatch.setattr("peerdisco.client.items.item_job.UNLISTED_BLOBS_MAX", 1)
    before = cluster.tags().names, cluster.jobs().jobs
    for items, message in (
        ([bytes(2 << 20), threading.Lock()], "item 1 cannot be sent"),
        (itertools.count(), "at most 10,000 items .* endless"),
    ):
        with pytest.raises(BadJob, match=message):
            mapped(id, items)
    with pytest.raises(TypeError, match="'partitions' is only for MapReduce jobs"):
        mapped(id, [], partitions=2)
    assert set(cluster.tags().names) <= set(before[0])
    assert {one.name for one in cluster.jobs().jobs} <= {one.name for one in before[1]}


@pytest.mark.ci
def test_other_readers_get_numbered_records_and_only_safe_values(
    cluster, three, mapped, jobs, peerdisco
):
    mapped(lambda how: Plain() if how == "plain" else fail(how), [1, Point(2), "own", "plain"])
    job = jobs[0].job
    number, point, raised, refused = results(ItemJob.named(job.name, cluster, trusted=False))
    assert (number, point, type(raised.exception)) == (1, Point(2), Rejected)
    assert "Map(name, trusted=True)" in str(refused.exception)
    records = dict(result_iterator(job.wait(), trusted=True))
    assert [type(records[one]) for one in range(4)] == [int, Point, Failure, Plain]
    with pytest.raises(PeerdiscoError, match="trusted=True"):
        list(job.result())
    with pytest.raises(BadJob, match="call the function with that item"):
        job.debug("map:0")
    assert (
        "404: gone" in peerdisco("job", "results", job.name, "--records", peer=three[0].http).stdout
    )


PROGRAM = """
import dataclasses, sys
from peerdisco.client.items.item_job import ItemJob

@dataclasses.dataclass
class Word:
    text: str

def load():
    import shop.words
    shop.words.PREFIX = "re"

def word(number):
    from shop import words
    return Word(words.PREFIX + words.read()[number])

job = ItemJob.for_calls(load, (), None, None, {})
for number in range(2):
    job.add([job.calls.pickled(word, (number,), {})])
    (batch,) = job.poll(30).batches
    assert job.read(batch) == [Word(["reuse", "retry"][number])], job.read(batch)
job.close()
print(job.job.name)
"""

WORDS = """
from importlib import resources
PREFIX = ""
def read():
    return resources.files("shop").joinpath("words.txt").read_text().split()
"""


@pytest.mark.ci
def test_results_with_custom_classes_can_be_read_without_their_package(
    cluster, three, jobs, tmp_path
):
    (tmp_path / "shop").mkdir()
    for name, text in {"__init__.py": "", "words.py": WORDS, "words.txt": "use try"}.items():
        (tmp_path / "shop" / name).write_text(text)
    Path(tmp_path, "main.py").write_text(textwrap.dedent(PROGRAM))
    environment = {**os.environ, "PEERDISCO": three[0].http}
    done = subprocess.run(
        [sys.executable, "main.py"], cwd=tmp_path, env=environment, capture_output=True, text=True
    )
    assert done.returncode == 0, done.stderr
    jobs.append(ItemJob.named(done.stdout.strip(), cluster, trusted=True))
    first, second = results(jobs[0])
    assert (first.text, second.text, type(first)) == ("reuse", "retry", type(second))
