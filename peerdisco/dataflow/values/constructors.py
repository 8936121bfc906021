"""The allow-list of the restricted unpickler.

It provides a safe constructor for each class or function that a pickle may refer to.

A constructor replaces one class or function. Those for the standard library are here, those for
other libraries in modules of their own, and `program_values.py` derives those for the reading
program's classes. A constructor must be harmless for any arguments: it may fail or waste memory,
but it neither runs code that the data chooses nor has side effects.

See also `unpickler.py`, which calls them.
"""

import array
import collections
import re
import types
import uuid
import zoneinfo
from _compat_pickle import IMPORT_MAPPING, NAME_MAPPING
from collections.abc import Callable
from decimal import Decimal
from enum import EnumType, Flag
from fractions import Fraction
from importlib import import_module
from typing import Any, NamedTuple

from peerdisco.dataflow.errors import TRUST_HINT, UnsafeRecord
from peerdisco.program import cloudpickle_internals as internals
from peerdisco.program.windows import load_client_path, load_node_path
from peerdisco_common.local_paths import is_windows

SAFE_CLASSES = frozenset(
    [
        ("builtins", "bool"),
        ("builtins", "bytearray"),
        ("builtins", "bytes"),
        ("builtins", "complex"),
        ("builtins", "dict"),
        ("builtins", "float"),
        ("builtins", "frozenset"),
        ("builtins", "int"),
        ("builtins", "list"),
        ("builtins", "range"),
        ("builtins", "set"),
        ("builtins", "slice"),
        ("builtins", "str"),
        ("builtins", "tuple"),
        ("collections", "OrderedDict"),
        ("collections", "defaultdict"),
        ("collections", "deque"),
        ("datetime", "date"),
        ("datetime", "datetime"),
        ("datetime", "time"),
        ("datetime", "timedelta"),
        ("datetime", "timezone"),
    ]
)
"""Classes that any stream may name as they are; all are immutable."""

CALL_ONLY = frozenset(
    [
        ("collections", "Counter"),
        ("decimal", "Decimal"),
        ("fractions", "Fraction"),
        ("ipaddress", "IPv4Address"),
        ("ipaddress", "IPv4Interface"),
        ("ipaddress", "IPv4Network"),
        ("ipaddress", "IPv6Address"),
        ("ipaddress", "IPv6Interface"),
        ("ipaddress", "IPv6Network"),
        ("pathlib", "WindowsPath" if is_windows() else "PosixPath"),
        ("pathlib", "PurePosixPath"),
        ("pathlib", "PureWindowsPath"),
        ("time", "struct_time"),
    ]
)
"""Classes that a pickle may call, but whose attributes it may not reach."""

_LIBRARIES = {
    "dateutil": "dateutil_values",
    "numpy": "numpy_values",
    "pandas": "pandas_values",
    "pyarrow": "arrow_values",
    "pytz": "pytz_values",
}
"""Which module has the constructors for a library's values."""


class Constructor(NamedTuple):
    """How a class or function that a pickle names may be used.

    Attributes:
        call: Builds an object from arguments; None if the name may not be called.
        value: What the name stands for where it is not called, as in a tuple; None for functions.
        fill: Applies the separately pickled state to an object that `call` built, at most once.
        takes_objects: Whether `call` may get objects of the program's classes. A function that
            converts or inspects its arguments would run their methods.
    """

    call: Callable[..., Any] | None = None
    value: Any = None
    fill: Callable[[Any, Any], None] | None = None
    takes_objects: bool = False


_PATHS_OF_OTHER_SYSTEMS = {
    ("pathlib", "PosixPath"): Constructor(load_node_path),
    ("peerdisco", "load_client_path"): Constructor(load_client_path),
}


def known_name(module: str, name: str) -> tuple[str, str]:
    """Normalise a pickled name to (top-level package, name), since submodules move.

    Old protocols use the names of Python 2.
    """
    moved = IMPORT_MAPPING.get(module, module), name
    module, name = NAME_MAPPING.get((module, name), moved)
    return module.partition(".")[0], name


def find_constructor(module: str, name: str) -> Constructor | None:
    """Return the safe constructor for a pickled name, or None if there is none.

    Raises UnsafeRecord where the library is not installed.
    """
    package, name = known_name(module, name)
    if package in _LIBRARIES:
        return _find_in_library(package, name)
    if (package, name) in SAFE_CLASSES | CALL_ONLY:
        kind = getattr(import_module(package), name)
        if kind is collections.defaultdict:
            return Constructor(_default_dict, kind, takes_objects=True)
        if kind in _COLLECTIONS:
            return Constructor(_collector(kind), kind, takes_objects=True)
        return Constructor(kind, kind)
    if package == "builtins":
        return _find_builtin(name)
    return _STANDARD.get((package, name)) or _PATHS_OF_OTHER_SYSTEMS.get((package, name))


def _find_in_library(package: str, name: str) -> Constructor | None:
    try:
        import_module(package)
    except ImportError as error:
        raise UnsafeRecord(
            f"the records contain values of {package}, which is not installed: install "
            f"it, as with `pip install {package}`"
        ) from error
    constructors: dict[str, Constructor] = import_module(
        f"{__package__}.{_LIBRARIES[package]}"
    ).CONSTRUCTORS
    return constructors.get(name)


def _find_builtin(name: str) -> Constructor | None:
    value = getattr(import_module("builtins"), name, None)
    if value is Ellipsis or value is NotImplemented:
        return Constructor(value=value)
    if isinstance(value, type) and issubclass(value, BaseException):
        return Constructor(value, value, _set_attributes, takes_objects=True)
    return Constructor(_attribute) if value is getattr else None


_COLLECTIONS: tuple[Any, ...] = (
    *(dict, frozenset, list, set, tuple),
    *(collections.OrderedDict, collections.deque, collections.Counter),
)
_FACTORIES = (
    *_COLLECTIONS,
    *(bool, bytearray, bytes, complex, float, int, str, Decimal, Fraction, None),
)
_PARTS = (*_COLLECTIONS, int, type(None))


def _collector(kind: Any) -> Callable[..., Any]:
    """Return a constructor that builds a collection only from other plain collections."""

    def collect(*parts: Any) -> Any:
        if not all(type(part) in _PARTS for part in parts):
            raise TypeError(f"a {kind.__qualname__} can only be built from a collection")
        return kind(*parts)

    return collect


def _default_dict(factory: Any = None) -> Any:
    if not any(factory is allowed for allowed in _FACTORIES):
        raise UnsafeRecord(
            "the records contain a defaultdict with a function of the program: yield a "
            f"dict instead, or {TRUST_HINT}"
        )
    return collections.defaultdict(factory)


def _set_attributes(value: Any, state: dict[str, Any]) -> None:
    vars(value).update(state)


def _holder(kind: Any, attribute: str) -> Constructor:
    """Return the constructor for a wrapper class whose whole state is a single attribute."""

    def fill(value: Any, state: dict[str, Any]) -> None:
        vars(value)[attribute] = state[attribute]

    return Constructor(lambda *_: object.__new__(kind), kind, fill, takes_objects=True)


def _attribute(owner: Any, name: str) -> Constructor:
    """A safe replacement for `getattr` in pickles.

    Pickles use `getattr` to find time zones and, before Python 3.11.3, enum members.
    """
    if isinstance(owner, EnumType):
        if (member := owner.__members__.get(name)) is not None:
            return Constructor(value=member)
        raise UnsafeRecord(
            f"the records contain the {owner.__qualname__} {name}, which this program "
            f"does not define: read them with the version of {owner.__qualname__} that "
            "wrote them"
        )
    if owner is not zoneinfo.ZoneInfo or name != "_unpickle":
        raise UnsafeRecord(
            f"the records contain {name} of {owner!r:.100}, which is not plain data and cannot be "
            "loaded safely"
        )
    return Constructor(_zone)


def _zone(key: str, is_shared: int) -> zoneinfo.ZoneInfo:
    try:
        return zoneinfo.ZoneInfo(key) if is_shared else zoneinfo.ZoneInfo.no_cache(key)
    except zoneinfo.ZoneInfoNotFoundError:
        raise unknown_zone(key) from None


def unknown_zone(key: str) -> UnsafeRecord:
    """Return the error for a time zone that this machine does not know."""
    return UnsafeRecord(
        f"the records contain times in the zone {key}, which this machine does not know: "
        "install the time zone data, as with `pip install tzdata`"
    )


def _set_uuid(value: uuid.UUID, state: dict[str, Any]) -> None:
    # The public constructor validates the number, and yields a well-formed state.
    safe = uuid.SafeUUID(state.get("is_safe"))
    value.__setstate__(uuid.UUID(int=state["int"], is_safe=safe).__getstate__())  # type: ignore[attr-defined]


def _pattern(pattern: str | bytes, flags: int) -> re.Pattern[Any]:
    return re.compile(pattern, flags & ~re.DEBUG)  # DEBUG would print


def _encoded(text: str, encoding: str) -> bytes:
    """Rebuild bytes, which old pickle protocols write as Latin-1 text."""
    if encoding != "latin1":
        raise ValueError(f"bytes written as {encoding}")
    return text.encode(encoding)


def _generic(owner: Any, parameters: Any) -> Any:
    """Rebuild a generic alias such as `Box[int]`, which its instances refer to when pickled."""
    if not isinstance(owner, type):
        raise TypeError(f"{owner!r:.100} has no parameters")
    return types.GenericAlias(owner, parameters)


def _union(left: Any, right: Any) -> Any:
    """Combine enum flags, which Python before 3.11.3 pickles as `left | right`."""
    kind = type(left)
    if not isinstance(left, Flag) or "_missing_" in vars(kind):
        raise UnsafeRecord(
            f"the records contain {left!r:.100} | {right!r:.100}, which is not plain data and "
            "cannot be loaded safely"
        )
    return kind(left._value_ | (right._value_ if isinstance(right, Flag) else int(right)))


_make_array: Any = array.array("b").__reduce_ex__(3)[0]

_STANDARD: dict[tuple[str, str], Constructor] = {
    ("_codecs", "encode"): Constructor(_encoded),
    ("_operator", "or_"): Constructor(_union, takes_objects=True),
    ("_operator", "getitem"): Constructor(_generic, takes_objects=True),
    ("array", "_array_reconstructor"): Constructor(_make_array),
    ("array", "array"): Constructor(array.array, array.array),
    ("cloudpickle", internals.FIND_BUILTIN_TYPE): Constructor(
        lambda name: find_constructor("types", name)
    ),
    ("collections", "ChainMap"): _holder(collections.ChainMap, "maps"),
    ("collections", "UserDict"): _holder(collections.UserDict, "data"),
    ("collections", "UserList"): _holder(collections.UserList, "data"),
    ("collections", "UserString"): _holder(collections.UserString, "data"),
    ("re", "_compile"): Constructor(_pattern),
    ("types", "GenericAlias"): Constructor(_generic, types.GenericAlias),
    ("types", "SimpleNamespace"): Constructor(
        types.SimpleNamespace, types.SimpleNamespace, _set_attributes
    ),
    ("uuid", "UUID"): Constructor(lambda: object.__new__(uuid.UUID), uuid.UUID, _set_uuid),
    ("zoneinfo", "ZoneInfo"): Constructor(value=zoneinfo.ZoneInfo),
}
