"""Unpickles records, with or without trust.

A pickle is a program. Workers run the user's code anyway and load everything. A client that reads
results should not have to trust every node of a cluster, so `loads_untrusted` builds only plain
data, and refuses everything else by name.

It uses two unpicklers. Python's own, in C, may load a few classes of the standard library. Of those
written in Python it gets only the constructor: a pickle may call that, but cannot change the
attributes of the class. The classes that it gets directly are immutable (tested), so a pickle has
no lasting side effects, though it can waste memory. A pickle that names anything else falls back to
`unpickler.py`.
"""

import io
import pickle
import sys
from collections.abc import Callable
from importlib import import_module
from typing import Any

from peerdisco.dataflow.errors import BadRecord, CorruptRecords, UnsafeRecord
from peerdisco.dataflow.values.constructors import CALL_ONLY, SAFE_CLASSES, known_name
from peerdisco.program import class_ids
from peerdisco.program.stored_code import CheckingUnpickler


def loads_trusted(data: bytes) -> object:
    """Unpickle any object, running whatever code the pickle contains.

    Raises BadRecord on failure. The bytes have passed their checksum, so a user's class is at
    fault.
    """
    try:
        return class_ids.loads(data)
    except Exception as error:
        reason = f"{type(error).__name__}: {error}"
        raise BadRecord(f"cannot unpickle a record ({reason})") from error


def loads_untrusted(data: bytes, *, placeholders: bool = False) -> object:
    """Unpickle plain data only.

    Other objects raise UnsafeRecord, unless `placeholders` replace them. Malformed data raises
    CorruptRecords.
    """
    return unpickler(io.BytesIO(data), trusted=False, placeholders=placeholders)()


def unpickler(
    file: io.BytesIO, *, trusted: bool, placeholders: bool = False, **options: Any
) -> Callable[[], object]:
    """Return a function that loads a file's next pickle, as `loads_trusted` or `loads_untrusted`.

    The options are those of `pickle.Unpickler` for strings of Python 2.
    """
    loader: Any = (CheckingUnpickler if trusted else _Unpickler)(file, **options)
    failure = BadRecord if trusted else CorruptRecords

    def load() -> object:
        start = file.tell()
        try:
            if (value := _try_load(loader)) is _NEEDS_FALLBACK:
                from peerdisco.dataflow.values.unpickler import RestrictedUnpickler

                file.seek(start)
                value = RestrictedUnpickler(file, placeholders=placeholders, **options).load()
        except UnsafeRecord:
            raise
        except Exception as error:
            raise failure(f"cannot unpickle a record: {error}") from error
        return value

    return load


def _try_load(loader: Any) -> object:
    try:
        return loader.load()
    except _NeedsFallback:
        return _NEEDS_FALLBACK


_NEEDS_FALLBACK = object()


class _NeedsFallback(Exception):
    """The pickle names something that the C unpickler may not load."""


class _Unpickler(pickle.Unpickler):
    def __init__(self, file: io.BytesIO, **options: Any) -> None:
        super().__init__(file, **options)
        self._constructors: list[object] = []

    def load(self) -> Any:
        value = super().load()
        if self._constructors:
            # A constructor that the value still refers to was not called, but used as the class.
            self.memo.clear()
            self._constructors.append(object())
            *counts, unused = map(sys.getrefcount, self._constructors)
            self._constructors.clear()
            if max(counts) > unused:
                raise _NeedsFallback
        return value

    def find_class(self, module_name: str, global_name: str, /) -> Any:
        name = known_name(module_name, global_name)
        if name in SAFE_CLASSES:
            return getattr(import_module(name[0]), name[1])
        if name in CALL_ONLY:
            # The bound slot `type.__call__` constructs, but has no attributes to write to.
            self._constructors.append(getattr(import_module(name[0]), name[1]).__call__)
            return self._constructors[-1]
        raise _NeedsFallback
