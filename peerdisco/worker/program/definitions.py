"""Loads a job's own functions and classes into modules, where the rest of Python finds them.

cloudpickle sends a program's definitions by value, and rebuilds them in anonymous namespaces. Here
these become real modules again, above all `__main__`. So `pickle`, `multiprocessing` and
`typing.get_type_hints` work in a task as they do in the program, and functions of one module share
its globals. Anything that a later cloudpickle writes differently is loaded in the default way.
"""

import io
import os
import sys
from collections.abc import Callable, Iterable, Sequence
from importlib.machinery import ModuleSpec, SourceFileLoader
from importlib.util import spec_from_file_location
from pathlib import Path
from types import FunctionType, ModuleType
from typing import Any

import cloudpickle

from peerdisco.program import cloudpickle_internals as internals
from peerdisco.program import submodules
from peerdisco.program.files import Package
from peerdisco.program.pickling import LABEL
from peerdisco.worker.loading import CLASSES, Buffers
from peerdisco.worker.program.class_hooks import ClassHooks

MAIN = "__main__"
PROGRAM = "peerdisco.worker.process.main_shim"
"""The module that `multiprocessing` imports in place of the program's main module."""


class Definitions:
    """Loads the definitions of a job's program into new modules of this process.

    Args:
        unpack: Returns the folder of a package on this node.
    """

    def __init__(self, unpack: Callable[[Package], Path]) -> None:
        self._unpack = unpack
        self._modules: dict[str, ModuleType] = {}
        self._defined: list[tuple[str, Any]] = []
        self._folders: dict[str, Path] = {}
        self._last: bytes | None = None
        self.functions: list[FunctionType] = []
        """The functions of the last `load` only, or a persistent process would leak them."""

    def load(self, data: bytes, modules: Sequence[str] = (), buffers: Buffers = (), /) -> Any:
        """Unpickle `data`, whose large arrays are in `buffers`.

        `modules` names the program's own modules, apart from `__main__`.
        """
        if data is self._last:  # a persistent process reloads `params`; keep its variables
            return ProgramUnpickler(io.BytesIO(data), self, modules, buffers, _is_unset).load()
        self._last = data
        return ProgramUnpickler(io.BytesIO(data), self, modules, buffers).load()

    @property
    def modules(self) -> list[ModuleType]:
        return list(self._modules.values())

    def add_packages(self, packages: Iterable[Package]) -> None:
        """Let the modules of these packages find their files."""
        if packages:
            self._folders |= {package.name: self._unpack(package) for package in packages}
            self._locate()

    def finish(self) -> None:
        """Add the functions and classes of a just loaded pickle to their modules."""
        for name, definition in self._defined:
            if "<" not in definition.__qualname__:
                vars(self.module(name)).setdefault(definition.__name__, definition)
        self._defined.clear()
        self._locate()

    def _locate(self) -> None:
        folders = self._folders
        for label, module in self._modules.items():
            top, *inner = label.partition("#")[0].split(".")
            if top in folders:
                _locate(module, folders[top].joinpath(*inner))

    def get(self, label: str) -> ModuleType | None:
        return self._modules.get(label)

    def labelled(self, name: str, label: str | None) -> ModuleType:
        """Return the program's module with this name.

        If a `label` is given, the result is a separate module of the same name, which is not in
        `sys.modules`.
        """
        return self._modules.setdefault(label, ModuleType(name)) if label else self.module(name)

    def module(self, name: str) -> ModuleType:
        """Return the program's module with this name, creating it in `sys.modules` if necessary."""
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

    def defined(self, module: str, definition: Any) -> None:
        self._defined.append((module, definition))


def _is_unset(holder: Any, name: str, _value: Any) -> bool:
    return name not in vars(holder)


def _locate(module: ModuleType, path: Path) -> None:
    """Set a module's attributes as if it had been imported from `path`.

    `path` has no `.py` suffix.
    """
    is_package = path.is_dir() and not path.with_suffix(".py").exists()
    file = str(path / "__init__.py" if is_package else path.with_suffix(".py"))
    module.__loader__ = loader = _DataLoader(module.__name__, file)
    module.__spec__ = spec_from_file_location(module.__name__, file, loader=loader)
    if is_package:
        module.__path__ = [str(path)]
    # On a shared file system a program may reach beyond its package, or write beside its files.
    if not os.path.exists(getattr(module, "__file__", None) or ""):
        module.__file__ = file


class _DataLoader(SourceFileLoader):
    """A module loader that lets `pkgutil.get_data` read the data files sent with a job.

    Paths beside the module's `__file__` are redirected to those files.
    """

    def get_data(self, path: str) -> bytes:
        folder = os.path.dirname(sys.modules[self.name].__file__ or self.path)
        sent = os.path.join(os.path.dirname(self.path), os.path.relpath(path, folder))
        return super().get_data(os.path.normpath(sent))


class ProgramUnpickler(submodules.Unpickler):
    """An unpickler that places the user's functions and classes in their original modules.

    Args:
        admits: Whether a variable of a module or a class is to get the value in the pickle.
    """

    def __init__(
        self,
        file: Any,
        definitions: Definitions,
        modules: Sequence[str],
        buffers: Iterable[memoryview] | None = None,
        admits: Callable[[Any, str, Any], bool] = lambda *_: True,
    ) -> None:
        super().__init__(file, buffers=buffers)
        self._definitions = definitions
        self._own = frozenset((MAIN, *modules))
        self._admits = admits
        self._hooks = ClassHooks(self._own)

    def load(self) -> Any:
        self._definitions.functions = []
        loaded = super().load()
        self._hooks.finish()
        self._definitions.finish()
        return loaded

    def find_class(self, module: str, name: str, /) -> Any:
        """Find what the pickle names, but wrap cloudpickle's helpers with this class's methods."""
        loaded = super().find_class(module, name)
        if module != internals.MODULE:
            self._hooks.shared.add(id(loaded))
            return loaded
        wrappers: dict[str, Callable[..., Any]] = {
            internals.MAKE_FUNCTION: self._function,
            internals.MAKE_CLASS: self._class,
            internals.MAKE_ENUM: self._class,
            internals.FILL_FUNCTION: self._fill_function,
            internals.FILL_CLASS: self._fill_class,
            internals.MAKE_MODULE: self._module,
        }
        if (wrapper := wrappers.get(name)) is None:
            return loaded
        return lambda *arguments: wrapper(loaded, *arguments)

    def _function(
        self, make: Callable[..., FunctionType], code: Any, names: dict[str, Any], *rest: Any
    ) -> FunctionType:
        module = names.get("__name__")
        if module not in self._own:
            return make(code, names, *rest)
        space = vars(self._definitions.labelled(module, names.get(LABEL)))
        space.update(names)
        function = make(code, space, *rest)
        self._definitions.functions.append(function)
        self._definitions.defined(module, function)
        return function

    def _fill_function(self, fill: Callable[..., Any], function: FunctionType, state: Any) -> Any:
        slots = state[1]
        name = function.__globals__.get("__name__")
        if name in self._own and "__globals__" in slots:
            module = self._definitions.labelled(name, function.__globals__.get(LABEL))
            slots["__globals__"] = self._admitted(module, slots["__globals__"])
        return fill(function, state)

    def _fill_class(self, fill: Callable[..., type], kind: type, state: Any) -> type:
        attributes = self._admitted(kind, state[0])
        if "_abc_impl" in state[0]:  # the registry of virtual subclasses only grows
            attributes["_abc_impl"] = state[0]["_abc_impl"]
        return self._hooks.fill(fill, kind, (attributes, *state[1:]))

    def _admitted(self, holder: object, values: dict[str, Any]) -> dict[str, Any]:
        return {
            name: value
            for name, value in values.items()
            if name != "_abc_impl" and self._admits(holder, name, value)
        }

    def _class(self, make: Callable[..., type], *arguments: Any) -> type:
        # cloudpickle would make a second class and drop it, which `__subclasses__()` still lists.
        known = (
            CLASSES.get(argument) for argument in arguments[-2:-1] if isinstance(argument, str)
        )
        if (kind := next(known, None)) is None:
            kind = self._hooks.make(make, arguments)
        if kind.__module__ in self._own:
            self._definitions.defined(kind.__module__, kind)
        return kind

    def _module(
        self, make: Callable[..., ModuleType], name: str, names: dict[str, Any]
    ) -> ModuleType:
        if name not in self._own:
            return make(name, names)
        module = self._definitions.labelled(name, names.get(LABEL))
        vars(module).update(self._admitted(module, names))
        return module
