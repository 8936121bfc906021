"""Distinguishes the user's own modules from libraries, and finds the modules that a job needs.

Installed libraries must also be installed on the nodes. All other modules are the user's own, and
are sent with the job's functions.
"""

import functools
import os
import sys
import sysconfig
from collections.abc import Collection, Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from contextvars import ContextVar
from importlib import import_module
from importlib.machinery import EXTENSION_SUFFIXES
from importlib.util import find_spec, resolve_name
from itertools import chain
from pathlib import Path
from types import FunctionType, ModuleType

from peerdisco.program.bytecode import import_statements
from peerdisco_common.contexts import assigned

OURS = {
    f"peerdisco{part}" for part in ("", "_common", "_dht", "_election", "_gossip", "_sim", "_webui")
}
"""The top-level packages of peerdisco, which every node has."""

MODULES_REMEMBERED_MAX = 10_000
FOLDERS_REMEMBERED_MAX = 1000

_provided: ContextVar[Collection[str]] = ContextVar("provided", default=())


def as_libraries(tops: Collection[str]) -> AbstractContextManager[None]:
    """Return a context in which the top-level modules `tops` count as installed libraries.

    This is used for the modules that a job's packages provide.
    """
    return assigned(_provided, tops)


@contextmanager
def own_modules_by_value(modules: Iterable[ModuleType] | None = None) -> Iterator[None]:
    """Return a context in which cloudpickle pickles the user's own modules by value.

    To avoid a new search, pass an up-to-date result of `find_own_modules` as `modules`.
    """
    import cloudpickle

    already_registered = cloudpickle.list_registry_pickle_by_value()
    try:
        for module in find_own_modules() if modules is None else modules:
            cloudpickle.register_pickle_by_value(module)
        yield
    finally:
        for name in sorted(cloudpickle.list_registry_pickle_by_value() - already_registered):
            cloudpickle.unregister_pickle_by_value(sys.modules[name])


def find_own_modules() -> list[ModuleType]:
    """Return the loaded modules that belong to the user's program, sorted by name."""
    libraries = _library_directories()
    own = {
        name: module
        for name, module in sys.modules.copy().items()
        if isinstance(module, ModuleType) and _is_own(name, module, libraries)
    }
    return [own[name] for name in sorted(own)]


def is_own_module(name: str) -> bool:
    """Return True if a loaded module belongs to the user's program."""
    return name == "__main__" or _is_own(name, sys.modules[name], _library_directories())


def own_names() -> set[str]:
    """Return the names of the user's own modules. Call this inside `own_modules_by_value`."""
    import cloudpickle

    return {"__main__", *cloudpickle.list_registry_pickle_by_value()}


def own_package_folder(top: str) -> str:
    """Return the folder of the user's top-level package `top`, or an empty string if none."""
    with suppress(ImportError, ValueError):  # a module without a spec, such as `__main__`
        if top.isidentifier() and _is_own_package(top, _library_directories()):
            spec = find_spec(top)
            # Any folder can be imported, so one without `__init__.py` counts only once it is.
            if spec is not None and (spec.has_location or top in sys.modules):
                return next(map(os.path.abspath, spec.submodule_search_locations or ()), "")
    return ""


def installed_among(tops: Collection[str]) -> set[str]:
    """Return the top-level modules in `tops` that are not part of the user's program.

    The result includes modules that are missing on this machine.
    """
    if not tops:
        return set()
    libraries = _library_directories()
    installed = set()
    for top in sorted(tops):
        with suppress(Exception):  # a module without a spec, or the import hook of a library
            if top.isidentifier() and not _is_own_package(top, libraries):
                installed.add(top)
    return installed


def imported_modules(
    definitions: Iterable[object], required: Iterable[str]
) -> Iterator[ModuleType]:
    """Import and yield the user's own modules that a job's functions import when they run.

    The user's modules named in `required` are included. All yielded modules are registered to be
    pickled by value until `own_modules_by_value` exits.
    """
    import cloudpickle

    libraries = _library_directories()
    own = own_names()
    functions = [
        definition
        for definition in definitions
        if isinstance(definition, FunctionType) and definition.__module__ in own
    ]
    for name in dict.fromkeys(chain(required, *map(inner_imports, functions))):
        is_new = name not in sys.modules
        try:
            if not _is_own_package(name.partition(".")[0], libraries):
                continue  # A library may be slow to import, and is not needed here.
            module = import_module(name)
        except Exception:  # noqa: S112 - no module, or one that can be imported on the nodes only
            continue
        if _is_own(name, module, libraries):
            # Importing a new module may have loaded more of the user's modules.
            for loaded in find_own_modules() if is_new else (module,):
                cloudpickle.register_pickle_by_value(loaded)
            yield module


def _is_own_package(top: str, libraries: tuple[str, ...]) -> bool:
    """Return True if a top-level module belongs to the user's program, without importing it."""
    is_library = top in OURS or top in sys.stdlib_module_names or top in _provided.get()
    spec = None if is_library else find_spec(top)
    if spec is None:
        return False
    paths = [spec.origin] if spec.has_location else list(spec.submodule_search_locations or ())
    return any(path and not _is_installed(path, libraries) for path in paths)


def inner_imports(function: FunctionType) -> Iterator[str]:
    """Yield the modules that a function may import: `a` and `a.b` for `from a import b`."""
    package = function.__globals__.get("__package__") or ""
    for imported, names in import_statements(function):
        try:
            module = resolve_name(imported, package)
        except ImportError:  # the function raises it when it runs
            continue
        yield module
        yield from (f"{module}.{name}" for name in names if name != "*")


def _is_own(name: str, module: ModuleType, libraries: tuple[str, ...]) -> bool:
    top = name.partition(".")[0]
    if name == "__main__" or top in OURS or getattr(module, "__name__", "") != name:
        return False
    if top in _provided.get():
        return False
    file = getattr(module, "__file__", None)
    if isinstance(file, str):  # The cheap prefix test settles nearly all modules.
        return not (file.startswith(libraries) or _is_installed(file, libraries))
    folders = list(getattr(module, "__path__", ()))  # A namespace package has no file.
    return bool(folders) and not any(_is_installed(folder, libraries) for folder in folders)


@functools.lru_cache(MODULES_REMEMBERED_MAX)  # a program may submit many jobs
def _is_installed(path: str, libraries: tuple[str, ...]) -> bool:
    if (path + os.sep).startswith(libraries):
        return True
    real_path = os.path.realpath(path)
    site_folders = {"site-packages", "dist-packages"} & set(real_path.split(os.sep))
    return bool(site_folders) or real_path.startswith(libraries)


def _library_directories() -> tuple[str, ...]:
    """Return the path prefixes of the standard library and of all installed libraries.

    Each path ends with a separator. Packages that an installer has put into another folder, as `pip
    install --target` does, are sent like the user's own code, unless one of them is compiled. The
    folders on PYTHONPATH are judged as one group: Spack and Nix use one folder per library, and a
    compiled library imports the others on the nodes.
    """
    paths = list(_standard_directories())
    with suppress(OSError):  # the working directory has been removed
        python_path = list(map(os.path.abspath, os.environ.get("PYTHONPATH", "").split(os.pathsep)))
        folders = [os.path.abspath(str(folder)) for folder in sys.path]
        shared = [
            entry
            for entry in folders
            if entry in python_path and not Path(entry).is_relative_to(Path.cwd())
        ]
        for group in (shared, *([folder] for folder in folders)):
            installed = list(map(_installed_in, group))
            if any(is_compiled for _, is_compiled in installed):
                paths += (path for tops, _ in installed for path in tops)
    return tuple(paths)


@functools.lru_cache(FOLDERS_REMEMBERED_MAX)
def _installed_in(folder: str) -> tuple[tuple[str, ...], bool]:
    """Return the paths in a folder that a package installer has created.

    Also returns whether any installed file is a compiled extension module.
    """
    if _is_installed(folder, _standard_directories()):
        return (), False
    files: list[str] = []
    with suppress(OSError):
        for record in sorted(Path(folder).glob("*.dist-info/RECORD")):
            lines = record.read_text(errors="replace").splitlines()
            files += (line.partition(",")[0] for line in lines)
    tops = dict.fromkeys(file.partition("/")[0] for file in files if file[:1] not in "./")
    is_compiled = any(file.endswith(tuple(EXTENSION_SUFFIXES)) for file in files)
    return tuple(os.path.join(folder, top, "") for top in tops), is_compiled


@functools.cache
def _standard_directories() -> tuple[str, ...]:
    paths = [sysconfig.get_path(name) for name in ("stdlib", "platstdlib", "purelib", "platlib")]
    unique_paths = dict.fromkeys([*paths, *map(os.path.realpath, paths)])
    return tuple(path.rstrip(os.sep) + os.sep for path in unique_paths)
