"""Loads a job's own functions and classes into modules, where the rest of Python finds them.

cloudpickle sends a program's definitions by value, and rebuilds them in anonymous namespaces. Here
these become real modules again, above all `__main__`. So `pickle`, `multiprocessing` and
`typing.get_type_hints` work in a task as they do in the program, and functions of one module share
its globals. Anything that a later cloudpickle writes differently is loaded in the default way.
"""

from __future__ import annotations

import io
import pickle
import sys
from collections.abc import Callable, Sequence
from importlib.machinery import ModuleSpec
from types import FunctionType, ModuleType
from typing import Any

import cloudpickle

MAIN = "__main__"
PROGRAM = "peerdisco.worker.process.main_shim"
"""The module that `multiprocessing` imports in place of the program's main module."""


class Definitions:
    """Loads the definitions of a job's program into new modules of this process."""

    def __init__(self) -> None:
        self._modules: dict[str, ModuleType] = {}
        self._defined: list[tuple[str, Any]] = []
        self.functions: list[FunctionType] = []

    def load(self, data: bytes, modules: Sequence[str] = (), /) -> Any:
        """Unpickle; `modules` names the program's own ones beside `__main__`."""
        loaded = _Unpickler(data, self, frozenset((MAIN, *modules))).load()
        for name, one in self._defined:
            if "<" not in one.__qualname__:
                vars(self.module(name)).setdefault(one.__name__, one)
        self._defined.clear()
        return loaded

    def module(self, name: str) -> ModuleType:
        """The program's module of that name, which `sys.modules` holds from now on."""
        if (module := self._modules.get(name)) is None:
            module = self._modules[name] = sys.modules[name] = ModuleType(name)
            if name == MAIN:
                module.__spec__ = ModuleSpec(PROGRAM, None)
                return module
            parent, _, child = name.rpartition(".")
            if parent:
                setattr(self._package(parent), child, module)
            # Records are read by processes that do not have this module.
            cloudpickle.register_pickle_by_value(module)
        return module

    def _package(self, name: str) -> ModuleType:
        package = sys.modules.get(name) or self.module(name)
        if not hasattr(package, "__path__"):
            package.__path__ = []
        return package

    def defined(self, module: str, one: Any) -> None:
        """Remember a function or class for its module."""
        self._defined.append((module, one))


class _Unpickler(pickle.Unpickler):
    """Puts what cloudpickle rebuilds into the modules of its program."""

    def __init__(self, data: bytes, definitions: Definitions, own: frozenset[str]) -> None:
        super().__init__(io.BytesIO(data))
        self._definitions = definitions
        self._own = own

    def find_class(self, module: str, name: str, /) -> Any:
        found = super().find_class(module, name)
        if module != "cloudpickle.cloudpickle":
            return found
        wrappers: dict[str, Callable[..., Any]] = {
            "_make_function": self._function,
            "_make_skeleton_class": self._class,
            "_make_skeleton_enum": self._enum,
            "dynamic_subimport": self._module,
        }
        if (wrapper := wrappers.get(name)) is None:
            return found
        return lambda *arguments: wrapper(found, *arguments)

    def _function(
        self, make: Callable[..., FunctionType], code: Any, names: dict[str, Any], *rest: Any
    ) -> FunctionType:
        module = names.get("__name__")
        if module not in self._own:
            return make(code, names, *rest)
        space = vars(self._definitions.module(module))
        space.update(names)
        function = make(code, space, *rest)
        self._definitions.functions.append(function)
        self._definitions.defined(module, function)
        return function

    def _class(self, make: Callable[..., type], *arguments: Any) -> type:
        kind = make(*arguments)
        if kind.__module__ in self._own:
            self._definitions.defined(kind.__module__, kind)
        return kind

    _enum = _class

    def _module(
        self, make: Callable[..., ModuleType], name: str, names: dict[str, Any]
    ) -> ModuleType:
        if name not in self._own:
            return make(name, names)
        module = self._definitions.module(name)
        vars(module).update(names)
        return module
