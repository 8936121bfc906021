"""Assigns keys to partitions for jobs of wire version 1.

The key encoding must never change, not even by one byte. Pure: it does no I/O and reads no clock.

During an upgrade, nodes of different versions work on one such job. It separates some equal keys,
such as one instant in two time zones; `keys.py` fixes that for later wire versions. Delete this
file when no node of version 1 can join a cluster any more.
"""

from __future__ import annotations

import io
import pickle
from dataclasses import fields, is_dataclass
from enum import Enum
from numbers import Number
from typing import Any
from uuid import UUID
from weakref import WeakKeyDictionary

from peerdisco.dataflow.errors import BadRecord
from peerdisco.dataflow.values.own_modules import own_modules


def key_bytes(key: Any) -> bytes:
    """Encode a key as wire version 1 does. Raises BadRecord if it has no stable encoding."""
    try:
        encoded = _value_bytes(key)
        return _object_bytes(key) if encoded is None else encoded
    except BadRecord:
        raise  # It names the part that has no encoding.
    except Exception as error:
        raise BadRecord(
            f"keys of type {type(key).__qualname__} have no stable encoding ({error}): "
            "give the job a partition function"
        ) from error


def _value_bytes(key: Any) -> bytes | None:
    """Encode a value whose type has a known equality; None for any other object."""
    if isinstance(key, str):
        return key.encode("utf-8", "surrogatepass")
    if isinstance(key, bytes | bytearray):
        return bytes(key)
    if key is None:
        return b"\x00none"
    if isinstance(key, Number):
        return _number_bytes(key)
    return _compound_bytes(key)


def _number_bytes(key: Number) -> bytes:
    # Hashes of numbers are not salted, and equal numbers of any type have equal hashes. A value
    # that is not equal to itself (nan) hashes by identity, which means nothing elsewhere.
    stable = hash(key) if key == key else 0
    return b"\x00n%d" % stable


def _compound_bytes(key: Any) -> bytes | None:
    if isinstance(key, tuple | list):
        return b"\x00t" + b"".join(map(_framed, key))
    if isinstance(key, set | frozenset):
        return b"\x00s" + b"".join(sorted(map(_framed, key)))
    if isinstance(key, dict):
        return b"\x00d" + b"".join(sorted(map(_framed, key.items())))
    names = _compared_fields(type(key))
    if names is not None:
        parts = [type(key).__qualname__, *(getattr(key, name) for name in names)]
        return b"\x00o" + b"".join(map(_framed, parts))
    if isinstance(key, type):
        return None if _has_module(key) else _name_bytes(key)
    if isinstance(key, Enum) and _has_module(type(key)):
        return pickle.dumps(key, 5)
    return _plain_bytes(key)


def _has_module(kind: type) -> bool:
    """Return True if pickle can find a class by name, and it is not from the job's own program."""
    if kind.__module__ in own_modules():
        return False  # Workers of version 1 do not have the program's modules.
    try:
        pickle.dumps(kind, 5)
    except (pickle.PicklingError, AttributeError):
        return False
    return True


def _name_bytes(kind: type) -> bytes:
    return b"\x00c" + b"".join(map(_framed, (kind.__module__, kind.__qualname__)))


_PLAIN_MODULES = frozenset({"datetime", "ipaddress", "pathlib", "uuid"})
"""Modules whose objects plain pickle encodes well enough for a key."""


def _plain_bytes(key: Any) -> bytes | None:
    """Encode a date, path, UUID or the like, without the state that comparisons ignore."""
    module = type(key).__module__.partition(".")[0]
    if module not in _PLAIN_MODULES:
        return None
    if module == "pathlib":
        return b"\x00p" + key_bytes(str(key))  # its pickle may have the joined pieces
    if isinstance(key, UUID):
        key = UUID(int=key.int)  # drops `is_safe`
    elif getattr(key, "fold", 0):
        key = key.replace(fold=0)
    return pickle.dumps(key, 5)


_FIELDS: WeakKeyDictionary[type, tuple[str, ...] | None] = WeakKeyDictionary()
"""A weak cache: each task brings its own classes, which must be freed."""


def _compared_fields(kind: type) -> tuple[str, ...] | None:
    if kind not in _FIELDS:
        _FIELDS[kind] = _find_compared_fields(kind)
    return _FIELDS[kind]


def _find_compared_fields(kind: type) -> tuple[str, ...] | None:
    """Return the names of the fields that a dataclass's generated `__eq__` compares.

    Return None for other classes, and for a dataclass with a handwritten `__eq__`.
    """
    owner = next(base for base in kind.__mro__ if "__eq__" in vars(base))
    code = getattr(owner.__eq__, "__code__", None)
    # Only this name distinguishes a generated method from a handwritten one.
    if code is None or not code.co_qualname.startswith("__create_fn__") or not is_dataclass(owner):
        return None
    return tuple(field.name for field in fields(owner) if field.compare)


def _object_bytes(key: object) -> bytes:
    buffer = io.BytesIO()
    pickler = _ObjectPickler(buffer, 5)
    # Disable the memo, or an object that holds one string twice would differ from an equal one that
    # holds two equal strings.
    pickler.fast = True
    pickler.dump(key)
    return buffer.getvalue()


class _ObjectPickler(pickle.Pickler):
    """Pickles an object so that equal values produce equal bytes.

    The result is never unpickled.
    """

    def persistent_id(self, part: object) -> bytes | None:
        """Return a canonical encoding for objects whose equal values may pickle differently."""
        return _value_bytes(part)


def _framed(element: Any) -> bytes:
    encoded = key_bytes(element)
    return b"%d:%d:" % (_kind(element), len(encoded)) + encoded


def _kind(element: Any) -> int:
    """Return a tag that distinguishes strings (1) and bytes (2) from other elements (0)."""
    return 1 if isinstance(element, str) else 2 if isinstance(element, bytes | bytearray) else 0
