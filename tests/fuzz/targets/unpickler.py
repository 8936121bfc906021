"""The restricted unpickler builds what pickle builds or raises its own errors, and runs no code."""

import array
import collections
import dataclasses
import datetime as dt
import enum
import io
import ipaddress
import pathlib
import pickle
import re
import sys
import traceback
import types
import uuid
import warnings
from contextlib import suppress
from decimal import Decimal
from fractions import Fraction
from typing import Any, NamedTuple

import cloudpickle

from peerdisco.dataflow.errors import CorruptRecords, UnsafeRecord
from peerdisco.dataflow.values.trust import loads_untrusted
from peerdisco.dataflow.values.unpickler import RestrictedUnpickler
from tests.fuzz.memory import limit_pickle, little_memory

FORBIDDEN_EVENTS = ("os.", "subprocess.", "socket.", "ctypes.", "shutil.", "code.", "function.")
ALLOWED_EVENTS = ("os.listdir", "os.scandir")  # by imports of the allowed libraries
REFUSED = object()

calls = None
"""While a pickle is loaded, what it has done that it must not."""


def trap(*arguments):
    """Stands for any code that the data must not run."""
    if calls is not None:
        calls.append("".join(traceback.format_stack(limit=4)))


def audit(event, arguments):
    if calls is not None and event.startswith(FORBIDDEN_EVENTS) and event not in ALLOWED_EVENTS:
        calls.append(event)


sys.addaudithook(audit)
limit_pickle()


class Plain:
    __init__ = __setstate__ = __call__ = __setitem__ = append = extend = add = trap


@dataclasses.dataclass
class Visit:
    page: Any
    seconds: Any
    __post_init__ = __call__ = __iter__ = __len__ = __index__ = __getitem__ = __setitem__ = trap
    append = extend = get = keys = items = trap


@dataclasses.dataclass(frozen=True, slots=True)
class Point:
    x: Any
    __post_init__ = trap


class Row(NamedTuple):
    key: Any
    value: Any


class Color(enum.Flag):
    RED = 1
    BLUE = 2


class Call:
    """Pickles as a call."""

    def __init__(self, function, *arguments):
        self._reduced = function, arguments

    def __reduce__(self):
        return self._reduced


def plain_values():
    shared = ["twice"]
    return [
        [None, True, 1, -(2**70), 0.5, "\u00e9\ud800", b"\xff", (), (1, 2, 3, 4), shared, shared],
        {"set": {1}, "frozen": frozenset([2]), "array": bytearray(b"ab"), "complex": 1j},
        (range(3), slice(1, 2), Decimal("1.5"), Fraction(1, 3), array.array("i", [1, 2])),
        (collections.OrderedDict(a=1), collections.deque([1], 2), collections.Counter("aab")),
        (collections.defaultdict(list, a=[1]), collections.UserList([1]), KeyError("key")),
        (Decimal, collections.defaultdict(collections.Counter)),
        (dt.datetime(2026, 1, 2, tzinfo=dt.UTC), dt.timedelta(1)),
        (ipaddress.ip_address("192.0.2.1"), pathlib.PurePosixPath("a/b"), uuid.UUID(int=7)),
        (re.compile("a+"), types.SimpleNamespace(a=1)),
        (Visit("/", 1.5), Point(1), Row("a", [1]), Color.RED, Color.RED | Color.BLUE),
    ]


def library_values():
    """As far as the libraries are installed."""
    with suppress(ImportError):
        import numpy as np

        yield np.arange(4).reshape(2, 2), np.float32(1), np.array(["a", None])
        yield np.zeros(2, [("a", "i2"), ("b", "M8[s]")])
        import pandas as pd

        yield pd.Timestamp(0, tz="UTC"), pd.Period("2026-01"), pd.Categorical(["a"])
        yield pd.DataFrame({"a": [1, 2], "b": ["x", None]})


def seeds():
    @dataclasses.dataclass
    class Local:
        field: int

    for value in plain_values():
        for protocol in (0, 2, 5):
            with suppress(TypeError):  # classes with slots need protocol 2
                yield must_load(pickle.dumps(value, protocol))
    for value in library_values():
        yield must_load(pickle.dumps(value, 5))
    for value in (Call(trap, 1), Call(Visit, 1, 2), Call(list, Visit(1, 2)), Plain(), trap):
        yield pickle.dumps(value, 4)
    yield cloudpickle.dumps(Local(1))


def must_load(data):
    assert repr(pickle.loads(data)) == repr(loads_untrusted(data))
    return data


def check(data):
    errors = (UnsafeRecord, CorruptRecords)
    watched(lambda: loads_untrusted(data, placeholders=True), errors)
    loaded = [
        watched(lambda: loads_untrusted(data), errors),
        # Else it gets only what the unpickler in C gives up on.
        watched(lambda: RestrictedUnpickler(io.BytesIO(data)).load(), Exception),
    ]
    for value in loaded:
        if value is not REFUSED and (expected := by_pickle(data)) is not REFUSED:
            assert described(expected) == described(value), (expected, value)


def watched(load, errors):
    global calls
    calls = []
    try:
        with warnings.catch_warnings(action="ignore"):
            return load()
    except errors:
        return REFUSED
    finally:
        seen, calls = calls, None
        assert not seen, seen


class Reference(pickle.Unpickler):
    """Python's own, kept to harmless names, since it runs whatever a mutation has made."""

    NAMES = re.compile(
        r"(builtins|__builtin__) (bytes|bytearray|complex|dict|frozenset|int|list|x?range|set|slice"
        r"|tuple|KeyError)|(array|collections|datetime) [A-Za-z]+|decimal Decimal"
        r"|fractions Fraction|_codecs encode|tests.fuzz.targets.unpickler (Visit|Point|Row|Color)"
    )

    def find_class(self, module, name):
        if not self.NAMES.fullmatch(f"{module} {name}") or name == "namedtuple":
            raise pickle.UnpicklingError(name)
        return super().find_class(module, name)


def by_pickle(data):
    try:
        with warnings.catch_warnings(action="ignore"), little_memory():
            return Reference(io.BytesIO(data)).load()
    except Exception:
        return REFUSED


def described(value, depth=4):
    """What can be compared of a value, which may contain itself or lack fields."""
    if not depth:
        return type(value)
    if isinstance(value, dict):
        return type(value), described(list(value.items()), depth)
    if isinstance(value, set | frozenset):
        return type(value), sorted(repr(described(part, depth - 1)) for part in value)
    if isinstance(value, list | tuple | collections.deque):
        return type(value), [described(part, depth - 1) for part in value]
    try:
        return type(value), repr(value)
    except AttributeError, ValueError, RecursionError:
        return type(value)
