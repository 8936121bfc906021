"""Provides the names that a Disco job's functions can use on the nodes without importing them.

Disco injected `Task`, `put`, `re` and any referenced module into every function's globals.
peerdisco adds these names to the builtins of the job's task processes instead.
"""

import builtins
import functools
import os
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from importlib import import_module
from types import FunctionType
from typing import Any

from peerdisco import functions as ready
from peerdisco.disco import util
from peerdisco.disco.compat import bytes_to_str, str_to_bytes
from peerdisco.disco.error import DataError
from peerdisco.disco.task import Task, put, this_master
from peerdisco.disco.util import data_err, err, msg
from peerdisco.disco.worker.classic import func
from peerdisco.program.bytecode import global_uses
from peerdisco.program.disco_imports import install

MODULES = ("functools", "itertools", "os", "random", "re", "string", "sys", "time")
"""Modules that are always injected, because most programs used them."""
PATH = "PYTHONPATH"
NAMES = {
    **{name: getattr(module, name) for module in (ready, func) for name in module.__all__},
    "Task": Task,
    "put": put,
    "this_master": this_master,
    "msg": msg,
    "err": err,
    "data_err": data_err,
    "util": util,
    "bytes_to_str": bytes_to_str,
    "str_to_bytes": str_to_bytes,
    "DataError": DataError,
}
"""The injected names that are not modules of the standard library."""


class ProcessSetup:
    """Prepares a task's process when it is unpickled there along with the job's functions.

    Args:
        modules: Names of modules to inject in addition to `MODULES`.
    """

    def __init__(self, modules: Iterable[str], environment: Mapping[str, str] = {}) -> None:
        self._modules = tuple(modules)
        self._environment = dict(environment)

    @property
    def adds_folders(self) -> bool:
        """Whether the job adds folders to PYTHONPATH, in which nodes may find its libraries."""
        default = {"", *(path.strip("/") for path in sys.path)}
        return not default.issuperset(self._environment.get(PATH, "").split(":"))

    def __reduce__(self) -> tuple[Callable[..., None], tuple[Any, ...]]:
        """Pickle as a call of `prepare`, so that unpickling sets up the process."""
        return prepare, (self._modules, self._environment)


def prepare(modules: tuple[str, ...], environment: Mapping[str, str] = {}) -> None:
    """Set up this process for Disco's functions: imports, environment and injected names."""
    install()
    os.environ.update({name: value for name, value in environment.items() if name != PATH})
    paths = environment.get(PATH, "").split(":")
    sys.path += [path for path in paths if path and path not in sys.path]
    names = dict(NAMES)
    for name in (*MODULES, *modules):
        with suppress(ImportError):  # a function that needs it fails with a NameError
            names[name.rpartition(".")[2]] = import_module(name)
    vars(builtins).update(names)


def named_modules(functions: Iterable[Any]) -> Iterator[str]:
    """Yield the names of the modules that functions use without importing them.

    Each of these modules is imported here.
    """
    for name in dict.fromkeys(name for function in functions for name in unknown_names(function)):
        try:
            import_module(name)
        except Exception:  # noqa: S112 - not a module, but an injected name or a typo
            continue
        yield name


def plain_function(function: Any) -> FunctionType | None:
    """Unwrap partials and bound methods to a Python function, or return None."""
    while isinstance(function, functools.partial):
        function = function.func
    function = getattr(function, "__func__", function)
    return function if isinstance(function, FunctionType) else None


def unknown_names(function: Any) -> Iterator[str]:
    """Yield the global names that a function reads but that are not defined or injected."""
    if (function := plain_function(function)) is None:
        return
    known = {*function.__globals__, *vars(builtins), *NAMES, *MODULES}
    uses = global_uses(function.__code__, only_reads=True)
    yield from (name for name, *_ in uses if name not in known)
