"""Keeps the internal modules of one release from breaking its pickles in another.

With a function that uses the module `peerdisco`, cloudpickle sends each loaded submodule whose name
occurs in the function, even as an unrelated attribute such as `params.sizes`. Loading imports them,
and another release may lack them.
"""

from __future__ import annotations

import pickle
from importlib import import_module
from types import ModuleType
from typing import Any

from peerdisco.program import cloudpickle_internals as internals
from peerdisco.program.windows import POSIX_PATH_CLASSES, load_node_path
from peerdisco_common.local_paths import is_windows

PUBLIC = ("client", "dataflow", "disco", "functions", "joblib", "util")
"""The submodules of `peerdisco` in which programs find public names."""


def drop_internal(slots: dict[str, Any]) -> None:
    """Remove our internal modules from the submodules in the state of a function."""
    modules = slots[internals.SUBMODULES]
    modules[:] = [module for module in modules if not _is_internal(getattr(module, "__name__", ""))]


class Unpickler(pickle.Unpickler):
    """Loads pickles that name modules which peerdisco no longer has, and a node's paths."""

    def find_class(self, module: str, name: str, /) -> Any:
        """Find what the pickle names, but let imports of removed peerdisco modules succeed."""
        if (module, name) == (internals.MODULE, internals.IMPORT_MODULE):
            return _imported
        if is_windows() and (module, name) in POSIX_PATH_CLASSES:
            return load_node_path
        return super().find_class(module, name)


def _is_internal(name: str) -> bool:
    return name.startswith("peerdisco.") and name.split(".")[1] not in PUBLIC


def _imported(name: str) -> ModuleType:
    try:
        return import_module(name)
    except ModuleNotFoundError as error:
        if not (error.name or "").startswith("peerdisco."):
            raise
        return ModuleType(name)
