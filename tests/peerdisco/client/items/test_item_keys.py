"""Items have the same key only if their arguments are the same, and then in every process."""

import copy
import itertools
import os
import pickle
import subprocess
import sys
from datetime import date
from decimal import Decimal
from functools import partial

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from peerdisco.client.items.item_keys import ItemKeys
from peerdisco.items.blocks import BlockMaker
from peerdisco.program.value_hash import ValueHash

ATOMS = st.sampled_from(
    [0, 1, 0.0, -0.0, 1.0, True, False, None, 1j, "", "a", b"a", "\udcff", 2**70, Decimal(1)]
)
VALUES = st.recursive(
    ATOMS,
    lambda inner: (
        st.lists(inner, max_size=2)
        | st.lists(inner, max_size=2).map(tuple)
        | st.dictionaries(ATOMS, inner, max_size=2)
        | st.sets(ATOMS, max_size=1)
        | st.frozensets(ATOMS, max_size=1)
    ),
    max_leaves=3,
)


def keys(values, function=print):
    blobs = {}

    def store(parts):
        blobs[url := f"blob:{len(blobs)}"] = b"".join(parts)
        return url

    maker = BlockMaker(store, {})
    blocks = maker.of_items(function, [(value,) for value in values])
    of_block = ItemKeys(blobs.__getitem__).of_block
    found = [key for b in blocks for key in of_block(b.data or blobs[b.url], maker.setup)]
    assert None not in found
    return found


def are_distinct(*values):
    return len(set(keys(values))) == len(values)


@pytest.mark.ci
@settings(max_examples=12, deadline=None)
@given(st.lists(VALUES, min_size=20, max_size=40))
def test_keys_are_equal_exactly_when_reprs_are_equal(values):
    texts = list(map(repr, values))
    found = keys(values + copy.deepcopy(values[::-1]))
    texts += texts[::-1]
    assert len(set(texts)) == len(set(found)) == len(set(zip(texts, found, strict=True)))


@pytest.mark.quick
def test_keys_distinguish_closures_over_different_parts_of_the_bound_arguments():
    rows = [[0], [0]]
    closures = [(lambda row=row: row) for row in (*rows, [0])]
    assert 3 == len(set(keys(closures, partial(print, rows))))


def test_keys_depend_on_identity_of_mutable_objects_but_not_of_immutable_ones():
    one, text, cycle, large = [], "some text", [], [[n] for n in range(20_000)]
    cycle.append(cycle)
    assert are_distinct([one, one], [one, []], cycle, [cycle], [[]], bytearray(b"a"), b"a")
    assert are_distinct(
        *[(large, other) for other in (large, copy.deepcopy(large), large[3], large[4], [3])]
    )
    day = date(2000, 1, 1)
    assert keys([[text, text, day, day]]) == keys(
        [[text, "".join(["some ", "text"]), day, date(2000, 1, 1)]]
    )


def test_a_value_has_one_key_whether_items_share_it_or_not():
    for size in (3_000, 12_000):
        table = {str(number): [number] for number in range(size)}
        for value in (table, "x" * 10 * size, bytearray(10 * size), (table, table["7"])):
            assert set(keys([value])) == set(keys([value, value, value]))
        changed = {**table, "7": [7.0]}
        assert 2 == len(set(keys([table, table, changed, changed])))


@pytest.mark.ci
def test_keys_distinguish_a_copy_from_a_shared_object_inside_large_values():
    large, padding = [[0]] + [0.5] * 40_000, [0.25] * 40_000
    first, second = [large, *padding], [copy.deepcopy(large), *padding, 1]
    assert are_distinct((first, second), (first, [large, *padding, 1]))


@pytest.mark.quick
def test_keys_distinguish_a_repeated_object_from_a_similar_new_one():
    first, second = [], []
    pair = (first,)
    assert are_distinct([first, pair, second, pair], [first, pair, second, (second,)])


class Late:
    """Its state is set by a call whose result the pickle drops."""

    def __init__(self, state):
        self.state = state

    def __reduce__(self):
        return Late, (0,), self.state, None, None, Late.__init__


@pytest.mark.quick
def test_keys_include_the_state_passed_to_a_state_setter():
    assert are_distinct(Late(1), Late(2), [Late(1), Late(2)], [Late(2), Late(1)])


def test_a_large_value_is_hashed_once_wherever_the_items_have_it(monkeypatch):
    entered, enter = itertools.count(), ValueHash._enter
    monkeypatch.setattr(ValueHash, "_enter", lambda *given: (next(entered), enter(*given))[1])
    rows = [[number] for number in range(12_000)]
    assert are_distinct(*({"before": [[]] * n, "rows": rows, "row": rows[n]} for n in range(50)))
    assert next(entered) < 2 * len(rows)


@pytest.mark.quick
def test_arrays_differ_by_any_element_their_type_and_their_shape():
    numpy = pytest.importorskip("numpy")
    for size in (10, 10_000, 300_000):
        zeros, last = numpy.zeros(size), numpy.zeros(size)
        last[-1] = 1
        assert are_distinct(zeros, last, zeros.view("i8"), zeros.reshape(2, -1))
        assert set(keys([zeros])) == set(keys([zeros, zeros, zeros.copy()]))
    assert are_distinct(1, 1.0, numpy.int64(1), numpy.int32(1), numpy.float64(1), numpy.int64(2))


@pytest.mark.ci
def test_closures_differ_by_their_variables_and_their_code():
    def adder(step):
        return lambda number: number + step

    one = adder(1)
    assert are_distinct(one, adder(2), adder(1.0), lambda n: n + 1, (one, one), (one, adder(1)))
    rows, others = [1], [2]
    assert are_distinct((rows, adder(rows)), (others, adder(others)), (rows, adder([1])))
    assert keys([adder(1)]) == keys([adder(1)], partial(print, end=""))


class Bomb:
    def __reduce__(self):
        return sys.exit, (1,)


@pytest.mark.quick
def test_computing_a_key_calls_nothing_named_in_the_pickle():
    assert are_distinct(Bomb(), [Bomb()])
    ItemKeys(bytes).plain(pickle.dumps(Bomb()))


PROGRAM = """
import dataclasses, enum, collections
from tests.peerdisco.client.items.test_item_keys import keys
LIMIT = 3
def helper(x): return x in {"a", "b", "c"} or x < LIMIT
class Colour(enum.Enum):
    RED = 1
Pair = collections.namedtuple("Pair", "left right")
@dataclasses.dataclass(frozen=True)
class Point:
    x: object
    def is_near(self): return helper(self.x)
words = {f"word {n}" for n in range(12_000)}
values = [Colour.RED, Pair(1, set("abcdef")), words, helper, {Point(one) for one in "abcdef"}]
print(*(key.hex() for key in keys(values)))
"""


def test_keys_survive_another_process_and_change_with_the_code_of_the_arguments(tmp_path):
    def run(name, text, seed):
        (path := tmp_path / name).write_text(text)
        variables = {**os.environ, "PYTHONHASHSEED": seed, "PYTHONPATH": os.getcwd()}
        return subprocess.check_output([sys.executable, path], env=variables).split()

    first = run("a.py", PROGRAM, "1")
    assert first == run("b.py", f"# moved\n\n{PROGRAM}", "2")
    changed = run("a.py", PROGRAM.replace("LIMIT = 3", "LIMIT = 4"), "1")
    assert [True] * 3 + [False] * 2 == [a == b for a, b in zip(first, changed, strict=True)]
