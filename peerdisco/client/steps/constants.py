"""Finds the strings, numbers and times in a job's functions and options.

If a restarted program makes another request, the error uses them to name the value that differs.

Requests are compared by their hashes (`../jobs/job_requests.py`). Constants only explain, so the
list may be incomplete.
"""

import dataclasses
import datetime as dt
import functools
import sys
from collections import deque
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from decimal import Decimal
from itertools import islice, takewhile
from pathlib import PurePath
from types import FunctionType, MethodType, SimpleNamespace
from typing import Any, NamedTuple
from uuid import UUID

from peerdisco.client.steps.current import Attempt
from peerdisco.program.bytecode import variables
from peerdisco.spec.reports.masking import Mask

VISITS_MAX = 10_000
MEMBERS_MAX = 500
"""How many members of one container, or rows of one table, are visited."""
CHARACTERS_MAX = 4000
"""How much of one constant is kept."""
ALL_CHARACTERS_MAX = 1 << 20
NAMES_SHOWN_MAX = 2
DIFFERENCES_SHOWN_MAX = 3
CONTEXT_CHARACTERS = 40
"""How much of two long constants is shown before and after their first difference."""

ITEMS = "items"
"""The name of a map's items. Only there does the path of the run's folder count as a difference."""

_SCALARS = (type(None), int, float, str, Decimal, dt.date, dt.time, dt.timedelta, UUID, PurePath)
_OUR_PLANS = ("peerdisco.dataset", "peerdisco.functions", "peerdisco.client.submitting")
"""The packages whose objects hold the values that a user has passed to peerdisco."""
_OURS = "."
"""Precedes the attributes of those objects in a path, because they mean little to a user."""

Path = tuple[str | int, ...]
Texts = tuple[tuple[Path, str], ...]
"""Constants as they are stored in the journal."""


class Constant(NamedTuple):
    """A scalar value inside a job, with the path by which it is reached.

    The path consists of variable names, attributes, keys and indexes.
    """

    path: Path
    value: Any


class PartsWithConstants(dict[str, str]):
    """A summary of each part of a request, which also keeps the original values."""

    def __init__(self, parts: Mapping[str, str], values: Mapping[str, Any]) -> None:
        super().__init__(parts)
        self.described = values


def find_constants(values: Mapping[str, Any], attempt: Attempt) -> list[Constant]:
    """Return the constants within named values. Those that are nested less deeply come first."""
    found = []
    waiting: deque[tuple[Path, Any]] = deque(((name,), value) for name, value in values.items())
    visited: dict[int, Any] = {}
    room = VISITS_MAX
    while waiting:
        path, value = waiting.popleft()
        if isinstance(value, _SCALARS):
            found.append(Constant(path, value))
        elif id(value) not in visited:
            visited[id(value)] = value
            with suppress(Exception):  # The user's objects may raise anything.
                members = list(islice(_list_members(value, attempt), min(room, MEMBERS_MAX)))
                room -= len(members)
                waiting += (((*path, key), member) for key, member in members)
    return found


def _list_members(value: Any, attempt: Attempt) -> Iterable[tuple[str | int, Any]]:
    kind = type(value)
    library = str(kind.__module__).partition(".")[0]
    if isinstance(value, Mapping):
        keys = (key if type(key) is str else index for index, key in enumerate(value))
        return zip(keys, value.values(), strict=False)
    if isinstance(value, tuple) and hasattr(value, "_fields"):
        return zip(value._fields, value, strict=False)
    if isinstance(value, list | tuple):
        return enumerate(value)
    if isinstance(value, functools.partial):
        return [(0, value.func), *enumerate(value.args, 1), *value.keywords.items()]
    if isinstance(value, MethodType):
        return enumerate([value.__func__, value.__self__])
    if isinstance(value, FunctionType):
        return _list_variables(value) if _is_visited(value, attempt) else ()
    if library == "pyarrow" and hasattr(value, "to_pydict"):
        return list(value.slice(0, MEMBERS_MAX).to_pydict().items())
    if library == "pandas" and hasattr(value, "columns"):
        return _list_members(value.head(MEMBERS_MAX).to_dict("list"), attempt)
    if isinstance(value, type) or kind.__name__ == "module":
        is_own = _is_own(getattr(value, "__module__", value.__name__), attempt)
        return _list_attributes(value) if is_own else ()
    if str(kind.__module__).startswith(_OUR_PLANS):
        # A binding only repeats the expressions of its step within a long statement.
        return (
            (_OURS + str(name), one) for name, one in _list_attributes(value) if name != "binding"
        )
    if kind is SimpleNamespace or library == "argparse" or _is_own(kind.__module__, attempt):
        return _list_attributes(value)
    return ()


def _list_variables(function: FunctionType) -> Iterator[tuple[str | int, Any]]:
    for label, value in variables(function):
        yield label.rpartition(" ")[2].strip("'"), value
    names = function.__code__.co_varnames[: function.__code__.co_argcount]
    yield from zip(reversed(names), reversed(function.__defaults__ or ()), strict=False)
    yield from (function.__kwdefaults__ or {}).items()


def _list_attributes(value: Any) -> Iterator[tuple[str | int, Any]]:
    names = list(getattr(value, "__dict__", ()))
    if not names and dataclasses.is_dataclass(value):
        names = [field.name for field in dataclasses.fields(value)]
    if hasattr(value, "_run_arguments"):  # The tasks of a `Job` subclass do not see its name.
        names = [name for name in names if name != "name" and not name.startswith("_")]
    return ((name, getattr(value, name)) for name in names if not name.startswith("__"))


def _is_visited(definition: Any, attempt: Attempt) -> bool:
    module = str(definition.__module__)
    return module.startswith(_OUR_PLANS) or _is_own(module, attempt)


def _is_own(module: str, attempt: Attempt) -> bool:
    return str(getattr(sys.modules.get(module), "__file__", "")).startswith(attempt.folder)


def to_texts(constants: Iterable[Constant], attempt: Attempt) -> Texts:
    """Convert constants to strings for storing and comparing, with secrets removed."""
    texts = []
    room = ALL_CHARACTERS_MAX
    for path, value in constants:
        with suppress(ValueError):  # An integer may be too long to print.
            text = repr(value[:CHARACTERS_MAX]) if isinstance(value, str) else str(value)
            if path[0] != ITEMS:
                text = text.replace(attempt.folder, "<the run's folder>")
            keys = (_printable(key) if isinstance(key, str) else key for key in path)
            texts.append((tuple(keys), _printable(text)))
            room -= len(text)
        if room <= 0:
            break
    return tuple(texts)


def _printable(text: str) -> str:
    return Mask.current.apply(text[:CHARACTERS_MAX].encode(errors="backslashreplace").decode())


def _name_constant(path: Path) -> str:
    """Format the end of the path that leads to a constant, such as `settings.started`."""
    names = [key for key in path if isinstance(key, str) and key != f"{_OURS}text"]
    own = list(takewhile(lambda name: not name.startswith(_OURS), reversed(names)))
    if not own:
        return f"the query's {names[-1].lstrip(_OURS)}"
    index = f"[{path[-1]}]" if isinstance(path[-1], int) else ""
    return ".".join(reversed(own[:NAMES_SHOWN_MAX])) + index


def find_differences(before: Texts, now: Texts) -> list[tuple[str, str, str]]:
    """Return the name and both values of the first few constants that differ."""
    earlier = dict(before)
    differences: dict[tuple[str, str], str] = {}
    for path, text in now:
        old = earlier.get(path, text)
        if old != text and len(differences) < DIFFERENCES_SHOWN_MAX:
            equal = takewhile(lambda pair: pair[0] == pair[1], zip(old, text, strict=False))
            start = max(0, len(list(equal)) - CONTEXT_CHARACTERS)
            differences.setdefault(
                (_excerpt(old, start), _excerpt(text, start)), _name_constant(path)
            )
    return [(name, old, new) for (old, new), name in differences.items()]


def _excerpt(text: str, start: int) -> str:
    end = start + 2 * CONTEXT_CHARACTERS
    return f"{'...' if start else ''}{text[start:end]}{'...' if end < len(text) else ''}"
