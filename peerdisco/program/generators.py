"""Refuses a function that draws from a random number generator of the program.

Each task would receive a copy of that generator, and so draw the same numbers. A generator inside
another object is not refused, because a fitted model keeps one that it no longer uses.

Only code that the function can reach by name counts, since a module or a class is sent whole.
"""

from __future__ import annotations

import sys
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from types import BuiltinMethodType, FunctionType, MethodType, ModuleType, SimpleNamespace
from typing import Any

from peerdisco.program.bytecode import (
    code_names,
    global_uses,
    globals_assigned,
    import_statements,
)
from peerdisco.program.extras import named_functions
from peerdisco.program.modules import own_names
from peerdisco.program.per_process import PerProcess
from peerdisco.program.pickling import GENERATOR_CLASSES, Unpicklable, shared_generators

MEMBERS_MAX = 1000
"""A larger collection is taken for data, and is not searched for functions."""


class CopiedGenerator(Unpicklable):
    """All tasks would draw the same random numbers. The message names the variable."""


def refuse_generators(roots: Iterable[object], reassigned: Collection[str] = ()) -> None:
    """Raise CopiedGenerator if the functions use a generator as a global or a closure variable.

    `reassigned` names the globals that other code replaces in the workers, as an initializer does.
    """
    search = _Search(roots)
    replaced = {*reassigned, *search.assigned}
    for name, label in search.found:
        if name not in replaced:
            raise _refusal(label)


def refuse_bound_generator(function: object) -> None:
    """Raise CopiedGenerator if a function of many tasks has a generator as a fixed argument."""
    if isinstance(function, partial):
        if any(map(_is_copied_generator, (*function.args, *function.keywords.values()))):
            raise _refusal("an argument of partial")
        refuse_bound_generator(function.func)
    elif isinstance(function, FunctionType):
        defaults = (*(function.__defaults__ or ()), *(function.__kwdefaults__ or {}).values())
        if any(map(_is_copied_generator, defaults)):
            raise _refusal(f"a default argument of {function.__name__}")
    elif _is_copied_generator(function):
        raise _refusal("the function's object")


def refuse_shared_generator(value: object) -> None:
    """Raise CopiedGenerator if the value that many calls are to share is a generator."""
    if _is_copied_generator(value):
        raise _refusal("the shared value")


def refuse_in_job(options: Mapping[str, Any], params: object) -> None:
    """Raise CopiedGenerator if a job's functions or its `params` would repeat random numbers."""
    if _is_copied_generator(params):
        raise _refusal("params")
    functions: list[object] = []
    for _, function in named_functions(options):
        is_query = hasattr(type(function), "peerdisco_functions")
        functions += function.peerdisco_functions if is_query else [function]
    for function in functions:
        refuse_bound_generator(function)
    refuse_generators([*functions, params])
    members = vars(params) if isinstance(params, SimpleNamespace) else params
    for name, value in members.items() if type(members) is dict else ():
        # A generator among the params may instead be the setting of a model.
        if _is_copied_generator(value) and not _Search(functions).names.isdisjoint(_methods(value)):
            raise _refusal(f"{name!r} in params")


def _methods(generator: object) -> Iterator[str]:
    return (name for name in dir(generator) if not name.startswith("_"))


def _refusal(place: str) -> CopiedGenerator:
    return CopiedGenerator(
        f"{place} is a random number generator. Each task would receive a copy, so all tasks would "
        "draw the same numbers. Create the generator inside the function, without a seed or with "
        "a seed that differs for each item"
    )


def _is_copied_generator(value: object) -> bool:
    """Return True for a generator, or a method of one, unless each process seeds its own."""
    if isinstance(value, MethodType | BuiltinMethodType):
        value = value.__self__
    names = (f"{base.__module__}.{base.__name__}" for base in type(value).__mro__)
    if not (known := {*names}) & GENERATOR_CLASSES or "random.SystemRandom" in known:
        return False
    return all(value is not generator for generator, _, _ in shared_generators())


class _Search:
    """Visits the program's functions that some roots can call.

    Attributes:
        found: The name of each global that is a generator, or "" for a closure variable, with a
            description.
        assigned: The globals that the functions assign.
        names: The global and attribute names in their code.
    """

    def __init__(self, roots: Iterable[object]) -> None:
        self.found: list[tuple[str, str]] = []
        self.assigned: set[str] = set()
        self._own = {"__main__", *own_names()}
        self._seen: dict[int, object] = {}
        self._holders: list[Any] = []
        """The program's modules and classes, whose members count once some code names them."""
        self.names = {"__call__", "__init__"}
        waiting = list(roots)
        while waiting := [value for value in waiting if id(value) not in self._seen]:
            self._seen.update((id(value), value) for value in waiting)
            waiting = [part for value in waiting for part in self._visit(value)]
            for holder in self._holders:
                waiting += (value for name, value in vars(holder).items() if name in self.names)

    def _visit(self, value: Any) -> Iterable[object]:
        if isinstance(value, FunctionType):
            return self._visit_function(value)
        if isinstance(value, partial):
            return value.func, *value.args, *value.keywords.values()
        if isinstance(value, MethodType):
            return value.__func__, value.__self__
        if isinstance(value, staticmethod | classmethod):
            return [value.__func__]
        if isinstance(value, PerProcess):
            return value.__getstate__()[:1]
        if type(value) in (dict, list, tuple):
            members = value.values() if type(value) is dict else value
            return members if len(value) <= MEMBERS_MAX else ()
        if isinstance(value, ModuleType):
            self._holders += [value] if value.__name__ in self._own else []
            return ()
        bases = (value if isinstance(value, type) else type(value)).__mro__
        self._holders += {base for base in bases if base.__module__ in self._own} - {*self._holders}
        return ()

    def _visit_function(self, function: FunctionType) -> Iterator[object]:
        module = function.__globals__.get("__name__")
        is_own = module in self._own or module not in sys.modules
        for name, cell in zip(
            function.__code__.co_freevars, function.__closure__ or (), strict=True
        ):
            with suppress(ValueError):  # The variable is not assigned yet.
                if is_own and _is_copied_generator(cell.cell_contents):
                    self.found.append(("", f"the closure variable {name!r} of {function.__name__}"))
                yield cell.cell_contents
        if not is_own:
            return
        self.names.update(code_names(function))
        self.assigned.update(globals_assigned(function.__code__))
        yield from (sys.modules.get(name) for name, _ in import_statements(function))
        for name, *attributes in global_uses(function.__code__, only_reads=True):
            value = function.__globals__.get(name)
            yield value
            while attributes and isinstance(value, ModuleType) and value.__name__ in self._own:
                name = attributes.pop(0)
                value = vars(value).get(name)
            if _is_copied_generator(value):
                self.found.append((name, f"the global {name!r}, which {function.__name__} uses,"))
