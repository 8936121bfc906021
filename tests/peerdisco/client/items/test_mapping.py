"""`peerdisco.map` gives what the builtin `map` gives, and its results can be read in many ways."""

import itertools
import os
import pickle
import re
import time
import tracemalloc
from concurrent.futures import CancelledError, ThreadPoolExecutor
from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

import peerdisco
from peerdisco import BadJob, Job, Map, NotFound, Refused
from peerdisco.client.errors import JobError

VALUES = st.recursive(
    st.none() | st.integers() | st.floats() | st.text() | st.binary() | st.dates(),
    lambda inner: st.lists(inner) | st.tuples(inner, inner) | st.dictionaries(st.text(), inner),
    max_leaves=4,
)
KINDS = st.sampled_from([list, tuple, iter, reversed, enumerate, lambda some: (x for x in some)])


def gated(folder):
    """Doubles a number; a negative one only when the folder has a file `go`."""

    def double(number):
        while number < 0 and not Path(folder, "go").exists():
            time.sleep(0.02)
        return 2 * number

    return double


@settings(max_examples=4, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(st.lists(st.tuples(KINDS, st.lists(VALUES, max_size=12)), min_size=1, max_size=3))
def test_map_equals_builtin_map_for_any_iterables(cluster, columns):
    def echo(*arguments):
        return arguments[::-1]

    expected = list(map(echo, *(kind(values) for kind, values in columns)))
    results = peerdisco.map(echo, *(kind(values) for kind, values in columns), peer=cluster)
    assert repr(expected) == repr(list(results))
    assert len(expected) == len(results)


def test_map_equals_builtin_map_for_arrays_and_data_frames(cluster):
    numpy, pandas = pytest.importorskip("numpy"), pytest.importorskip("pandas")
    table = pandas.DataFrame({"a": [1, 2, 3], "b": ["x", None, "x"], "c": [0.5, 1, 2]}, [9, 8, 7])

    def iterables():
        arrays = numpy.arange(12, dtype="f4").reshape(4, 3).T, numpy.arange(5, dtype="i2")
        rows = table.itertuples(), table.iterrows(), table.groupby("a")
        return *arrays, *rows, table, table["b"], pandas.date_range("2026", periods=4)

    def describe(*arguments):
        return [repr(one) for one in arguments]

    expected = list(map(describe, *iterables()))
    assert expected == list(peerdisco.map(describe, *iterables(), peer=cluster))


@pytest.mark.ci
def test_results_can_be_read_again_in_every_way_and_by_several_threads(cluster):
    expected = [n**2 for n in range(5000)]
    results = peerdisco.map(pow, range(5000), itertools.repeat(2), peer=cluster)
    with ThreadPoolExecutor(3) as threads:
        assert [expected] * 3 == list(threads.map(list, [results] * 3))
    assert list(enumerate(expected)) == sorted(results.as_completed()) == list(results.finished())
    assert expected[::-1] == list(reversed(results))
    for index in (0, 4999, -1, -5000, 77, slice(10, -10, 701), slice(9, 2)):
        assert expected[index] == results[index]
    for index in (5000, -5001):
        with pytest.raises(IndexError, match="it has 5000"):
            results[index]
    assert results.done()
    assert not results.cancel()
    assert f"<Map {results.name} of 5000 items>" == repr(results).replace(",", "")


@pytest.mark.ci
def test_an_empty_map_has_no_results_even_when_opened_by_name(cluster):
    results = peerdisco.map(abs, [], name="nothing", peer=cluster)
    assert [] == list(results) == list(results.as_completed()) == list(results.finished())
    assert [] == list(Map("nothing", cluster))


@pytest.mark.ci
def test_invalid_arguments_submit_no_job(cluster):
    def broken():
        yield 1
        raise KeyError("mine")

    with pytest.raises(TypeError, match="at least one iterable"):
        peerdisco.map(abs, peer=cluster)
    with pytest.raises(TypeError, match="not iterable"):
        peerdisco.map(abs, 3, peer=cluster)
    with pytest.raises(TypeError, match="callable"):
        peerdisco.map([1], abs, peer=cluster)
    with pytest.raises(TypeError, match="chunksize"):
        peerdisco.map(abs, [1], chunksize=2, peer=cluster)
    with pytest.raises(KeyError, match="mine"):
        peerdisco.map(abs, broken(), peer=cluster)
    assert () == cluster.jobs().jobs


@pytest.mark.ci
def test_an_exception_names_its_item_and_the_map_goes_on(cluster, tmp_path):
    results = peerdisco.map(gated(tmp_path), [1, "two", 3, -4], peer=cluster)
    for read in (list, lambda results: results[1], lambda results: results[1]):
        with pytest.raises(TypeError, match="not supported") as raised:
            read(results)
        (note,) = raised.value.__notes__
        assert "for item 1." in note
        assert f"`peerdisco job kill {results.name}` stops it" in note
        assert "while number < 0" in str(raised.value.__cause__)
    (tmp_path / "go").touch()
    assert (6, -8) == (results[2], results[3])
    assert {0: 2, 2: 6, 3: -8} == dict(results.finished())
    results.return_exceptions = True
    assert [int, TypeError, int, int] == list(map(type, results))
    assert [0, 1, 2, 3] == list(dict(results.finished()))


@pytest.mark.parametrize("kind", [StopIteration, IndexError])
def test_stop_iteration_and_index_error_in_a_call_do_not_end_iteration_silently(cluster, kind):
    def fail(number):
        if number == 1:
            raise kind

    results = peerdisco.map(fail, range(3), peer=cluster)
    for read in (iter, reversed, Map.as_completed):
        with pytest.raises(RuntimeError if kind is StopIteration else kind):
            list(read(results))


@pytest.mark.ci
def test_finished_items_of_a_cancelled_map_stay_readable(cluster, tmp_path):
    results = peerdisco.map(gated(tmp_path), [1, -2, 3], peer=cluster)
    assert {0: 2, 2: 6} == dict(itertools.islice(results.as_completed(), 2))
    assert not results.done()
    assert results.cancel()
    for one in (results, Map(results.name, cluster)):
        assert {0: 2, 2: 6} == dict(one.finished())
        assert 6 == one[2]
        values = iter(one)
        assert 2 == next(values)
        with pytest.raises(CancelledError, match="2 of 3 items were done"):
            next(values)
        with pytest.raises(CancelledError):
            list(one.as_completed())
    results.purge()
    for read in (lambda: Map(results.name, cluster), lambda: results[0]):
        with pytest.raises(NotFound, match=results.name):
            read()


def test_a_plain_name_finds_a_map_only_if_no_other_job_has_it(cluster):
    first = peerdisco.map(abs, [-1], name="sweep", peer=cluster)
    peerdisco.map(abs, [-2], name="sweep-2", peer=cluster)
    assert [1] == list(Map("sweep", cluster))
    second = peerdisco.map(abs, [-3], name="sweep", peer=cluster)
    with pytest.raises(BadJob, match=f"(?s)2 jobs.*{second.name}.*{first.name}"):
        Map("sweep", cluster)
    with pytest.raises(NotFound, match="no map is named 'swe'"):
        Map("swe", cluster)
    Job("classic", cluster).run(input=["raw://a"], map=lambda line, params: [])
    with pytest.raises(Refused, match="has no items"):
        Map("classic", cluster)


def test_a_pickle_has_the_name_and_no_results(cluster, servers, monkeypatch):
    monkeypatch.setenv("PEERDISCO", servers.addresses[0])
    results = peerdisco.map(int, ["1" * 999, "x"], peer=cluster, return_exceptions=True)
    assert int("1" * 999) == results[0]
    data = pickle.dumps(results)
    assert len(data) < 400
    assert repr(list(results)) == repr(list(pickle.loads(data)))


def test_only_a_few_batches_are_in_memory(cluster):
    results = peerdisco.map(bytes, [1 << 20] * 160, peer=cluster)
    results.job.wait()
    tracemalloc.start()
    try:
        assert 160 << 20 == sum(map(len, results))
        assert tracemalloc.get_traced_memory()[1] < 100 << 20
    finally:
        tracemalloc.stop()


def test_progress_is_in_items_and_only_shown_if_asked_for(cluster, capsys, monkeypatch):
    monkeypatch.delenv("PEERDISCO_SHOW", raising=False)
    results = peerdisco.map(int, [*"12x4"] * 300, peer=cluster, return_exceptions=True)
    list(results)
    assert ("", "") == capsys.readouterr()
    list(Map(results.name, cluster, return_exceptions=True, show=True))
    name, *_, last = capsys.readouterr().err.splitlines()
    assert results.name == name
    assert re.match(r"Status: ready, 1,200 of 1,200 items done, 300 of them failed, .*/s", last)
    (listed,) = cluster.jobs().jobs
    assert (1200, 1200, 300) == (listed.items, listed.items_done, listed.items_failed)


def test_job_result_raises_if_an_item_crashed(cluster):
    def crash_at_3(number):
        return os._exit(9) if number == 3 else 1 // number

    raised = peerdisco.map(crash_at_3, range(3), peer=cluster)
    assert [0, 1, 2] == [index for index, _ in raised.job.result()]
    crashed = peerdisco.map(crash_at_3, range(6), peer=cluster, retries=0)
    with pytest.raises(JobError, match=r"its results lack item 3: .*status 9"):
        crashed.job.result()
    assert {1: 1, 2: 0, 4: 0, 5: 0} == dict(crashed.finished())
