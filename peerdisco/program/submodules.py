"""Prevents pickles from depending on internal modules that another release may lack.

If a function uses the module `peerdisco`, cloudpickle also records each loaded submodule whose name
occurs in the function, even as an unrelated attribute such as `params.sizes`. Unpickling imports
these submodules, which fails if another release has moved or removed one.
"""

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
    """Remove peerdisco's internal modules from the submodules that a pickled function imports.

    `slots` is the second part of the state that cloudpickle builds for the function.
    """
    modules = slots[internals.SUBMODULES]
    modules[:] = [module for module in modules if not _is_internal(getattr(module, "__name__", ""))]


class Unpickler(pickle.Unpickler):
    """An unpickler that tolerates removed peerdisco modules, and POSIX paths on Windows."""

    def find_class(self, module: str, name: str, /) -> Any:
        """Look up a pickled name, substituting tolerant loaders for imports and POSIX paths."""
        if (module, name) == (internals.MODULE, internals.IMPORT_MODULE):
            return _import_or_stub
        if is_windows() and (module, name) in POSIX_PATH_CLASSES:
            return load_node_path
        return super().find_class(module, name)


def _is_internal(name: str) -> bool:
    return name.startswith("peerdisco.") and name.split(".")[1] not in PUBLIC


def _import_or_stub(name: str) -> ModuleType:
    try:
        return import_module(name)
    except ModuleNotFoundError as error:
        if not (error.name or "").startswith("peerdisco."):
            raise
        return ModuleType(name)
