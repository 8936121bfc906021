"""Support for jobs from 0.4.0 clients, so that nodes can be upgraded before clients.

The pickles in those jobs refer to modules that have since moved. This package registers the old
module names, and forwards each lookup to the current implementation.
"""

import sys
from importlib import import_module
from types import ModuleType

_PACKAGE = "peerdisco.dataset"
_MOVED = {
    "steps": "plan.sql_steps",
    "python_steps": "plan.python_steps",
    "nodes": "plan.binding",
    "expressions": "sql.expressions",
    "decoding": "sources.decoding",
    "tasks": "execution.session",
    "csv_types": "earlier.csv",
    "csv_tables": "earlier.csv",
}


class _Moved(ModuleType):
    def __getattr__(self, name: str) -> object:
        if name.startswith("__"):
            raise AttributeError(name)
        changed = import_module(f"{_PACKAGE}.earlier.stages").CHANGED
        home = _MOVED[self.__name__.rpartition(".")[2]]
        return changed.get(name) or getattr(import_module(f"{_PACKAGE}.{home}"), name)


def add_moved_modules() -> None:
    """Register the module names of version 0.4.0, so that its pickles can be loaded."""
    for name in _MOVED:
        sys.modules.setdefault(f"{_PACKAGE}.{name}", _Moved(f"{_PACKAGE}.{name}"))
