"""The modules of a user's program: which they are, and which of them a job's functions need.

Installed modules must be installed on the nodes, too. All others are sent with the functions.
"""

from __future__ import annotations

import dis
import functools
import os
import sys
import sysconfig
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from importlib import import_module
from importlib.util import find_spec, resolve_name
from itertools import chain
from types import CodeType, FunctionType, ModuleType

OURS = {f"peerdisco{part}" for part in ("", "_dht", "_election", "_gossip", "_sim", "_webui")}
"""Packages that every node has."""

LOAD_OPCODES = ("LOAD_CONST", "LOAD_SMALL_INT", "LOAD_COMMON_CONSTANT")
"""These load the operands of IMPORT_NAME: its level, and then the names after `import`."""

MODULES_REMEMBERED_MAX = 10_000


@contextmanager
def own_modules_by_value() -> Iterator[None]:
    """Within this context cloudpickle pickles the user's own modules by value."""
    import cloudpickle

    before = cloudpickle.list_registry_pickle_by_value()
    try:
        libraries = _library_directories()
        for name, module in sorted(sys.modules.items()):
            if name in before or not isinstance(module, ModuleType):
                continue
            if _is_own(name, module, libraries):
                cloudpickle.register_pickle_by_value(module)
        yield
    finally:
        for name in sorted(cloudpickle.list_registry_pickle_by_value() - before):
            cloudpickle.unregister_pickle_by_value(sys.modules[name])


def imported_modules(
    definitions: Iterable[object], required: Iterable[str]
) -> Iterator[ModuleType]:
    """The program's modules that these functions import when they run, and those that are required.

    They are registered to be pickled by value, until `own_modules_by_value` exits.
    """
    import cloudpickle

    libraries = _library_directories()
    own = {"__main__", *cloudpickle.list_registry_pickle_by_value()}
    functions = [
        one for one in definitions if isinstance(one, FunctionType) and one.__module__ in own
    ]
    for name in dict.fromkeys(chain(required, *map(_inner_imports, functions))):
        try:
            if not _is_own_package(name.partition(".")[0], libraries):
                continue  # it may take long to import, and is not needed here
            module = import_module(name)
        except Exception:  # noqa: S112 - no module, or one that can be imported on the nodes only
            continue
        if _is_own(name, module, libraries):
            cloudpickle.register_pickle_by_value(module)
            yield module


def _is_own_package(top: str, libraries: tuple[str, ...]) -> bool:
    """Whether a module or package is the user's own, without importing it."""
    spec = None if top in OURS or top in sys.stdlib_module_names else find_spec(top)
    if spec is None:
        return False
    places = [spec.origin] if spec.has_location else list(spec.submodule_search_locations or ())
    return any(place and not _is_installed(place, libraries) for place in places)


def _inner_imports(function: FunctionType) -> Iterator[str]:
    """Names that may be those of modules: of `from a import b`, `a` and `a.b`."""
    package = function.__globals__.get("__package__") or ""
    for written, names in import_statements(function):
        try:
            module = resolve_name(written, package)
        except ImportError:  # the function raises it when it runs
            continue
        yield module
        yield from (f"{module}.{name}" for name in names if name != "*")


def import_statements(function: FunctionType) -> Iterator[tuple[str, tuple[str, ...]]]:
    """The imports in a function's byte code, as (module, names after `from module import`).

    The module of a relative import has its leading dots.
    """
    for code in codes(function.__code__):
        loaded: list[object] = []
        for step in dis.get_instructions(code):
            if step.opname in LOAD_OPCODES:
                loaded = [*loaded[-1:], step.argval]
            elif step.opname == "IMPORT_NAME" and len(loaded) == 2:
                level, names = loaded
                if isinstance(level, int):  # else an unknown opcode has loaded it
                    yield "." * level + step.argval, names if isinstance(names, tuple) else ()


def codes(code: CodeType) -> Iterator[CodeType]:
    """The code of a function and of those within it."""
    yield code
    for part in code.co_consts:
        if isinstance(part, CodeType):
            yield from codes(part)


def _is_own(name: str, module: ModuleType, libraries: tuple[str, ...]) -> bool:
    """Whether a module is the user's own: neither the library's, nor installed, nor ours."""
    top = name.partition(".")[0]
    if name == "__main__" or top in OURS or getattr(module, "__name__", "") != name:
        return False
    file = getattr(module, "__file__", None)
    # A package without __init__.py has folders only.
    places = [file] if isinstance(file, str) else list(getattr(module, "__path__", ()))
    return bool(places) and not any(_is_installed(place, libraries) for place in places)


@functools.lru_cache(MODULES_REMEMBERED_MAX)  # a program may submit many jobs
def _is_installed(path: str, libraries: tuple[str, ...]) -> bool:
    if path.startswith(libraries):
        return True  # nearly all modules end here, without a disk access
    place = os.path.realpath(path)
    named = {"site-packages", "dist-packages"} & set(place.split(os.sep))
    return bool(named) or place.startswith(libraries)


@functools.cache
def _library_directories() -> tuple[str, ...]:
    """The directories of standard and installed modules, also with links resolved."""
    paths = [sysconfig.get_path(name) for name in ("stdlib", "platstdlib", "purelib", "platlib")]
    everywhere = dict.fromkeys([*paths, *map(os.path.realpath, paths)])
    return tuple(path.rstrip(os.sep) + os.sep for path in everywhere)
