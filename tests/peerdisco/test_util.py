"""Helpers for job functions."""

import functools
import itertools
import tracemalloc

import pytest

from peerdisco import util
from peerdisco.dataflow.earlier_keys import KEPT_BYTES_MAX

pytestmark = pytest.mark.quick


@pytest.mark.parametrize("wrap", [list, iter])
@pytest.mark.parametrize(
    "keys",
    ["aaba", "cbac", [*range(30_000), 12_345], [2, None, 1, 2], [[1], [2], [1]]],
    ids=["few", "descending", "late", "unordered", "lists"],
)
def test_kvgroup_refuses_a_key_that_returns(keys, wrap):
    with pytest.raises(ValueError, match=r"kvgroup\(sorted"):
        util.ilen(util.kvgroup(wrap([(key, 1) for key in keys])))


@pytest.mark.parametrize(
    "keys", ["cab", [-1, -2], ["a", b"a", None, 1], [[2], [1], {}], [float("nan"), float("nan")]]
)
def test_kvgroup_accepts_distinct_keys_in_any_order(keys):
    assert len(keys) == util.ilen(util.kvgroup([(key, 1) for key in keys]))


def test_kvgroup_keeps_few_large_keys():
    tracemalloc.start()
    try:
        util.ilen(util.kvgroup(((number, "x" * (100_000 + number)), 1) for number in range(1000)))
        assert tracemalloc.get_traced_memory()[1] < 2 * KEPT_BYTES_MAX
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("wrap", [float, lambda number: ("a", (number,))])
def test_kvgroup_of_sorted_pairs_gives_no_key_twice_because_of_nan(wrap):
    refused = []
    for numbers in itertools.permutations([1.0, 1.0, 2.0, 2.0, float("nan")]):
        pairs = sorted((wrap(number), 1) for number in numbers)
        try:
            sums = [(key, sum(ones)) for key, ones in util.kvgroup(pairs)]
        except ValueError as error:
            refused.append(str(error))
        else:
            assert [1, 2, 2] == sorted(count for _, count in sums)
    assert 0 < len(refused) < 120
    assert all("NaN" in message for message in refused)


def test_kvgroup_is_lazy_and_skips_unread_values():
    groups = util.kvgroup((number // 3, number) for number in range(10**9))
    assert [0, 1, 2] == [next(groups)[0] for _ in range(3)]


def test_iterify_wraps_single_values():
    assert ([1], ["ab"], [b"x"], [], [1, 2]) == tuple(
        util.listify(value) for value in (1, "ab", b"x", None, (1, 2))
    )


def test_kvify_completes_pairs():
    assert [("a", 1), ("b", None)] == list(util.kvify([("a", 1), "b"]))
    assert util.key(("a", 1)) == "a"


def test_flatten_is_recursive_and_chainify_is_not():
    assert [1, "ab", 2, 3] == list(util.flatten([1, ["ab", [2, (3,)]]]))
    assert [1, 2] == util.chainify([[1], (2,)])


def test_partition_sorts_into_lists():
    assert {0: [2, 4], 1: [1, 3]} == util.partition([1, 2, 3, 4], lambda number: number % 2)


def test_ilen_counts():
    assert util.ilen(iter("abc")) == 3


class Reducer:
    def reduce(self, records, params):
        """A method with two arguments besides self."""


@pytest.mark.parametrize(
    ("function", "count"),
    [
        (lambda a, b: None, 2),
        (lambda a, b, c=1, *rest, d=2: None, 3),
        (Reducer().reduce, 2),
        (functools.partial(lambda a, b, c: None, 1), 2),
    ],
)
def test_argument_count_is_the_number_of_positional_arguments(function, count):
    assert count == util.argument_count(function)


def test_argument_count_of_a_function_without_a_signature():
    with pytest.raises(TypeError, match=r"cannot call .*signature"):
        util.argument_count(iter)
