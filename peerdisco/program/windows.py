"""Carries paths, and the functions of `os` and `os.path`, between a Windows client and the nodes.

Their ordinary pickles name the implementation of one operating system, which the other one lacks
or, worse, applies to its own paths. Pickles of other clients never refer to this module.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from functools import cache
from importlib import import_module
from pathlib import Path, PurePath, PurePosixPath, PureWindowsPath, WindowsPath
from typing import Any, NoReturn

from peerdisco_common.local_paths import is_windows

PATH_MODULE = "ntpath"
POSIX_PATH_CLASSES = frozenset({("pathlib", "PosixPath"), ("pathlib._local", "PosixPath")})

Reduced = tuple[Callable[..., Any], tuple[Any, ...]]


class ClientPath(PureWindowsPath):
    """A path with a drive, on a node. It has a name and parts, but it cannot be opened."""

    __slots__ = ()

    def __fspath__(self) -> NoReturn:
        raise OSError(
            f"{self} is on the Windows machine that submitted the job, and the nodes cannot see "
            "it. Pass the file as an input or in required_files, and return what you want to save"
        )

    def __getattr__(self, name: str) -> Any:
        if not name.startswith("_") and hasattr(Path, name):
            return lambda *_, **__: os.fspath(self)
        raise AttributeError(f"{type(self).__name__!r} object has no attribute {name!r}")

    def __reduce__(self) -> Reduced:
        return load_client_path, (str(self),)


def load_client_path(text: str) -> PurePath:
    """Unpickle a path with a drive. Back on Windows, it is an ordinary path again."""
    return Path(text) if is_windows() else ClientPath(text)


def load_node_path(*parts: str) -> PurePath:
    """Unpickle a node's path on Windows. It stays a POSIX path if Windows would misread it."""
    original = PurePosixPath(*parts)
    converted = Path(original)
    is_same = not converted.drive and converted.as_posix() == str(original)
    return converted if is_same else original


def reduce_for_nodes(value: object) -> Reduced | None:
    """Reduce an object that is specific to Windows; return None for any other object."""
    if type(value) is WindowsPath:
        return (load_client_path, (str(value),)) if value.drive else (Path, (value.as_posix(),))
    if value is WindowsPath:
        return find_attribute, ("pathlib", "Path")
    return _list_system_objects().get(id(value))


def keep_named_module(variables: dict[str, Any]) -> None:
    """Preserve `import ntpath` in a function's pickled globals, since it is no alias of os.path."""
    if variables.get(PATH_MODULE) is os.path:
        variables[PATH_MODULE] = _ImportOnLoad()


def find_attribute(module: str, name: str) -> Any:
    """Return this machine's own version of an attribute of a module."""
    return getattr(import_module(module), name)


class _ImportOnLoad:
    def __reduce__(self) -> Reduced:
        return import_module, (PATH_MODULE,)


@cache
def _list_system_objects() -> dict[int, Reduced]:
    found: dict[int, Reduced] = {id(os.path): (import_module, ("os.path",))}
    for module_name, module in (("os.path", os.path), ("os", os)):
        for name in module.__all__:
            value = getattr(module, name, None)
            if getattr(value, "__module__", "") in ("nt", PATH_MODULE):
                found[id(value)] = find_attribute, (module_name, name)
    return found
