"""Counting equal records never changes one."""

from collections import Counter
from itertools import chain
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from peerdisco.dataflow.runs import TRIAL_RECORDS, RunLengths, expand

pytestmark = [pytest.mark.ci, pytest.mark.usefixtures("both_loops")]

TRICKY = st.sampled_from(
    [0, 1, True, False, 1.0, 0.0, -0.0, "1", b"1", None, (1,), (True,), (1.0, "a"), ("a",), ((1,),)]
)


def exactly(records):
    return Counter(f"{key!r}:{value!r}" for key, value in records)


def count(*chunks):
    """The counter, and what it refused."""
    runs, refused = RunLengths(), []
    for chunk in chunks:
        keys, values = [key for key, _ in chunk], [value for _, value in chunk]
        if not runs.add(keys, values):
            refused += chunk
    return runs, refused


@given(st.lists(st.lists(st.tuples(TRICKY, TRICKY), min_size=1)))
def test_types_that_compare_equal_are_never_confused(chunks):
    runs, refused = count(*chunks)
    counted = list(chain.from_iterable(map(expand, runs.drain())))
    assert exactly(list(chain.from_iterable(chunks))) == exactly(counted + refused)


@pytest.mark.parametrize(("keys", "counts"), [("ab", None), ("abb", [1, 2])])
def test_a_batch_has_counts_only_if_a_record_repeats(keys, counts):
    runs, _ = count([(key, 1) for key in keys])
    assert [(["a", "b"], [1, 1], counts)] == list(runs.drain())


def test_records_that_repeat_often_become_one_entry_each_in_sorted_order():
    runs, refused = count([("b", 1), ("a", 1), ("b", 1)], [("b", 1)] * 5)
    [batch] = runs.drain()
    assert (["a", "b"], [1, 1], [1, 7]) == tuple(batch)
    assert refused == []
    assert runs.entries == 0


def test_varied_values_are_counted_by_pair():
    runs, _ = count([("b", 2), ("a", 1), ("b", 2), ("b", 1)])
    [batch] = runs.drain()
    assert (["b", "a", "b"], [2, 1, 1], [2, 1, 1]) == tuple(batch)


@pytest.mark.parametrize("value", [[1], {}, object(), 0.0, (1, True), ((1,), 2)])
def test_values_unsafe_for_run_length_counting_are_returned_unchanged(value):
    chunk = [("a", value), ("a", value)]
    runs, refused = count(chunk)
    assert chunk == refused
    assert list(runs.drain()) == []


def test_keys_without_an_order_keep_the_order_in_which_they_came():
    runs, _ = count([("b", 1), (None, 1), ("a", 1)])
    [batch] = runs.drain()
    assert ["b", None, "a"] == batch.keys


def test_counting_is_given_up_when_all_records_are_different():
    chunk: list[tuple[Any, Any]] = [(str(number), number) for number in range(TRIAL_RECORDS)]
    runs, _ = count(chunk)
    assert not runs.is_worthwhile


def test_counting_continues_while_records_repeat():
    runs, _ = count([(str(number % 100), 1) for number in range(TRIAL_RECORDS)])
    assert runs.is_worthwhile
