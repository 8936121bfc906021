"""Pickles the user's functions and classes for a map or an Executor, with their dependencies.

To pickle a function *by value* is to send its code instead of its name. A map or an Executor does
this many times, so `ByValue` keeps the state that all of those pickles share.
"""

import sys
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, nullcontext
from types import FunctionType, ModuleType
from typing import Any

from peerdisco.program.extras import dump_with_extras
from peerdisco.program.files import Package, needed_packages
from peerdisco.program.generators import SentGenerators
from peerdisco.program.libraries import Imports, imports_of, merge_imports, named_imports
from peerdisco.program.modules import as_libraries, find_own_modules, own_modules_by_value
from peerdisco.program.pickling import Contents, Namespaces, home_of
from peerdisco.program.survey import code_digest
from peerdisco_common.bounded import BoundedDict

FUNCTIONS_MAX = 10_000
"""The maximum number of function names that are tracked to detect redefinitions."""


class ByValue:
    """Pickles the program's functions and classes for one map or Executor.

    Args:
        lock: Held while the program's modules are registered with cloudpickle.
        resumes: Whether the job reuses results of an earlier run. The objects in those results must
            then be loaded as instances of this run's classes.
        provided: The top-level modules that the job's packages install. They are not sent.

    Attributes:
        warnings: Messages about what will behave differently in the tasks. The client shows and
            removes them.
        recent_imports: The modules that pickled definitions have needed since the caller last
            emptied this mapping.
        redefinitions: How many times a function was pickled with new code under a known name.
        generators: Decides which random number generators the tasks must not draw from.
    """

    def __init__(
        self,
        lock: AbstractContextManager[object] | None = None,
        *,
        resumes: bool = False,
        provided: Collection[str] = (),
    ) -> None:
        self._lock = lock or nullcontext()
        self._resumes = resumes
        self._provided = provided
        self._loaded_modules: list[ModuleType] = []
        self._own_modules: list[ModuleType] = []
        self._packages: dict[str, Package] = {}
        self._imports: Imports = {}
        self._data_imports: dict[str, bool] = {}
        self._code_digests: BoundedDict[str, set[bytes]] = BoundedDict(FUNCTIONS_MAX)
        self.namespaces = Namespaces()
        self.warnings: dict[str, None] = {}
        self.recent_imports: Imports = {}
        self.redefinitions = 0
        self.generators = SentGenerators()
        self.is_active = False

    def imports(self) -> Imports:
        """Return the modules that the objects pickled so far depend on.

        This method may be called from any thread.
        """
        return merge_imports(self._imports, named_imports(self._data_imports.copy()))

    def contents(self, *, of_data: bool = False) -> Contents:
        """Return an empty `Contents`, in which a pickler records what it encounters.

        Pass `of_data=True` for a pickler that writes only data, and no functions or classes.
        """
        imports = self._data_imports if of_data else {}
        return Contents(
            must_watch=self.generators.must_watch,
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
        loaded = list(sys.modules.values())
        if loaded != self._loaded_modules:  # The search is slow, so repeat it only after an import.
            with as_libraries(self._provided):
                self._own_modules = find_own_modules()
            self._loaded_modules = loaded
        with self._lock, as_libraries(self._provided), own_modules_by_value(self._own_modules):
            self.is_active = True
            try:
                yield
            finally:
                self.is_active = False

    def dump[T](
        self, named: Mapping[str, Any], contents: Contents, dump: Callable[[object], T]
    ) -> tuple[T, tuple[Package, ...]]:
        """Pickle the objects in `named`, using the function `dump`.

        Returns the result of `dump`, and the user's packages whose files the objects need.

        Call this method inside an `active()` block.
        """
        result = dump_with_extras(named, contents, self.warnings.setdefault, dump)
        self.recent_imports = merge_imports(self.recent_imports, imports_of(contents))
        self._imports = merge_imports(self._imports, self.recent_imports)
        functions = contents.own_functions()
        # Every function must be recorded, so do not stop at the first redefinition.
        are_redefined = [self._record_code(function) for function in functions]
        self.redefinitions += any(are_redefined)
        return result, needed_packages(functions, self.warnings.setdefault, self._packages)

    def _record_code(self, function: FunctionType) -> bool:
        """Record a function's code, and return True if the function has been redefined.

        That is the case if the code is new, but its name has been seen before.
        """
        module = home_of(function)
        if not module:
            return False
        digests = self._code_digests.setdefault(f"{module}:{function.__qualname__}", set())
        digest = code_digest(function.__code__)
        is_new = digest not in digests
        digests.add(digest)
        return is_new and len(digests) > 1
