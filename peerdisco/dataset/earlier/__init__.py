"""Runs the job packs of programs with 0.4.0, so that nodes can be upgraded before their clients.

Such packs name classes and functions in modules that have moved. These names lead to the new ones.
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
    """Let pickles import the modules of 0.4.0."""
    for name in _MOVED:
        sys.modules.setdefault(f"{_PACKAGE}.{name}", _Moved(f"{_PACKAGE}.{name}"))
