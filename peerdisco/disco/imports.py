"""Makes `import disco` mean `peerdisco.disco`, in this process only: nothing is installed."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from importlib import import_module
from importlib.abc import Loader, MetaPathFinder
from importlib.machinery import ModuleSpec
from importlib.util import find_spec
from types import ModuleType

DISCO = "disco"
SCHEMES = f"{DISCO}.schemes"
"""Disco had a module below it for each kind of URL; here one reads them all."""


class OldNames(MetaPathFinder, Loader):
    """Finds the modules of this package where programs look for Disco's."""

    def __init__(self) -> None:
        self._specs: dict[str, ModuleSpec | None] = {}

    def find_spec(
        self, fullname: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        """See MetaPathFinder."""
        del path, target
        is_ours = fullname.partition(".")[0] == DISCO and find_spec(_name_here(fullname))
        return ModuleSpec(fullname, self) if is_ours else None

    def create_module(self, spec: ModuleSpec) -> ModuleType:
        """The module itself, not a second one."""
        module = import_module(_name_here(spec.name))
        self._specs[module.__name__] = module.__spec__
        return module

    def exec_module(self, module: ModuleType) -> None:
        """It has been executed; the import system has only put another name on it."""
        module.__spec__ = self._specs.pop(module.__name__)


def install() -> None:
    """From now on this process finds Disco's modules."""
    if not any(isinstance(finder, OldNames) for finder in sys.meta_path):
        sys.meta_path.insert(0, OldNames())


def _name_here(name: str) -> str:
    if name.startswith(f"{SCHEMES}.scheme_"):
        name = SCHEMES
    return f"peerdisco.{name}"
