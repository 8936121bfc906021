"""Makes `import disco` load `peerdisco.disco` in this process, without installing anything."""

import sys
from collections.abc import Sequence
from importlib import import_module
from importlib.abc import Loader, MetaPathFinder
from importlib.machinery import ModuleSpec
from importlib.util import find_spec
from types import ModuleType
from typing import override

DISCO = "disco"
SCHEMES = f"{DISCO}.schemes"
"""The module that stands in for Disco's submodule of each URL scheme."""


class DiscoFinder(MetaPathFinder, Loader):
    """Resolves Disco's module names to the modules of `peerdisco.disco`."""

    def __init__(self) -> None:
        self._specs: dict[str, ModuleSpec | None] = {}

    @override
    def find_spec(
        self, fullname: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        is_ours = fullname.partition(".")[0] == DISCO and find_spec(_real_name(fullname))
        return ModuleSpec(fullname, self) if is_ours else None

    def create_module(self, spec: ModuleSpec) -> ModuleType:
        """Return the existing module instead of a copy."""
        module = import_module(_real_name(spec.name))
        self._specs[module.__name__] = module.__spec__
        return module

    def exec_module(self, module: ModuleType) -> None:
        """Restore the module's `__spec__`, which the import system has replaced.

        The module is not executed, because it has already run.
        """
        module.__spec__ = self._specs.pop(module.__name__)


def install() -> None:
    """Make `import disco` work in this process."""
    if not any(isinstance(finder, DiscoFinder) for finder in sys.meta_path):
        sys.meta_path.insert(0, DiscoFinder())


def _real_name(name: str) -> str:
    if name.startswith(f"{SCHEMES}.scheme_"):
        name = SCHEMES
    return f"peerdisco.{name}"
