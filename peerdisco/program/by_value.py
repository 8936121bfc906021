"""Pickles the user's functions and classes repeatedly, together with their dependencies."""

from __future__ import annotations

import sys
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, nullcontext
from types import FunctionType, ModuleType
from typing import Any, TypeVar

from peerdisco.program.extras import dumped_with_extras
from peerdisco.program.files import Package, needed_packages
from peerdisco.program.libraries import Imports, imports_of, merged, named_imports
from peerdisco.program.modules import as_libraries, find_own_modules, own_modules_by_value
from peerdisco.program.pickling import Contents, Namespaces, home_of
from peerdisco.program.survey import code_digest
from peerdisco_common.bounded import BoundedDict

T = TypeVar("T")

FUNCTIONS_MAX = 10_000
"""The most function names whose earlier definitions are remembered."""


class ByValue:
    """Pickles the program's functions and classes for one map or Executor.

    Args:
        lock: Held while the program's modules are registered with cloudpickle.
        resumes: Whether the job reuses values of an earlier run, which must get this run's classes.
        provided: The top-level modules of the job's packages, which are not sent.

    Attributes:
        warnings: Texts about what will differ in the tasks, for the client to show and remove.
        recent_imports: The modules that definitions have needed since this was last emptied.
        redefinitions: How often new code was found under a name that had been pickled before.
    """

    def __init__(
        self,
        lock: AbstractContextManager[object] | None = None,
        *,
        resumes: bool = False,
        provided: Collection[str] = (),
    ) -> None:
        self._lock, self._resumes, self._provided = lock or nullcontext(), resumes, provided
        self._loaded: list[ModuleType] = []
        self._own: list[ModuleType] = []
        self._packages: dict[str, Package] = {}
        self._imports: Imports = {}
        self._named: dict[str, bool] = {}
        self._codes: BoundedDict[str, set[bytes]] = BoundedDict(FUNCTIONS_MAX)
        self.namespaces = Namespaces()
        self.warnings: dict[str, None] = {}
        self.recent_imports: Imports = {}
        self.redefinitions = 0
        self.is_active = False

    def imports(self) -> Imports:
        """Return the modules that everything pickled so far needs. Safe in any thread."""
        return merged(self._imports, named_imports(self._named.copy()))

    def contents(self, *, of_data: bool = False) -> Contents:
        """Return an empty `Contents`, in which a pickler records what it encounters.

        Pass `of_data=True` for a pickler that writes only data, and no functions or classes.
        """
        imports = self._named if of_data else {}
        return Contents(
            imports=imports,
            claims_classes=self._resumes,
            updates_classes=True,
            namespaces=self.namespaces,
        )

    @contextmanager
    def active(self) -> Iterator[None]:
        """Return a context in which the program's own modules are pickled by value.

        Do not advance the user's input iterable inside this context, because it may submit jobs.
        """
        if self.is_active:
            yield
            return
        if (loaded := list(sys.modules.values())) != self._loaded:  # finding own modules is slow
            with as_libraries(self._provided):
                self._loaded, self._own = loaded, find_own_modules()
        with self._lock, as_libraries(self._provided), own_modules_by_value(self._own):
            self.is_active = True
            try:
                yield
            finally:
                self.is_active = False

    def dumped(
        self, named: Mapping[str, Any], contents: Contents, dump: Callable[[object], T]
    ) -> tuple[T, tuple[Package, ...]]:
        """Pickle `named` by calling `dump`, and return the result and the packages that it needs.

        Call this method inside an `active()` block.
        """
        dumped = dumped_with_extras(named, contents, self.warnings.setdefault, dump)
        if contents.generators:
            self.warnings[contents.about_generators()] = None
        self.recent_imports = merged(self.recent_imports, imports_of(contents))
        self._imports = merged(self._imports, self.recent_imports)
        functions = contents.own_functions()
        self.redefinitions += any([self._is_redefined(function) for function in functions])  # noqa: C419 - all are noted
        return dumped, needed_packages(functions, self.warnings.setdefault, self._packages)

    def _is_redefined(self, function: FunctionType) -> bool:
        """Record a function's code, and return True if it is new code for a name seen before."""
        if not (home := home_of(function)):
            return False
        earlier = self._codes.setdefault(f"{home}:{function.__qualname__}", set())
        is_new = (digest := code_digest(function.__code__)) not in earlier
        earlier.add(digest)
        return is_new and len(earlier) > 1
