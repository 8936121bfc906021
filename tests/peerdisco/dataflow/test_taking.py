"""Records are taken as they are at that moment, and errors of their iterator are never lost."""

from __future__ import annotations

from typing import Any, NamedTuple

import pytest

from peerdisco.dataflow.snapshot_records import snapshot, take_chunk

pytestmark = pytest.mark.usefixtures("both_loops")


def take(records, count=9):
    return list(take_chunk(records, count))


def test_what_has_a_hash_is_taken_as_it_is():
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
def test_what_may_change_is_copied(held):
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


def test_what_a_named_tuple_holds_is_copied():
    def filling():
        held: list[int] = []
        for number in range(2):
            held.append(number)
            yield Pair("a", held)
            yield "b", Pair("c", held)

    taken = take(filling())
    assert [("a", [0]), ("b", ("c", [0])), ("a", [0, 1]), ("b", ("c", [0, 1]))] == taken
    assert isinstance(taken[1][1], Pair)


def test_what_is_no_pair_is_left_to_whoever_refuses_it():
    odd = {"a": 1, "b": 2}
    assert snapshot(odd) is odd
    assert take(iter([odd, 7])) == [odd, 7]


@pytest.mark.parametrize("last", [1, [1]])
def test_a_type_error_of_the_iterator_is_not_taken_for_a_missing_hash(last):
    def failing():
        yield "a", last
        raise TypeError("unhashable type: 'list'")

    with pytest.raises(TypeError, match="unhashable"):
        take(failing())
