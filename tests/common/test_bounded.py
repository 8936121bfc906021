"""A bounded dict never exceeds its maximum, and evicts in the promised order."""

import copy

import pytest

from peerdisco_common.bounded import BoundedDict

pytestmark = pytest.mark.quick


def filled():
    known = BoundedDict(2)
    known.update(a=1, b=2)
    return known


def test_the_entry_that_was_inserted_first_is_evicted_even_if_it_was_changed():
    known = filled()
    known["a"] = 3
    known.setdefault("c", 4)
    assert {"b": 2, "c": 4} == known


def test_an_entry_that_was_used_or_put_again_stays_longer():
    used, put = filled(), filled()
    assert (1, None) == (used.use("a"), used.use("z"))
    put.put("a", 1)
    used["c"] = put["c"] = 4
    assert {"a": 1, "c": 4} == used == put


def test_a_copy_has_the_same_entries_and_maximum():
    known = copy.deepcopy(filled())
    known["c"] = 4
    assert {"b": 2, "c": 4} == known
