"""A record that cannot be stored fails the task that made it, which says which one it was."""

import pickle
import threading
from typing import Any

import pytest

from peerdisco.dataflow import BadRecord
from peerdisco.dataflow.collect import RunCollector, labeller
from peerdisco.dataflow.combine import CombiningCollector, SummingCollector
from peerdisco.dataflow.segments import SegmentWriter

pytestmark = [pytest.mark.quick, pytest.mark.usefixtures("both_loops")]


def collect(files, records, *, partitions=0, memory=1 << 30):
    collector = RunCollector(SegmentWriter(files, "out"), labeller(partitions, None, None), memory)
    for start in range(0, len(records), 100):
        collector.add(records[start : start + 100])
    return collector.finish()


@pytest.mark.parametrize("memory", [1, 1 << 30])
@pytest.mark.parametrize("place", [0, 7, 777, 999])
def test_the_record_that_cannot_be_pickled_is_named(files, place, memory):
    """Whether it is found at once or at the end, among records that are counted and others."""
    records: list[Any] = [("word", 1) if n % 200 < 100 else (f"w{n}", [n]) for n in range(1000)]
    records[place] = ("odd", [1, threading.Lock()])
    with pytest.raises(BadRecord) as raised:
        collect(files, records, memory=memory)
    assert str(raised.value).startswith(f"record {place + 1}, ('odd', [1, <unlocked")
    assert str(raised.value).endswith(
        "its value cannot be pickled: cannot pickle '_thread.lock' object"
    )


def test_a_key_that_cannot_be_pickled_is_named(files):
    numbers = (number for number in range(3))
    with pytest.raises(BadRecord, match=r"record 2, \(<generator.*its key cannot be pickled"):
        collect(files, [("a", 1), (numbers, 1)])


def test_a_key_without_a_partition_is_named(files):
    around: list[Any] = []
    around.append(around)
    with pytest.raises(BadRecord, match=r"record 2, .*partition function"):
        collect(files, [("a", [1]), (around, [1])], partitions=2)


class Broken(Exception):
    """As people write them: pickle would call it with one argument."""

    def __init__(self, code, text):
        super().__init__(text)
        self.code = code


def test_a_record_that_cannot_be_unpickled_fails_in_the_task_that_wrote_it(files):
    """Else the next stage would fail, or whoever reads the results, without a word of the cause."""
    broken = Broken(7, "no disk")
    assert pickle.dumps(broken)
    with pytest.raises(BadRecord, match=r"record 2, \('b', .*Broken can be pickled, but.*'text'"):
        collect(files, [("a", [1]), ("b", broken)])


def test_an_unpicklable_combiner_record_is_named_in_the_error(files):
    def combine(key, value, buffer, done, params):
        return [("total", threading.Lock())] if done else None

    labels = labeller(0, None, None)
    collector = CombiningCollector(SegmentWriter(files, "out"), labels, 1 << 30, combine, None)
    collector.add([("a", 1)])
    with pytest.raises(
        BadRecord, match=r"from the combiner, \('total', <unlocked.*its value cannot"
    ):
        collector.finish()


def test_an_unpicklable_sum_is_named_in_the_error(files):
    collector = SummingCollector(SegmentWriter(files, "out"), labeller(0, None, None), 1 << 30)
    collector.add([*((f"word{n}", 1) for n in range(99)), ("z", threading.Lock())])
    with pytest.raises(BadRecord, match=r"a sum, \('z', <unlocked.*its value cannot"):
        collector.finish()


def test_objects_of_local_classes_and_lambdas_can_be_stored(files):
    class Local:
        """Pickle cannot find it, cloudpickle writes it down."""

    [segment] = collect(files, [("a", Local()), ("b", lambda: 1)])
    stored = dict(files.records(segment))
    assert isinstance(stored["a"], Local)
    assert stored["b"]() == 1
