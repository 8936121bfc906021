"""Equal fingerprints mean that no function could tell two values apart."""

import collections
import copy
import datetime as dt
import decimal
import fractions
import random
import re
import sys
import threading
from types import SimpleNamespace

import pytest

from peerdisco.program.fingerprint import Fingerprint, Unkeyable
from peerdisco.program.modules import own_modules_by_value
from peerdisco.program.value_hash import RUN_ITEMS

ATOMS = [None, ..., 0, 1, 1.0, True, False, 0.0, -0.0, 1j, 2**70, "", "1", "#", "\udc80", b"", b"1"]
ATOMS += ["list", "tuple", float("nan"), float("inf"), decimal.Decimal(1), decimal.Decimal("1.0")]


def digest(value):
    return Fingerprint(value).digest


def generated(rng, made, depth=0):
    """A small value, whose mutable parts may be shared, or contain themselves."""
    choice = rng.randrange(9 if depth < 3 else 3)
    if choice < 2 or (choice == 2 and not made):
        return rng.choice(ATOMS)
    if choice == 2:
        return rng.choice(made)
    count = rng.randrange(3)
    keys = [rng.choice(ATOMS) for _ in range(count)]
    if choice == 3:
        return tuple(generated(rng, made, depth + 1) for _ in range(count))
    if choice == 4:
        return frozenset(keys)
    made.append(value := [set(keys), [], {}, SimpleNamespace()][choice - 5])
    for key in keys if choice > 5 else ():
        part = generated(rng, made, depth + 1)
        if choice == 6:
            value.append(part)
        elif choice == 7:
            value[key] = part
        else:
            setattr(value, rng.choice("ab"), part)
    return value


def observed(value, seen):
    """What a function sees with `type`, `repr`, loops, and `is` on mutable objects."""
    if isinstance(value, list | dict | set | SimpleNamespace):
        if id(value) in seen:
            return f"same as {seen[id(value)]}"
        seen[id(value)] = len(seen)
    if isinstance(value, set | frozenset):
        parts = sorted(map(repr, value))
    elif isinstance(value, dict | SimpleNamespace):
        parts = [observed(item, seen) for item in getattr(value, "__dict__", value).items()]
    elif isinstance(value, list | tuple):
        parts = [observed(one, seen) for one in value]
    else:
        return repr(value)
    return f"{type(value).__name__}({', '.join(parts)})"


def test_generated_values_have_equal_fingerprints_only_if_they_look_the_same():
    rng, known = random.Random(1), {}
    for _ in range(3000):
        value = generated(rng, [])
        seen, found = observed(value, {}), digest(value)
        assert seen == known.setdefault(found, seen)
        assert found == digest(copy.deepcopy(value)), seen
    assert len(known) > 800


@pytest.mark.ci
def test_values_that_compare_equal_but_behave_differently_differ():
    one, utc = [], dt.UTC
    values = [
        *ATOMS,
        *([one, one], [[], []], {1: 0, 2: 0}, {2: 0, 1: 0}, {1}, {1.0}, frozenset({1})),
        *((1, (2,)), ((1,), 2), (1, 2), [1, 2], range(1, 3), collections.deque([1, 2])),
        *({}, collections.OrderedDict(), collections.defaultdict(int), collections.Counter()),
        *(collections.defaultdict(list), bytearray(b"1"), fractions.Fraction(1)),
        *(re.compile(r"a"), re.compile(r"a", re.IGNORECASE), re.compile(rb"a")),
        *(dt.time(1, tzinfo=utc), dt.time(1), dt.time(1, fold=1)),
        *(random.Random(1), random.Random(2), len, sum, int, float, "a".join, "b".join),
    ]
    assert len(values) == len(set(map(digest, values)))


@pytest.mark.ci
def test_the_default_of_a_keyword_counts_although_the_code_is_the_same():
    first, second, again = ((lambda *, limit=number: limit) for number in (1, 2, 1))
    assert digest(first) == digest(again) != digest(second)


@pytest.mark.ci
def test_the_identity_of_strings_and_tuples_does_not_affect_the_fingerprint():
    text, pair = "".join(["a", "b"]), (1, [])
    assert digest([text, text, pair, pair]) == digest(["ab", text, pair, (1, pair[1])])


@pytest.mark.parametrize("item", [lambda n: n, lambda n: (str(n), (n,)), lambda n: [n]])
def test_every_item_of_a_long_list_counts(item):
    items = list(map(item, range(2 * RUN_ITEMS + 1)))
    places = (0, RUN_ITEMS - 1, RUN_ITEMS, 2 * RUN_ITEMS)
    changed = [[*items[:at], item(-1), *items[at + 1 :]] for at in places]
    assert 6 == len(set(map(digest, [items, items[:-1], *changed])))


@pytest.mark.ci
def test_shared_objects_affect_the_fingerprint_of_a_long_list():
    def with_last(last):
        rows = [{"a": [n % 2]} for n in range(RUN_ITEMS + 5)]
        return digest([*rows, last(rows)])

    lasts = (lambda rows: rows[0]["a"], lambda rows: rows[2]["a"], lambda _: [0])
    assert 3 == len(set(map(with_last, lasts)))


def test_deep_and_much_shared_values_have_fingerprints():
    def nested(core):
        for _ in range(3 * sys.getrecursionlimit()):
            core = [core]
        for _ in range(200):
            core = (core, core)
        return core

    assert digest(nested(1)) == digest(nested(1)) != digest(nested(2))


class Vertex:
    def __init__(self, name):
        self.name, self.neighbours = name, set()


def test_a_graph_of_sets_is_independent_of_addresses():
    def graph(seed, missing=None):
        names = random.Random(seed).sample(range(20), 20)
        made = {name: Vertex(name) for name in names}
        for name, vertex in made.items():
            vertex.neighbours = {made[one] for one in names if (name, one) != missing}
        with own_modules_by_value():
            return digest(set(made.values()))

    assert graph(1) == graph(2) != graph(1, missing=(3, 4))


def test_arrays_and_tables_count_by_their_content():
    np, pd, pa = map(pytest.importorskip, ["numpy", "pandas", "pyarrow"])

    def values():
        array = np.arange(3000)
        other = np.where(array == 1500, 0, array)  # `repr` leaves it out
        yield from (array, other, array[::2], other[::2], array.reshape(2, -1), array.view("f8"))
        yield from (array.astype(object), np.ma.masked_equal(array, 7), np.int64(1), np.int32(1))
        for column in (array, other, array.astype(str)):
            yield from (pd.DataFrame({"a": column}), pd.DataFrame({"b": column}))
            yield from (pd.Series(column), pd.Series(column, index=array + 1))
            yield from (pa.table({"a": column}), pa.array(column), pa.array(column)[1:])
        yield from (pa.array([0, None]), pa.array([0, 0]), pd.Categorical(["a", "b"]))

    first = list(map(digest, values()))
    assert first == list(map(digest, values()))
    assert len(first) == len(set(first))


class Endless:
    def __reduce__(self):
        return Endless, (), Endless()


@pytest.mark.ci
def test_unpicklable_values_are_refused(monkeypatch):
    monkeypatch.setattr("peerdisco.program.value_hash.DEPTH_MAX", 500)
    for value in (threading.current_thread(), (one for one in ()), Endless()):
        with pytest.raises(Unkeyable, match=type(value).__name__):
            digest({"a": [value]})
