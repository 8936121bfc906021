"""Partitions are the same in every process, and equal keys are never parted."""

import collections
import datetime as dt
import decimal
import enum
import fractions
import gc
import numbers
import os
import subprocess
import sys
import threading
import uuid
import weakref
import zoneinfo
from array import array
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path, PurePosixPath, PureWindowsPath
from types import MappingProxyType
from typing import Any, NamedTuple

import pytest
from hypothesis import given
from hypothesis import strategies as st

from peerdisco.dataflow import BadRecord, default_partition
from peerdisco.dataflow.keys import key_bytes, labels_of

pytestmark = pytest.mark.usefixtures("both_loops")

KEYS: list[Any] = ["word", b"word", 7, -1, 2.5, ("a", 1, None), None, True, frozenset("abc")]


@dataclass(frozen=True)
class Edge:
    """A key as programs define them."""

    source: Any
    target: Any
    weight: int = field(default=1, compare=False)

    @cached_property
    def loops(self):
        """Kept in the object once it was asked for."""
        return bool(self.source == self.target)


class Colour(enum.StrEnum):
    """Members equal their text."""

    RED = "red"


class Side(enum.Enum):
    """Members equal only themselves."""

    LEFT = 1


class Pair(NamedTuple):
    """Equals a tuple."""

    first: int
    second: int


class Holder:
    """Equals whoever holds an equal thing."""

    def __init__(self, held):
        self.held = held

    def __eq__(self, other):
        return isinstance(other, Holder) and self.held == other.held

    __hash__ = None


@dataclass
class Name:
    """Compares in a way of its own, and is pickled accordingly."""

    text: str

    def __eq__(self, other):
        return isinstance(other, Name) and self.text.lower() == other.text.lower()

    def __reduce__(self):
        return Name, (self.text.lower(),)


class Customer:
    """Compares by its number only."""

    def __init__(self, number, name):
        self.number, self.name = number, name

    def __eq__(self, other):
        return isinstance(other, Customer) and self.number == other.number

    def __hash__(self):
        return hash(self.number)


@dataclass(frozen=True, eq=False)
class Road(Edge):
    """Compares as an edge does, without what it adds."""

    surface: str = "gravel"


@numbers.Rational.register
class Ratio:
    """A number of a library's own, with a hash that is salted as that of text."""

    def __init__(self, numerator, denominator):
        self._parts = numerator, denominator

    numerator = property(lambda self: self._parts[0])
    denominator = property(lambda self: self._parts[1])

    def __eq__(self, other):
        return fractions.Fraction(*self._parts) == other

    def __hash__(self):
        return hash(("Ratio", self._parts))


BERLIN, CEST = zoneinfo.ZoneInfo("Europe/Berlin"), dt.timezone(dt.timedelta(hours=2))


@pytest.mark.ci
@pytest.mark.parametrize(
    ("one", "other"),
    [
        (1, True),
        (1, 1.0),
        (0.0, -0.0),
        (1, decimal.Decimal(1)),
        (0.5, fractions.Fraction(1, 2)),
        ((1, "a"), (True, "a")),
        (frozenset(["b", "a"]), frozenset(["a", "b"])),
        ({"a": 1, "b": 2}, {"b": 2.0, "a": 1}),
        (b"x", bytearray(b"x")),
        (uuid.UUID(int=7, is_safe=uuid.SafeUUID.safe), uuid.UUID(int=7)),
        (
            dt.datetime(2026, 10, 25, fold=1, tzinfo=dt.UTC),
            dt.datetime(2026, 10, 25, tzinfo=dt.UTC),
        ),
        (dt.time(2, fold=1), dt.time(2)),
        (Path("a") / "b", Path("a/b")),
        (PurePosixPath("a/b"), Path("a/b")),
        (PureWindowsPath("A/b"), PureWindowsPath("a\\B")),
        (dt.datetime(2026, 7, 1, 14, tzinfo=BERLIN), dt.datetime(2026, 7, 1, 12, tzinfo=dt.UTC)),
        (dt.datetime(2026, 7, 1, 14, tzinfo=BERLIN), dt.datetime(2026, 7, 1, 14, tzinfo=CEST)),
        (dt.datetime.min.replace(tzinfo=CEST), dt.datetime.min.replace(tzinfo=CEST)),
        (dt.time(14, tzinfo=CEST), dt.time(12, tzinfo=dt.UTC)),
        (dt.timezone(dt.timedelta(hours=2), "CEST"), dt.timezone(dt.timedelta(hours=2))),
        (range(0, 3, 2), range(0, 4, 2)),
        (range(0), range(5, 5, 3)),
        (collections.UserString("word"), "word"),
        (collections.UserDict({"a": 1}), {"a": True}),
        (collections.deque([1, 2], maxlen=2), collections.deque([1.0, 2])),
        (MappingProxyType({"a": 1}), {"a": 1.0}),
        (array("i", [1, 2]), array("d", [1, 2])),
        (Ratio(1, 2), 0.5),
    ],
)
def test_equal_keys_have_equal_encodings(one, other):
    assert one == other
    assert key_bytes(one) == key_bytes(other)


WORD, SAME_WORD = "".join(["ali", "ce"]), "".join(["ali", "ce"])


@pytest.mark.quick
@pytest.mark.parametrize(
    ("one", "other"),
    [
        (Edge(WORD, WORD), Edge(WORD, SAME_WORD)),
        (Edge(WORD, (WORD, Edge(WORD, 1))), Edge(WORD, (SAME_WORD, Edge(SAME_WORD, 1.0)))),
        (Edge(frozenset([0, 8]), {"a": 1, "b": 2}), Edge(frozenset([8, 0]), {"b": 2, "a": 1})),
        (Edge(Colour.RED, Pair(1, 2)), Edge("red", (1, 2))),
        (Edge(b"x", None), Edge(bytearray(b"x"), None)),
        (Holder(Edge(Colour.RED, WORD)), Holder(Edge("red", SAME_WORD))),
        (Name("Alice"), Name("alice")),
        (Edge(Name("Alice"), 1), Edge(Name("alice"), 1)),
        (Road("a", "b", surface="tar"), Road("a", "b")),
    ],
)
def test_equal_objects_have_equal_encodings(one, other):
    """Whatever types their parts have, however these are shared, and in whatever order."""
    assert one == other
    assert key_bytes(one) == key_bytes(other)


@pytest.mark.ci
def test_dataclass_fields_excluded_from_comparison_do_not_affect_the_encoding():
    used, fresh = Edge("a", "a", weight=7), Edge("a", "a")
    assert used.loops
    assert used == fresh
    assert key_bytes(used) == key_bytes(fresh)


@pytest.mark.quick
def test_equal_keys_with_custom_eq_but_different_encodings_are_refused():
    """What counts for it nobody can see; but that two keys are equal shows when they meet."""
    same, other = Customer(7, "Ada"), Customer(7, "Ada L.")
    assert same == other
    with pytest.raises(BadRecord, match=r"Customer.*equals another.*partition function"):
        labels_of([same, ("x", 1), other], 8)
    with pytest.raises(BadRecord, match="equals another"):
        labels_of([("x", same), ("x", other)], 8)
    assert len(labels_of([same, Customer(7, "Ada"), Customer(8, "Bob")], 8)) == 3


@pytest.mark.ci
def test_the_class_of_a_key_is_not_kept():
    """Its methods may hold a whole program, and each task has its own."""

    @dataclass
    class Local:
        name: str

    key_bytes(Local("a"))
    alive = weakref.ref(Local)
    del Local
    gc.collect()
    assert alive() is None


@pytest.mark.ci
def test_keys_of_classes_that_no_module_has_are_encoded_by_name():
    """A class of the job's own program comes to the workers by value, each time anew."""

    def program():
        class Colour(enum.Enum):
            RED = 1
            BLUE = 2

        class Way(enum.Flag):
            IN = 1
            OUT = 2

        class Point:
            def __init__(self, name):
                self.name = name

        one, other = Colour.RED, Colour.BLUE
        return [one, other, (one, 1), Edge(one, other), Way.IN, Way.IN | Way.OUT, Point(one), Point]

    encodings = list(map(key_bytes, program()))
    assert encodings == list(map(key_bytes, program()))
    assert len(encodings) == len(set(encodings))


@pytest.mark.ci
def test_a_self_referencing_key_is_refused_with_advice():
    around: dict[str, Any] = {}
    around["edge"] = Edge(around, 1)
    with pytest.raises(BadRecord, match="partition function"):
        default_partition(around["edge"], 3)


@pytest.mark.ci
def test_elements_of_compound_keys_do_not_run_together():
    keys = [("ab", "c"), ("a", "bc"), ("abc",), (("a", "b"), "c"), ("a", ("b", "c")), ("ab", b"c")]
    assert len(keys) == len(set(map(key_bytes, keys)))


@pytest.mark.ci
def test_text_with_lone_surrogates_has_a_partition():
    assert [default_partition("\ud800", 8), default_partition("a", 8)] == labels_of(
        ["\ud800", "a"], 8
    )


@given(st.lists(st.one_of(st.text(), st.integers(), st.none()), min_size=1), st.integers(1, 9))
def test_a_column_is_labelled_like_its_keys(keys, partitions):
    assert [default_partition(key, partitions) for key in keys] == labels_of(keys, partitions)


@pytest.mark.ci
def test_labels_do_not_depend_on_the_process():
    program = (
        "from peerdisco.dataflow import default_partition as p;"
        f"print([p(key, 1000) for key in {KEYS!r}])"
    )
    outputs = [
        subprocess.run(
            [sys.executable, "-c", program],
            env={**os.environ, "PYTHONHASHSEED": seed, "PYTHONPATH": os.pathsep.join(sys.path)},
            capture_output=True,
            text=True,
            check=True,
        ).stdout
        for seed in ("1", "2")
    ]
    assert outputs[0] == outputs[1]
    assert str([default_partition(key, 1000) for key in KEYS]) == outputs[0].strip()


@pytest.mark.quick
def test_all_nan_values_get_the_same_partition():
    nans = [float("nan"), decimal.Decimal("nan"), complex("nan"), -float("nan")]
    assert len(set(labels_of(nans, 1 << 32))) == 1


@pytest.mark.ci
def test_text_in_two_normal_forms_is_two_keys():
    assert len(set(labels_of(["\u00e9", "e\u0301"], 1 << 32))) == 2


@pytest.mark.ci
def test_a_key_that_cannot_be_encoded_asks_for_a_partition_function():
    with pytest.raises(BadRecord, match="partition function"):
        default_partition(threading.Lock(), 3)
