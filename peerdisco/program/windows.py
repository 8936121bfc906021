"""Converts paths, and the functions of `os` and `os.path`, between a Windows client and the nodes.

The ordinary pickles of these objects name one operating system's implementation. The other system
either lacks that implementation or, worse, applies it to its own paths. Pickles from clients on
other systems never refer to this module.
"""

import os
from collections.abc import Callable
from functools import cache
from importlib import import_module
from pathlib import Path, PurePath, PurePosixPath, PureWindowsPath, WindowsPath
from typing import Any, NoReturn

from peerdisco.program.cloudpickle_internals import CallOnLoad
from peerdisco_common.local_paths import is_windows

PATH_MODULE = "ntpath"
POSIX_PATH_CLASSES = frozenset({("pathlib", "PosixPath"), ("pathlib._local", "PosixPath")})

type Reduced = tuple[Callable[..., Any], tuple[Any, ...]]


class ClientPath(PureWindowsPath):
    """A Windows path with a drive, as seen on a node. It can be inspected but not opened."""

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
    """Unpickle a Windows path with a drive, as a `Path` on Windows and a `ClientPath` elsewhere."""
    return Path(text) if is_windows() else ClientPath(text)


def load_node_path(*parts: str) -> PurePath:
    """Unpickle a node's path on Windows. It stays a POSIX path if Windows would misread it."""
    original = PurePosixPath(*parts)
    converted = Path(original)
    is_same = not converted.drive and converted.as_posix() == str(original)
    return converted if is_same else original


def reduce_for_nodes(value: object) -> Reduced | None:
    """Return a portable reduce tuple for a Windows-specific object, or None for other objects."""
    if type(value) is WindowsPath:
        return (load_client_path, (str(value),)) if value.drive else (Path, (value.as_posix(),))
    if value is WindowsPath:
        return find_attribute, ("pathlib", "Path")
    return _list_system_objects().get(id(value))


def keep_named_module(variables: dict[str, Any]) -> None:
    """Make a function's global `ntpath` unpickle as `ntpath`, not as the node's `os.path`.

    On Windows both names refer to the same module. `variables` is updated in place.
    """
    if variables.get(PATH_MODULE) is os.path:
        variables[PATH_MODULE] = CallOnLoad(import_module, (PATH_MODULE,))


def find_attribute(module: str, name: str) -> Any:
    """Import a module on this machine and return its attribute `name`.

    Pickles call this function.
    """
    return getattr(import_module(module), name)


@cache
def _list_system_objects() -> dict[int, Reduced]:
    """Map the `id` of each Windows-specific object in `os` and `os.path` to its reduce tuple."""
    reductions: dict[int, Reduced] = {id(os.path): (import_module, ("os.path",))}
    for module_name, module in (("os.path", os.path), ("os", os)):
        for name in module.__all__:
            value = getattr(module, name, None)
            if getattr(value, "__module__", "") in ("nt", PATH_MODULE):
                reductions[id(value)] = find_attribute, (module_name, name)
    return reductions
