"""Data classes, named tuples and enums are rebuilt from classes that the program has loaded."""

import enum
import pickle
import sys
from collections import namedtuple
from dataclasses import dataclass, field, make_dataclass
from functools import cached_property
from types import ModuleType
from typing import Any, Generic, NamedTuple, TypeVar

import cloudpickle
import pytest

from peerdisco.dataflow.errors import CorruptRecords, UnsafeRecord
from peerdisco.dataflow.values.trust import loads_untrusted

pytestmark = pytest.mark.quick

T = TypeVar("T")


def loaded(pickled):
    return loads_untrusted(pickled)


@dataclass
class Order:
    """As programs define them."""

    number: int
    items: list[Any] = field(default_factory=list)

    def __post_init__(self):
        self.size = len(self.items)


@dataclass(frozen=True)
class Point:
    x: int


@dataclass
class Square:
    x: int

    @cached_property
    def area(self):
        """Kept in the object once it was asked for."""
        return self.x**2


@dataclass(slots=True)
class Slotted:
    x: int


@dataclass(slots=True, frozen=True)
class Frozen:
    x: int
    y: str = "y"


@dataclass
class Box(Generic[T]):  # noqa: UP046 - programs use this form too
    content: T


class Pair(NamedTuple):
    one: Any
    other: Any = None


class Longer(Pair):
    """It has room for attributes, and methods that a list has."""

    def append(self, _):
        raise AssertionError("a pickle has called a method")


Plain = namedtuple("Plain", "a b")  # noqa: PYI024 - people write them


class Colour(enum.Enum):
    RED = 1
    MIXED = [1, 2]  # noqa: RUF012 - a value without a hash


class Way(enum.Flag):
    IN = 1
    OUT = 2


class Size(enum.IntEnum):
    SMALL = 1


class Outer:
    @dataclass
    class Inner:
        x: int


def local_values():
    """Classes that have no place in a module."""

    @dataclass
    class Local:
        x: int

    class Held(NamedTuple):
        x: int

    class Side(enum.Enum):
        LEFT = 1

    return [Local(1), Held(2), Side.LEFT]


IN_MODULES: list[Any] = [
    Order(1, [Order(2)]),
    Point(3),
    Slotted(1),
    Frozen(1),
    Box(1),
    Box[int](1),
    Pair(1, Point(2)),
    Plain(1, "b"),
    Colour.RED,
    Colour.MIXED,
    Way.IN | Way.OUT,
    Way(0),
    Size.SMALL,
    Outer.Inner(1),
    {Point(1): Frozen(2)},
    {Frozen(1), Frozen(2)},
]


@pytest.mark.parametrize("value", IN_MODULES, ids=lambda value: type(value).__name__)
def test_objects_of_loaded_classes_are_rebuilt(value):
    rebuilt, (again,) = loaded(pickle.dumps((value, [value]), 5))
    assert (type(value), value) == (type(rebuilt), rebuilt)
    assert rebuilt is again


def _with_code(value):
    """As nodes write what they cannot import: with the code of its classes."""
    module = sys.modules[__name__]
    cloudpickle.register_pickle_by_value(module)
    try:
        return bytes(cloudpickle.dumps((value, [value]), 5))
    finally:
        cloudpickle.unregister_pickle_by_value(module)


@pytest.mark.parametrize(
    "value", [*IN_MODULES, *local_values()], ids=lambda value: type(value).__name__
)
def test_a_class_that_travelled_with_its_code_is_the_one_that_was_sent(value):
    rebuilt, (again,) = loaded(_with_code(value))
    assert (type(value), value) == (type(rebuilt), rebuilt)
    assert rebuilt is again


@pytest.mark.parametrize(
    "value",
    [Order(1, [Point(2)]), Pair(1), Colour.RED, Way.IN],
    ids=lambda value: type(value).__name__,
)
def test_a_class_pickled_by_value_is_resolved_by_name_in_other_programs(value, monkeypatch):
    pickled = _with_code(value)
    monkeypatch.setattr(cloudpickle.cloudpickle, "_DYNAMIC_CLASS_TRACKER_BY_ID", {})
    rebuilt = loaded(pickled)
    assert (value, [value]) == rebuilt
    monkeypatch.delattr(sys.modules[__name__], type(value).__name__)
    with pytest.raises(UnsafeRecord, match=f"{type(value).__name__}.*has not loaded"):
        loaded(pickled)


def test_attributes_beside_the_fields_are_kept():
    rebuilt = loaded(pickle.dumps(Order(1, ["a"]), 5))
    assert rebuilt.size == 1
    used = Square(3)
    assert used.area == 9
    rebuilt = loaded(pickle.dumps(used, 5))
    assert (rebuilt, rebuilt.area) == (used, 9)


def test_objects_that_hold_each_other_are_rebuilt():
    parent, child = Order(1), Order(2)
    parent.items, child.items = [child], [parent]
    rebuilt = loaded(pickle.dumps(parent, 5))
    assert rebuilt.items[0].items[0] is rebuilt


@dataclass
class Loud:
    """Whatever a pickle might have called says so."""

    x: Any

    def _say(self, *_, **__):
        raise AssertionError("a pickle has called a method")

    __post_init__ = _say
    __setattr__ = __call__ = __iter__ = __len__ = __str__ = __index__ = _say
    append = extend = add = update = __setitem__ = __bool__ = __int__ = __bytes__ = get = _say


def _loud():
    loud = object.__new__(Loud)
    vars(loud)["x"] = 1
    return loud


def test_no_method_of_a_rebuilt_object_is_called():
    rebuilt = loaded(pickle.dumps(_loud(), 5))
    assert vars(rebuilt) == {"x": 1}


@pytest.mark.parametrize(
    "orders",
    [
        b"K\x01a",  # append
        b"(K\x01K\x02e",  # extend
        b"(K\x01\x90",  # add
        b"K\x01K\x02s",  # object[1] = 2
        b"(K\x01K\x02u",  # likewise
        b")R",  # object()
        b"}X\x01\x00\x00\x00xK\x02sb",  # a second state
    ],
)
def test_no_pickle_opcode_calls_a_method_of_a_user_object(orders):
    pickled = pickle.dumps(_loud(), 2).removesuffix(b".")
    with pytest.raises((CorruptRecords, UnsafeRecord)):
        loaded(pickled + orders + b".")


@pytest.mark.parametrize("placeholders", [False, True])
@pytest.mark.parametrize(
    "template",
    [
        b"cbuiltins\nlist\n%sR.",  # as the arguments of a call
        b"cbuiltins\nlist\n)%s\x92.",  # as its keywords
        b"cbuiltins\nKeyError\n)R%sb.",  # as a state
        b"ccloudpickle\n_make_skeleton_class\n(NNN%sNtR.",  # as the attributes of a class
    ],
)
def test_unpickling_does_not_iterate_or_unpack_a_user_object(template, placeholders):
    pickled = pickle.dumps(_loud(), 2)[2:].removesuffix(b".")
    with pytest.raises(CorruptRecords) as raised:
        loads_untrusted(template % pickled, placeholders=placeholders)
    assert "called a method" not in str(raised.value)


@pytest.mark.parametrize(
    "name", ["str", "int", "list", "tuple", "bytes", "set", "dict", "range", "bytearray"]
)
def test_builtin_constructors_cannot_be_called_on_a_user_object(name):
    pickled = pickle.dumps(_loud(), 2)[2:].removesuffix(b".")
    for argument in (pickled, b"(" + pickled + b"l"):  # itself, and in a list
        try:
            loaded(b"\x80\x02cbuiltins\n" + name.encode() + b"\n" + argument + b"\x85R.")
        except CorruptRecords, UnsafeRecord:
            continue
        assert name in ("list", "tuple", "set"), f"{name} took it"


@dataclass
class TemporaryFile:
    path: str

    def __del__(self):
        self.path.removed()


def test_a_class_with_a_finalizer_needs_trust():
    with pytest.raises(UnsafeRecord, match=r"TemporaryFile.*trusted=True"):
        loaded(b"\x80\x02c" + f"{__name__}\nTemporaryFile\n)\x81.".encode("latin-1"))


@dataclass
class OwnState:
    x: int

    def __setstate__(self, state):
        raise AssertionError("a pickle has called a method")


@dataclass
class OwnWay:
    x: int

    def __reduce__(self):
        return OwnWay, (self.x,)


class Ordinary:
    """Is no data class."""


@pytest.mark.parametrize(
    "value", [OwnState(1), OwnWay(1), Ordinary()], ids=lambda value: type(value).__name__
)
def test_classes_with_custom_pickling_and_ordinary_classes_need_trust(value):
    with pytest.raises(UnsafeRecord, match=f"{type(value).__name__}.*trusted=True"):
        loaded(pickle.dumps(value, 5))


def _shop(monkeypatch, **fields):
    """A module of the program's, with a class of these fields."""
    module: Any = ModuleType("shop")
    module.Sale = make_dataclass("Sale", fields.items())
    module.Sale.__module__ = "shop"
    monkeypatch.setitem(sys.modules, "shop", module)
    return module.Sale


def test_a_class_that_is_not_loaded_is_named_with_its_module(
    monkeypatch,
):
    pickled = pickle.dumps(_shop(monkeypatch, number=int)(7), 5)
    monkeypatch.delitem(sys.modules, "shop")
    with pytest.raises(UnsafeRecord, match=r"shop\.Sale.*import shop before"):
        loaded(pickled)


def test_a_class_with_changed_fields_is_reported(monkeypatch):
    pickled = pickle.dumps(_shop(monkeypatch, number=int, price=float)(7, 1.5), 5)
    _shop(monkeypatch, number=int, total=float)
    with pytest.raises(UnsafeRecord, match=r"shop\.Sale.*number, price.*has number, total"):
        loaded(pickled)


def test_an_unknown_enum_member_is_reported():
    # Until Python 3.11.3 members are written by their names, then by their values.
    pickled = pickle.dumps(Colour.RED, 5).replace(b"K\x01", b"K\x09").replace(b"RED", b"ODD")
    with pytest.raises(UnsafeRecord, match=r"Colour (9|ODD)"):
        loaded(pickled)


def test_a_field_cannot_hide_a_method(monkeypatch):
    """What the program calls stays its own."""
    pickled = pickle.dumps(_loud(), 2).removesuffix(b"b.")
    hiding = pickled + b"X\x06\x00\x00\x00appendK\x01sb."
    with pytest.raises(UnsafeRecord, match="append hides a method"):
        loaded(hiding)
