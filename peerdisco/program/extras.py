"""Pickles a job's functions together with their indirect dependencies, called *extras*.

The functions need these objects, but do not refer to them directly.

The extras are:

- types that are named only in string type hints,
- modules that the functions import when they run,
- subclasses that the functions look up with `__subclasses__()`, and
- functions that the program has registered with a library's `singledispatch` function.
"""

import re
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from graphlib import TopologicalSorter
from itertools import pairwise, product
from operator import call
from types import GenericAlias, ModuleType
from typing import Any

from peerdisco.program import cloudpickle_internals as internals
from peerdisco.program.bytecode import code_names, code_texts
from peerdisco.program.cloudpickle_internals import CallOnLoad, own_module
from peerdisco.program.hints import is_deferred, stored_hints
from peerdisco.program.modules import OURS, imported_modules, own_names
from peerdisco.program.pickling import (
    Contents,
    dumps,
    is_dispatcher,
    is_picklable,
    pickle_named,
)

STAGES = "stages"
"""The key, in a job's pickled dictionary, of the mapping from stage names to their functions."""

EXTRAS = "hinted"
"""The key, in a job's pickled dictionary, of objects that the functions need indirectly."""

UNLESS_PERSISTENT = "unless lasting"
"""A value of the `isolated` option: run each task in a new process, with one exception.

A persistent process loads the job's code only once, so it may still run several tasks.
"""

_TYPES = (type, GenericAlias, ModuleType)
IDENTIFIER = re.compile(r"[^\W\d]\w*")


def pickle_with_extras(
    functions: Mapping[str, Any], contents: Contents, warn: Callable[[str], None]
) -> bytes:
    """Pickle a job's functions and options, with the objects that they need indirectly.

    `contents` already lists what the job's parameters contain, because their methods may need
    extras too. Raises Unpicklable, which names the function that cannot be pickled.
    """
    try:
        return dump_with_extras(functions, contents, warn, partial(dumps, contents=contents))
    except Exception:
        for name, function in named_functions(functions):
            pickle_named(name, function)
        raise  # Each can be pickled alone, but not all together. This is rare.


def dump_with_extras[T](
    functions: Mapping[str, Any],
    contents: Contents,
    warn: Callable[[str], None],
    dump: Callable[[object], T],
) -> T:
    """Pickle `functions` and their indirect dependencies with `dump`, and return its result.

    `dump` must record what it pickles in `contents`. An error from pickling the functions
    propagates, but extras that cannot be pickled are left out.
    """
    result = dump(dict(functions))
    required = functions.get("required_modules", ())
    extras: list[object] = []
    # Extras may need further extras, so repeat until the list stops changing.
    while True:
        definitions = list(contents.definitions.values())
        subclasses = own_subclasses(contents)
        sent = list(filter(is_picklable, subclasses))
        new_extras: list[object] = [
            *(
                CallOnLoad(dict.setdefault, (CallOnLoad(vars, (own_module(module),)), name, value))
                for module, name, value in hinted_types(definitions)
            ),
            *map(WholeModule, imported_modules(definitions, required)),
            *_registrations(definitions),
            *sent,
            # Assigning `__bases__` moves a class to the end of each base's subclasses, so this
            # restores their order.
            *(CallOnLoad(setattr, (kind, "__bases__", kind.__bases__)) for kind in sent),
        ]
        if new_extras == extras:
            break
        extras = new_extras
        # In a reused process, a library's class would keep the subclasses of an earlier task.
        options = {"isolated": functions.get("isolated") or UNLESS_PERSISTENT} if sent else {}
        earlier_imports = dict(contents.imports)
        try:
            # Modules come first, because unpickling `surroundings` needs them.
            result = dump({EXTRAS: extras, **functions, **options})
        except Exception:
            sent = []
            contents.imports = earlier_imports
            break  # The job may work without these extras.
    if unsent_names := [kind.__qualname__ for kind in subclasses if kind not in sent]:
        warn(
            f"__subclasses__() will lack {', '.join(unsent_names)} in the tasks: a subclass cannot "
            "be sent if it holds an open file, a socket, a thread or a connection"
        )
    return result


def named_functions(functions: Mapping[str, object], prefix: str = "") -> Iterator[Any]:
    """Yield (display name, function) for a job's functions, including those of its stages."""
    for name, value in functions.items():
        if isinstance(value, Mapping):
            yield from named_functions(value, "" if name == STAGES else f"{prefix}{name}.")
        else:
            yield prefix + name, value


def hinted_types(definitions: Iterable[object]) -> Iterator[tuple[str, str, Any]]:
    """Yield (module, name, value) for the types that the string hints of `definitions` name.

    Types that need a library are left out, because the nodes need not have it for a mere hint.
    """
    own = own_names() & sys.modules.keys()
    names: dict[tuple[str, str], None] = {}
    for definition in definitions:
        if (module := getattr(definition, "__module__", "")) in own:
            stored = (stored_hints(definition) or {}).values()
            hints = [hint for hint in stored if isinstance(hint, str)]
            hints += code_texts(definition) if is_deferred(definition) else ()
            names |= dict.fromkeys(product([module], IDENTIFIER.findall(" ".join(hints))))
    for module, name in names:
        value = vars(sys.modules[module]).get(name)
        if isinstance(value, type) and value.__module__ in own:
            yield module, name, value
        elif isinstance(value, _TYPES) or type(value).__module__ == "typing":
            contents = Contents(is_trial=True)
            with suppress(Exception):
                dumps(value, contents)
                needed = {imported.partition(".")[0] for imported in contents.imports}
                is_whole = isinstance(value, ModuleType) and value.__name__ in own
                if not is_whole and needed <= {
                    *sys.stdlib_module_names,
                    *own,
                    *OURS,
                    "cloudpickle",
                }:
                    yield module, name, value


def own_subclasses(contents: Contents) -> list[type]:
    """Return the user's subclasses of the pickled classes, for code that uses `__subclasses__`.

    The list is empty unless a pickled function mentions `__subclasses__`. Its order is consistent
    with the result of each base's `__subclasses__()`.
    """
    if not any("__subclasses__" in code_names(function) for function in contents.own_functions()):
        return []
    own = own_names()
    order: TopologicalSorter[type] = TopologicalSorter()
    for base in contents.definitions.values():
        if (
            isinstance(base, type)
            and base.__module__.partition(".")[0] not in sys.stdlib_module_names
        ):
            all_subclasses: list[type] = type.__subclasses__(base)
            subclasses = [subclass for subclass in all_subclasses if subclass.__module__ in own]
            for subclass in subclasses:
                order.add(subclass)
            for earlier, later in pairwise(subclasses):
                order.add(later, earlier)
    return list(order.static_order())


def _registrations(definitions: Iterable[Any]) -> Iterator[CallOnLoad]:
    """Yield the calls that repeat the user's `singledispatch` registrations on a worker.

    Only registrations with the dispatch functions of libraries are included.
    """
    own = own_names()
    for dispatcher in definitions:
        if is_dispatcher(dispatcher) and dispatcher.__module__ not in own:
            for kind, function in dispatcher.registry.items():
                if getattr(function, "__module__", "") in own:
                    yield CallOnLoad(
                        call, (CallOnLoad(getattr, (dispatcher, "register")), kind, function)
                    )


@dataclass(frozen=True, slots=True)
class WholeModule:
    """A wrapper that pickles one of the user's modules with all of its picklable variables."""

    module: ModuleType

    def __reduce__(self) -> tuple[Any, tuple[str, dict[str, Any]]]:
        variables = {
            name: value
            for name, value in vars(self.module).items()
            if not (name.startswith("__") or isinstance(value, ModuleType)) and is_picklable(value)
        }
        return internals.function(internals.MAKE_MODULE), (self.module.__name__, variables)
