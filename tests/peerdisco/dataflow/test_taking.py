"""Records are taken as they are at that moment, and errors of their iterator are never lost."""

import pickle
import threading
from collections import OrderedDict, defaultdict, deque
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from types import SimpleNamespace
from typing import Any, NamedTuple

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from peerdisco.dataflow.snapshot_records import snapshot, take_chunk

pytestmark = [pytest.mark.ci, pytest.mark.usefixtures("both_loops")]


def take(records, count=9):
    return list(take_chunk(records, count))


def test_hashable_records_are_not_copied():
    records = [("a", 1), (("b", None), 2.5)]
    taken = take(iter(records))
    assert records == taken
    assert records[1][0] is taken[1][0]


def test_no_more_records_are_taken_than_asked_for():
    records = iter([("a", [1]), ("b", 2), ("c", [3])])
    assert [("a", [1]), ("b", 2)] == take(records, 2)
    assert [("c", [3])] == take(records, 2)
    assert take(records, 2) == []


@pytest.mark.parametrize("held", [[1], {1: 2}, {1}, bytearray(b"1")])
def test_mutable_values_are_copied(held):
    def emptying():
        yield "a", held
        yield "b", ("nested", held)
        yield ["c", held]
        held.clear()
        yield "d", held

    before = type(held)(held)
    expected = [("a", before), ("b", ("nested", before)), ("c", before), ("d", type(held)())]
    assert expected == take(emptying())


class Pair(NamedTuple):
    """A record, or a part of one."""

    key: str
    value: Any


def test_mutable_fields_of_a_named_tuple_are_copied():
    def filling():
        held: list[int] = []
        for number in range(2):
            held.append(number)
            yield Pair("a", held)
            yield "b", Pair("c", held)

    taken = take(filling())
    assert [("a", [0]), ("b", ("c", [0])), ("a", [0, 1]), ("b", ("c", [0, 1]))] == taken
    assert isinstance(taken[1][1], Pair)


class Box:
    """Has a hash, by identity, although it can change."""

    def __init__(self, content):
        self.content = content


@dataclass(frozen=True, slots=True)
class Frozen:
    """Cannot change, unlike what it holds."""

    content: Any


WRAPPERS = [
    lambda inner: [0, inner],
    lambda inner: (inner, "a"),
    lambda inner: {"a": inner, (1, 2): 3},
    lambda inner: {Box(inner): 1},
    lambda inner: {Box(inner)},
    lambda inner: frozenset([Box(inner)]),
    lambda inner: Pair("a", inner),
    lambda inner: deque([inner]),
    lambda inner: OrderedDict(a=inner),
    lambda inner: defaultdict(list, a=inner),
    lambda inner: SimpleNamespace(a=inner),
    lambda inner: [[inner]] * 2,
    Box,
    Frozen,
]


@settings(suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(st.lists(st.sampled_from(WRAPPERS), max_size=4))
def test_a_snapshot_equals_a_pickle_taken_at_yield_time(wrappers):
    part = counter = Box(0)
    for wrap in wrappers:
        part = wrap(part)
    expected = []

    def counting():
        for counter.content in range(3):
            expected.append(stored(("key", part)))
            yield "key", part

    def stored(record):
        return pickle.dumps(pickle.loads(pickle.dumps(record)))

    assert expected == [stored(record) for record in take(counting())]
    added = [snapshot(record) for record in counting()]
    assert expected[3:] == [stored(record) for record in added]


def test_a_record_may_contain_itself():
    ring: list[Any] = []
    ring.append(({"ring": ring}, Box(ring)))
    ((_, copy),) = take(iter([("a", ring)]))
    assert copy is not ring
    assert copy is copy[0][0]["ring"] is copy[0][1].content


def test_views_are_copied():
    numpy = pytest.importorskip("numpy")
    rows, counts = numpy.zeros(1, [("n", int)]), {"n": 0}

    def counting():
        for number in range(2):
            rows["n"] = counts["n"] = number
            yield rows[0], [counts.values()]

    assert [(0, 0), (1, 1)] == [(row["n"], *values) for row, (values,) in take(counting())]


def test_immutable_and_uncopyable_values_are_passed_through():
    parts = [date(2026, 1, 1), Decimal(1), object(), len, threading.Lock(), iter([1])]
    ((_, taken),) = take(iter([("a", parts)]))
    assert list(map(id, parts)) == list(map(id, taken))


def test_records_that_are_not_pairs_are_passed_through():
    odd = {"a": 1, "b": 2}
    assert snapshot(odd) == odd
    assert take(iter([odd, 7])) == [odd, 7]


@pytest.mark.parametrize("last", [1, [1]])
def test_a_type_error_of_the_iterator_is_not_taken_for_a_missing_hash(last):
    def failing():
        yield "a", last
        raise TypeError("unhashable type: 'list'")

    with pytest.raises(TypeError, match="unhashable"):
        take(failing())
