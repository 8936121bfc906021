"""Pickles a job's functions with what they need, but do not refer to.

These are classes that type hints name in strings, modules that functions import when they run,
subclasses that they look up, and what the program has registered with a library's `singledispatch`.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from functools import partial
from graphlib import TopologicalSorter
from itertools import pairwise
from operator import call
from types import ModuleType
from typing import Any, TypeVar

from peerdisco.program import cloudpickle_internals as internals
from peerdisco.program.bytecode import code_names
from peerdisco.program.modules import imported_modules, own_names
from peerdisco.program.pickling import (
    CallOnLoad,
    Contents,
    dumps,
    is_dispatcher,
    is_picklable,
    pickled,
)

T = TypeVar("T")

STAGES = "stages"
"""The pickled key of a pipeline's functions, which are mapped by the names of its stages."""

EXTRAS = "hinted"
"""The pickled key of what functions need but do not refer to."""

UNLESS_PERSISTENT = "unless lasting"
"""A value of `isolated`: only a persistent process, which loads once, may run several tasks."""

IDENTIFIER = re.compile(r"[^\W\d]\w*")


def pickled_with_extras(
    functions: Mapping[str, Any], contents: Contents, warn: Callable[[str], None]
) -> bytes:
    """Pickle a job's functions and options by name. Raises Unpicklable.

    `contents` already has what the job's parameters contain, whose methods may need extras too.
    """
    try:
        return dumped_with_extras(functions, contents, warn, partial(dumps, contents=contents))
    except Exception:
        for name, function in _named_functions(functions):
            pickled(name, function)
        raise  # Each can be pickled alone, but not all together. This is rare.


def dumped_with_extras(
    functions: Mapping[str, Any],
    contents: Contents,
    warn: Callable[[str], None],
    dump: Callable[[object], T],
) -> T:
    """Pickle functions and extras with a `dump` that adds to `contents`; its errors propagate."""
    code = dump(dict(functions))
    referred = frozenset(contents.definitions)
    required = functions.get("required_modules", ())
    extras: list[object] = []
    while True:
        definitions = list(contents.definitions.values())
        subclasses = {one: is_picklable(one) for one in own_subclasses(contents)}
        sent = [one for one, can_be_sent in subclasses.items() if can_be_sent]
        wanted: list[object] = [
            *(one for one in hinted_classes(definitions) if id(one) not in referred),
            *map(_WholeModule, imported_modules(definitions, required)),
            *_registrations(definitions),
            *sent,
            # Assigning `__bases__` moves a class to the end of each base's subclasses.
            *(CallOnLoad(setattr, (one, "__bases__", one.__bases__)) for one in sent),
        ]
        if wanted == extras:
            break
        extras = wanted
        # A class of a library would keep the subclasses that an earlier task has loaded.
        options = {"isolated": functions.get("isolated") or UNLESS_PERSISTENT} if sent else {}
        imports = dict(contents.imports)
        try:
            # Modules come first, because unpickling `surroundings` needs them.
            code = dump({EXTRAS: extras, **functions, **options})
        except Exception:
            sent, contents.imports = [], imports
            break  # the job may run without these extras
    if lost := [one.__qualname__ for one in subclasses if one not in sent]:
        warn(
            f"__subclasses__() will lack {', '.join(lost)} in the tasks: a subclass cannot be sent "
            "if it holds an open file, a socket, a thread or a connection"
        )
    return code


def _named_functions(functions: Mapping[str, object], prefix: str = "") -> Iterator[Any]:
    """The functions of a job, also those of a pipeline's stages, with their display names."""
    for name, value in functions.items():
        if isinstance(value, Mapping):
            yield from _named_functions(value, "" if name == STAGES else f"{prefix}{name}.")
        else:
            yield prefix + name, value


def hinted_classes(definitions: Iterable[object]) -> Iterator[object]:
    """The program's classes that are named in string type hints, where no code uses them."""
    own = own_names() & sys.modules.keys()
    for one in definitions:
        module = getattr(one, "__module__", "")
        if module not in own:
            continue
        try:
            hints = [hint for hint in one.__annotations__.values() if isinstance(hint, str)]
        except Exception:  # noqa: S112 - since Python 3.14 they are evaluated, which may fail
            continue
        known = vars(sys.modules[module])
        for name in dict.fromkeys(IDENTIFIER.findall(" ".join(hints))):
            kind = known.get(name)
            if isinstance(kind, type) and kind.__module__ in own:
                yield kind


def own_subclasses(contents: Contents) -> list[type]:
    """The program's subclasses of the pickled classes, if a function looks for subclasses.

    Their order agrees with that of each `__subclasses__()`.
    """
    if not any("__subclasses__" in code_names(one) for one in contents.own_functions()):
        return []
    own = own_names()
    order: TopologicalSorter[type] = TopologicalSorter()
    for base in contents.definitions.values():
        if (
            isinstance(base, type)
            and base.__module__.partition(".")[0] not in sys.stdlib_module_names
        ):
            known: list[type] = type.__subclasses__(base)
            subclasses = [one for one in known if one.__module__ in own]
            for one in subclasses:
                order.add(one)
            for earlier, later in pairwise(subclasses):
                order.add(later, earlier)
    return list(order.static_order())


def _registrations(definitions: Iterable[Any]) -> Iterator[CallOnLoad]:
    """Yield calls that register the program's functions with libraries' `singledispatch`."""
    own = own_names()
    for dispatcher in definitions:
        if is_dispatcher(dispatcher) and dispatcher.__module__ not in own:
            for kind, function in dispatcher.registry.items():
                if getattr(function, "__module__", "") in own:
                    yield CallOnLoad(
                        call, (CallOnLoad(getattr, (dispatcher, "register")), kind, function)
                    )


@dataclass(frozen=True, slots=True)
class _WholeModule:
    """Pickles a module of the program with all its variables that can be pickled."""

    module: ModuleType

    def __reduce__(self) -> tuple[Any, tuple[str, dict[str, Any]]]:
        variables = {
            name: value
            for name, value in vars(self.module).items()
            if not (name.startswith("__") or isinstance(value, ModuleType)) and is_picklable(value)
        }
        return internals.function(internals.MAKE_MODULE), (self.module.__name__, variables)
