"""What the functions of a Disco job find on the nodes without importing it.

Disco put its own names and modules before every function: `Task`, `put`, `re`, and whatever module
a function named. So they are among the builtins of the processes that run the job's tasks.
"""

from __future__ import annotations

import builtins
import dis
import functools
import os
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from importlib import import_module
from types import FunctionType
from typing import Any

from peerdisco import functions as ready
from peerdisco.disco import util
from peerdisco.disco.imports import install
from peerdisco.disco.task import Task, put, this_master
from peerdisco.disco.util import data_err, err, msg
from peerdisco.disco.worker.classic import func
from peerdisco.program_modules import codes

MODULES = ("functools", "itertools", "os", "random", "re", "string", "sys", "time")
"""Those that the functions of most programs named."""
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
}
"""What they find beside modules."""


class Surroundings:
    """Travels with a job's functions, and prepares the process where it arrives.

    Arguments:
        modules: Names of further modules.
        environment: Variables of the environment.
    """

    def __init__(self, modules: Iterable[str], environment: Mapping[str, str] = {}) -> None:
        self._modules = tuple(modules)
        self._environment = dict(environment)

    def __reduce__(self) -> tuple[Callable[..., None], tuple[Any, ...]]:
        """Nothing arrives; to unpickle it is to prepare."""
        return prepare, (self._modules, self._environment)


def prepare(modules: tuple[str, ...], environment: Mapping[str, str] = {}) -> None:
    """Let functions that were written for Disco find what they name."""
    install()
    os.environ.update({name: one for name, one in environment.items() if name != PATH})
    paths = environment.get(PATH, "").split(":")
    sys.path += [path for path in paths if path and path not in sys.path]
    names = dict(NAMES)
    for name in (*MODULES, *modules):
        try:
            names[name.rpartition(".")[2]] = import_module(name)
        except ImportError:  # the function that needs it will say so
            continue
    vars(builtins).update(names)


def named_modules(functions: Iterable[Any]) -> Iterator[str]:
    """The modules that functions name although they have not been imported where these stand."""
    for name in dict.fromkeys(name for one in functions for name in _unknown_names(one)):
        try:
            import_module(name)
        except Exception:  # noqa: S112 - it is no module, but one of our names or a mistake
            continue
        yield name


def _unknown_names(function: Any) -> Iterator[str]:
    while isinstance(function, functools.partial):
        function = function.func
    function = getattr(function, "__func__", function)
    if not isinstance(function, FunctionType):
        return
    known = {*function.__globals__, *vars(builtins), *NAMES, *MODULES}
    for code in codes(function.__code__):
        for step in dis.get_instructions(code):
            if step.opname == "LOAD_GLOBAL" and step.argval not in known:
                yield str(step.argval)
