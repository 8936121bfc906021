"""Keeps modules importable under the names that they had in earlier releases.

This is needed for modules that define a type which the public API accepts or returns, because
users' programs may import the type from there.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any


def keep_importable(package: str, moved: Mapping[str, str]) -> None:
    """Install an import hook that keeps renamed modules importable under their old names.

    `moved` maps the old module names in `package` to the new names.
    """
    finder: Any = _Finder(package, moved)  # the base classes in `importlib.abc` import slowly
    sys.meta_path.append(finder)  # appended last, so that it is asked only for missing modules


class _Finder:
    """An import finder that makes renamed modules importable under their old names.

    Importing an old name yields a module with the public attributes of the new one.
    """

    def __init__(self, package: str, moved: Mapping[str, str]) -> None:
        self._package = package
        self._homes = {f"{package}.{old}": new for old, new in moved.items()}

    def find_spec(self, name: str, *_: object, **__: object) -> ModuleSpec | None:
        is_folder = any(old.rpartition(".")[0] == name for old in self._homes)
        loader: Any = self
        is_known = is_folder or name in self._homes
        return ModuleSpec(name, loader, is_package=is_folder) if is_known else None

    def create_module(self, _: ModuleSpec) -> None:
        """Let the import system create an ordinary module."""

    def exec_module(self, module: ModuleType) -> None:
        if home := self._homes.get(module.__name__):
            names = vars(import_module(home, self._package))
            vars(module).update({name: value for name, value in names.items() if name[0] != "_"})
