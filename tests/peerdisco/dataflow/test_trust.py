"""Reading a stranger's records never runs the stranger's code."""

import collections
import datetime as dt
import decimal
import fractions
import importlib
import io
import ipaddress
import os
import pickle
import tracemalloc
from typing import Any

import pytest

from peerdisco.dataflow.errors import BadRecord, CorruptRecords, UnsafeRecord
from peerdisco.dataflow.values.constructors import SAFE_CLASSES
from peerdisco.dataflow.values.trust import loads_trusted, loads_untrusted

pytestmark = pytest.mark.quick

UTC = dt.UTC
HARMLESS: list[Any] = [
    {"a": [1, 2.5, None, True, b"x", ("t",)]},
    {1, 2},
    frozenset([3]),
    bytearray(b"xy"),
    1 + 2j,
    range(3),
    slice(1, 2),
    dt.datetime(2026, 1, 2, 3, 4, tzinfo=UTC),
    dt.datetime(2026, 1, 2, tzinfo=dt.timezone(dt.timedelta(hours=2))),
    dt.date(2026, 1, 2),
    dt.time(1, 2),
    dt.timedelta(3),
    decimal.Decimal("1.50"),
    fractions.Fraction(1, 3),
    collections.Counter("aab"),
    collections.OrderedDict(b=1, a=2),
    collections.defaultdict(list, {"a": [1]}),
    collections.deque([1, 2], maxlen=3),
    ipaddress.IPv4Address("10.0.0.1"),
    ipaddress.IPv6Address("::1"),
]


@pytest.mark.parametrize("value", HARMLESS, ids=lambda value: type(value).__name__)
def test_harmless_values_are_rebuilt_without_trust(value):
    rebuilt = loads_untrusted(pickle.dumps(value, 5))
    assert (value, type(value)) == (rebuilt, type(rebuilt))


@pytest.mark.parametrize("kind", [decimal.Decimal, collections.Counter])
def test_a_safe_class_can_be_unpickled_as_a_value(kind):
    assert [kind(), kind] == loads_untrusted(pickle.dumps([kind(), kind], 5))
    counters = loads_untrusted(pickle.dumps(collections.defaultdict(kind), 5))
    assert kind is counters.default_factory


def test_a_bytearray_takes_no_more_memory_than_its_pickle_has():
    claim = pickle.BYTEARRAY8 + (100 << 20).to_bytes(8, "little")
    tracemalloc.start()
    try:
        with pytest.raises(CorruptRecords):
            loads_untrusted(b"cuuid\nUUID\n" + claim + b"ab.")
        assert tracemalloc.get_traced_memory()[1] < 50 << 20
    finally:
        tracemalloc.stop()


class Evil:
    def __reduce__(self):
        return os.system, ("true",)


def test_an_unsafe_callable_is_named_in_the_error_with_advice():
    name = f"{os.system.__module__}.system"
    with pytest.raises(UnsafeRecord, match=rf"{name}.*trusted=True"):
        loads_untrusted(pickle.dumps(Evil(), 5))


@pytest.mark.parametrize("name", ["getattr", "eval", "__import__", "open", "type", "object"])
def test_dangerous_builtins_are_refused(name):
    with pytest.raises(UnsafeRecord):
        loads_untrusted(b"\x80\x05cbuiltins\n" + name.encode() + b"\n.")


@pytest.mark.parametrize(
    "name",
    [
        *("functools partial", "functools reduce", "operator attrgetter", "operator methodcaller"),
        *("_operator itemgetter", "_operator call", "types FunctionType", "types CodeType"),
        *("importlib import_module", "codecs decode", "runpy run_path", "copyreg __newobj__"),
        *("numpy load", "numpy fromfile", "numpy.ma.core _mareconstruct", "pandas read_pickle"),
        *("io open", "pathlib Path.read_text", "subprocess Popen", "weakref finalize"),
        *("cloudpickle.cloudpickle _make_function", "cloudpickle.cloudpickle subimport"),
        *("zoneinfo ZoneInfo.from_file", "collections abc", "datetime sys", "uuid os.system"),
    ],
)
def test_callables_that_could_run_code_are_refused(name):
    """Neither to call what may run some, nor to get hold of it."""
    named = b"\x80\x04\x8c%c%b\x8c%c%b\x93" % (
        *(len(name.split()[0]), name.split()[0].encode()),
        *(len(name.split()[1]), name.split()[1].encode()),
    )
    for orders in (
        b"",
        b")R",
        b"X\x01\x00\x00\x00a\x85R",
        b")\x81",
        b"}b",
        b"\x85",
        b"]\x94h\x00e",
    ):
        with pytest.raises((UnsafeRecord, CorruptRecords)):
            loads_untrusted(named + orders + b".")


def test_getattr_in_a_pickle_is_refused_except_for_time_zones():
    for owner, name in [("datetime\ndatetime", "now"), ("uuid\nUUID", "__init__")]:
        with pytest.raises(UnsafeRecord, match=f"{name} of"):
            loads_untrusted(f"cbuiltins\ngetattr\n(c{owner}\nS'{name}'\ntR.".encode())


def test_functions_are_refused_as_values():
    """Not even those that rebuilding needs."""
    for orders in (b".", b"\x85.", b"q\x000h\x00."):
        with pytest.raises(UnsafeRecord, match="function"):
            loads_untrusted(b"\x80\x02cre\n_compile\n" + orders)


def test_dotted_names_do_not_reach_into_allowed_classes():
    dotted = pickle.PROTO + b"\x05\x8c\x08builtins\x8c\x0cint.__init__\x93."
    with pytest.raises(UnsafeRecord):
        loads_untrusted(dotted)


def test_every_allowed_class_is_immutable():
    for module, name in sorted(SAFE_CLASSES):
        with pytest.raises(TypeError):
            getattr(importlib.import_module(module), name).planted = 1


def test_a_stream_cannot_change_a_class_written_in_python():
    # BUILD with a slot state: setattr(Fraction, "planted", 1), if it got hold of Fraction.
    plant = b"\x80\x05cfractions\nFraction\n(N}X\x07\x00\x00\x00plantedK\x01stb."
    with pytest.raises(CorruptRecords):
        loads_untrusted(plant)
    assert not hasattr(fractions.Fraction, "planted")


def test_invalid_pickles_raise_corrupt_records_or_bad_record_when_trusted():
    with pytest.raises(CorruptRecords):
        loads_untrusted(b"nonsense")
    with pytest.raises(BadRecord, match="cannot unpickle"):
        loads_trusted(b"\x80\x05cno_such_module\nThing\n.")


def test_trusted_records_may_be_anything():
    assert io.BytesIO is loads_trusted(pickle.dumps(io.BytesIO))
