"""Sorted input is sorted and complete, in memory and through files."""

from decimal import Decimal
from itertools import islice, permutations
from operator import itemgetter
from typing import BinaryIO

import pytest

from peerdisco.dataflow import BadRecord, Batch
from peerdisco.dataflow.ordering import sorted_records

pytestmark = [pytest.mark.ci, pytest.mark.usefixtures("both_loops")]

BATCHES = [
    Batch([f"{number * 7919 % 1009:04}" for number in range(500)], list(range(500)), None),
    Batch(["0003", "0001"], ["x", "y"], [2, 3]),
    Batch([], [], None),
    Batch([f"{number * 31 % 1009:04}" for number in range(500)], list(range(500)), None),
]


@pytest.mark.parametrize("memory", [1 << 30, 100_000, 1])
def test_records_are_sorted_by_key_and_none_is_lost(files, memory):
    records = list(sorted_records(iter(BATCHES), files, "sort", memory))
    expected = [
        pair for batch in BATCHES if not batch.counts for pair in zip(*batch[:2], strict=True)
    ]
    expected += [("0003", "x")] * 2 + [("0001", "y")] * 3
    assert sorted(records, key=lambda pair: pair[0]) == records
    assert sorted(expected, key=repr) == sorted(records, key=repr)
    assert bool(files.written) == (memory < 1 << 30)
    assert not files.contents


@pytest.mark.quick
@pytest.mark.parametrize("runs", [4, 5, 9, 100])
def test_no_more_than_a_few_files_are_open_at_once(files, monkeypatch, runs):
    """However much there is to sort; equal keys keep their order."""
    monkeypatch.setattr("peerdisco.dataflow.ordering.RUNS_MAX", 4)
    opened: list[BinaryIO] = []
    most = 0
    real = files.open_read

    def open_read(path):
        nonlocal most
        opened.append(real(path))
        most = max(most, sum(not file.closed for file in opened))
        return opened[-1]

    monkeypatch.setattr(files, "open_read", open_read)
    keys, values = [number * 7 % 10 for number in range(3 * runs)], list(range(3 * runs))
    batches = [Batch(keys[at : at + 3], values[at : at + 3], None) for at in values[::3]]
    expected = sorted(zip(keys, values, strict=True), key=itemgetter(0))
    assert expected == list(sorted_records(batches, files, "sort", 1))
    assert most == 4


@pytest.mark.quick
def test_keys_that_cannot_be_compared_are_the_users_error(files):
    with pytest.raises(BadRecord, match="sorting needs comparable keys"):
        sorted_records([Batch(["a", 1], [1, 1], None)], files, "sort", 1 << 20)


NAN = float("nan")


@pytest.mark.quick("compiled-ordered4-1048576")
@pytest.mark.parametrize("memory", [1 << 20, 1])
@pytest.mark.parametrize(
    "ordered",
    [
        [1, 3.0, 3.0, float("inf"), NAN, float("nan")],
        ["a", "b", "b", NAN],
        [Decimal(1), Decimal(3), Decimal(3), Decimal("nan")],
        [("a", 1.0), ("a", 3.0), ("a", 3.0), ("a", NAN), ("b", 0.0), (NAN, 0.0)],
        [(1, [2.0]), (1, [2.0]), (1, [NAN]), (2, [])],
    ],
)
def test_nan_is_sorted_last(files, ordered, memory):
    for keys in islice(permutations(ordered), 0, None, 7):
        batches = [Batch([key], [1], None) for key in keys]
        found = [key for key, _ in sorted_records(batches, files, "sort", memory)]
        assert repr(ordered) == repr(found)


@pytest.mark.quick
def test_numpy_and_pandas_missing_values_are_sorted_last(files):
    numpy, pandas = pytest.importorskip("numpy"), pytest.importorskip("pandas")
    for kind, one, two, missing in (
        (numpy.float32, 1, 2, "nan"),
        (lambda text: numpy.datetime64(text, "Y"), "2025", "2026", "NaT"),
        (pandas.Timestamp, "2025", "2026", "NaT"),
    ):
        batch = Batch(list(map(kind, [two, missing, one, two])), [2, 3, 1, 2], None)
        assert [1, 2, 2, 3] == [value for _, value in sorted_records([batch], files, "s", 1 << 20)]


@pytest.mark.quick
@pytest.mark.parametrize("memory", [1 << 20, 1])
def test_keys_without_a_total_order_are_refused(files, memory):
    keys = [frozenset([1]), frozenset([2]), frozenset([1])]
    batches = [Batch([key], [1], None) for key in keys]
    with pytest.raises(BadRecord, match="sorting needs keys with a total order"):
        list(sorted_records(batches, files, "sort", memory))


class Backwards(str):
    """Has an order of its own, and a `<=` that does not know it."""

    __slots__ = ()

    def __lt__(self, other):
        return str(self) > str(other)


class Urgent:
    """Has nothing but `<`, and equals nothing else."""

    def __init__(self, number):
        self.number = number

    def __lt__(self, other):
        return self.number < other.number


@pytest.mark.quick
@pytest.mark.parametrize("memory", [1 << 20, 1])
def test_keys_need_only_one_comparison_method_to_be_sorted(files, memory):
    for kind, given, expected in (
        (Backwards, ["a", "c", "b", "c"], ["c", "c", "b", "a"]),
        (Urgent, [1, 3, 2, 3], [1, 2, 3, 3]),
    ):
        batches = [Batch([kind(one)], [one], None) for one in given]
        values = [value for _, value in sorted_records(batches, files, "sort", memory)]
        assert expected == values
