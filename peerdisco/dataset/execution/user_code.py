"""Tells the user's own modules from libraries, for the state check in `function_state.py`."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from contextlib import suppress
from functools import cache, partial
from pathlib import Path
from typing import Any

from peerdisco.program.modules import is_library_module, is_on_every_node

CYTHON = "_cython"
"""The prefix of the modules, without files, that define the types of compiled functions."""


class UserCode:
    """The modules that belong to the program of some row functions.

    An installed package counts too if it defines one of the functions, or if it was installed from
    a folder, a file or a repository instead of a package index.
    """

    def __init__(self, functions: Sequence[Any]) -> None:
        self._packages: set[str] = set()
        for function in functions:
            called = function.func if isinstance(function, partial) else function
            module = str(getattr(called, "__module__", ""))
            if not is_on_every_node(module):
                self._packages.add(module.partition(".")[0])
        self._answers: dict[str, bool] = {}

    def includes(self, module: object) -> bool:
        """Return True if the module with this name belongs to the user's program."""
        name = str(module)
        if name not in self._answers:
            self._answers[name] = self._is_own(name)
        return self._answers[name]

    def _is_own(self, module: str) -> bool:
        if is_on_every_node(module) or module.startswith(CYTHON):
            return False
        package = module.partition(".")[0]
        if package in self._packages or not is_library_module(module):
            return True
        return any(package in _list_direct_installs(str(folder)) for folder in sys.path)


@cache
def _list_direct_installs(folder: str) -> frozenset[str]:
    """Return the top-level modules in a folder that were not installed from a package index."""
    modules: set[str] = set()
    for origin in Path(folder).glob("*.dist-info/direct_url.json"):  # See PEP 610.
        with suppress(OSError):
            # Conda's packages keep this file from the machine that has built them.
            if origin.with_name("INSTALLER").read_bytes().strip() != b"conda":
                record = origin.with_name("RECORD").read_text(encoding="utf-8", errors="replace")
                paths = (line.partition(",")[0] for line in record.splitlines())
                modules.update(path.partition("/")[0].removesuffix(".py") for path in paths)
    return frozenset(modules)
