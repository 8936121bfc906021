"""Rebuilding pickled columns, with and without trust.

A pickle is a program. Workers run the user's code anyway and load all of it; a client that reads
results should not have to trust every node of a cluster, so `loads_untrusted` rebuilds only what
holds data, and refuses all else by name.

Two machines do that. Python's own one, in C, is handed a few classes of the standard library.
Those written in Python it gets as their constructor only: a pickle may call it, but has no object
whose attributes it could change. Classes that are handed out as such are immutable (tested), so
nothing a stream does can outlive the value it builds. It can still waste memory. Whatever names
more is rebuilt by the machine in `unpickler.py`.
"""

from __future__ import annotations

import io
import pickle
from collections.abc import Callable
from importlib import import_module
from typing import Any

from peerdisco.dataflow.errors import BadRecord, CorruptRecords, UnsafeRecord
from peerdisco.dataflow.values.constructors import CALL_ONLY, SAFE_CLASSES, known_name


def loads_trusted(data: bytes) -> object:
    """Rebuild anything, running whatever code the pickle asks for.

    The bytes passed their checksum, so what fails here is a class of the user's: BadRecord.
    """
    try:
        return pickle.loads(data)  # noqa: S301 - only workers come here, which run user code anyway
    except Exception as error:
        reason = f"{type(error).__name__}: {error}"
        raise BadRecord(f"cannot unpickle a record ({reason})") from error


def loads_untrusted(data: bytes, *, placeholders: bool = False) -> object:
    """Rebuild values that only hold data.

    Raises UnsafeRecord for others, unless they are to be portrayed, and CorruptRecords for
    nonsense.
    """
    return unpickler(io.BytesIO(data), trusted=False, placeholders=placeholders)()


def unpickler(
    file: io.BytesIO, *, trusted: bool, placeholders: bool = False, **options: Any
) -> Callable[[], object]:
    """A function that rebuilds the next of several pickles in a file, and fails like the others.

    The options are those of `pickle.Unpickler` for strings of Python 2.
    """
    loader: Any = (pickle.Unpickler if trusted else _Unpickler)(file, **options)
    failure = BadRecord if trusted else CorruptRecords

    def load() -> object:
        start = file.tell()
        try:
            if (value := _tried(loader)) is _MORE_IS_NEEDED:
                from peerdisco.dataflow.values.unpickler import RestrictedUnpickler

                file.seek(start)
                value = RestrictedUnpickler(file, placeholders=placeholders, **options).load()
        except UnsafeRecord:
            raise
        except Exception as error:
            raise failure(f"cannot unpickle a record: {error}") from error
        return value

    return load


def _tried(loader: Any) -> object:
    try:
        return loader.load()
    except _MoreIsNeeded:
        return _MORE_IS_NEEDED


_MORE_IS_NEEDED = object()


class _MoreIsNeeded(Exception):
    """The pickle names what this machine is not given."""


class _Unpickler(pickle.Unpickler):
    def find_class(self, module_name: str, global_name: str, /) -> Any:
        name = known_name(module_name, global_name)
        if name in SAFE_CLASSES:
            return getattr(import_module(name[0]), name[1])
        if name in CALL_ONLY:
            # The bound slot `type.__call__` constructs, but has no attributes to write to.
            return getattr(import_module(name[0]), name[1]).__call__
        raise _MoreIsNeeded
