"""Unsorted input of a reduce is complete, whatever was gathered."""

from collections import Counter

import pytest

from peerdisco.dataflow import Batch
from peerdisco.dataflow.ordering import gathered_records

pytestmark = [pytest.mark.ci, pytest.mark.usefixtures("both_loops")]

WORDS = [f"{number:03}" for number in range(100)]


@pytest.mark.parametrize("memory", [1 << 30, 1])
def test_repeated_records_of_all_inputs_come_in_runs(memory):
    batches = [Batch(WORDS[start:], [1] * (100 - start), [9] * (100 - start)) for start in range(3)]
    records = list(gathered_records(iter(batches), memory))
    assert Counter({(word, 1): 9 * min(3, number) for number, word in enumerate(WORDS, 1)}) == (
        Counter(records)
    )
    if memory > 1:
        assert sorted(records) == records
        assert len(WORDS) == len(set(map(id, records)))


def test_equal_records_of_different_types_stay_apart():
    batches = [Batch([1], [value], [5]) for value in (1, True, 1.0, 1)]
    records = list(gathered_records(batches, 1 << 20))
    assert Counter({int: 10, bool: 5, float: 5}) == Counter(type(value) for _, value in records)


def test_records_that_hardly_repeat_keep_their_order():
    batches = [Batch(["b", "a"], [[], "x"], [2, 1]), Batch(["d", "c"], [0, None], None)]
    expected = [("b", []), ("b", []), ("a", "x"), ("d", 0), ("c", None)]
    assert expected == list(gathered_records(batches, 1 << 20))
