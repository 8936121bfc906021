"""Runs the program's `__init_subclass__` and metaclasses for the classes that a node rebuilds.

What these hooks did to the program's variables was pickled, so here it is undone. What they did to
libraries, such as `Sequence.register(cls)`, was not, so they must run. A class is rebuilt without
its attributes at first; a hook that fails on it, or is not loaded yet, runs when all is loaded.
"""

import gc
import warnings
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from enum import Enum
from types import FunctionType, MemberDescriptorType, ModuleType
from typing import Any, get_origin

from peerdisco.program.bytecode import import_statements, variables
from peerdisco.worker.program.snapshot import restoring_state

SUBCLASS, NEW, INIT = "__init_subclass__", "__new__", "__init__"

type _Hooks = dict[tuple[type, str], Any]
"""Hooks by their class and name."""


class ClassHooks:
    """Runs the `__init_subclass__` and metaclass hooks for the classes in one pickle.

    Attributes:
        shared: The ids of the objects that the pickle imports by name, which belong to libraries.
    """

    def __init__(self, own: frozenset[str]) -> None:
        self._own = own
        self._made: dict[int, tuple[type, _Hooks]] = {}
        self.shared: set[int] = set()

    def make(self, make: Callable[..., type], arguments: tuple[Any, ...]) -> type:
        """Create a pickled class by calling cloudpickle's function `make`, running its hooks.

        `arguments` includes the class's metaclass and its bases.
        """
        metaclasses = [argument for argument in arguments if isinstance(argument, type)]
        listed: Iterator[Any] = (
            get_origin(base) or base
            for group in arguments
            if isinstance(group, tuple)
            for base in group
        )
        bases: list[type] = [argument for argument in listed if isinstance(argument, type)]
        hooks = self._of_program(_hooks(bases, metaclasses or map(type, bases)))
        kind = self._with_hooks(lambda: make(*arguments), bases, hooks) if hooks else None
        if kind is None:
            with _replace_hooks(hooks, None):
                kind = make(*arguments)
                hooks = {}
        self._made[id(kind)] = kind, hooks
        return kind

    def fill(self, fill: Callable[..., type], kind: type, state: Any) -> type:
        """Give a class its pickled attributes, and remove any others that a hook has added."""
        _, hooks = self._made.get(id(kind), (kind, {}))
        if hooks and not issubclass(kind, Enum):
            for name, value in list(vars(kind).items()):
                is_pythons = name.startswith(("__", "_abc_")) or type(value) is MemberDescriptorType
                if not is_pythons and name not in state[0]:
                    type.__delattr__(kind, name)
        return fill(kind, state)

    def finish(self) -> None:
        """Run the class hooks that could not run when their classes were created."""
        for kind, done in self._made.values():
            all_hooks = _hooks(kind.__bases__, [type(kind)])
            missed = {
                key: hook for key, hook in self._of_program(all_hooks).items() if key not in done
            }
            if not missed:
                continue
            names = {name for _, name in missed}
            others = {
                key: hook for key, hook in all_hooks.items() if key not in missed and key[1] != NEW
            }
            reason = "a metaclass's __new__ cannot run for a finished class" if NEW in names else ""
            try:
                with (
                    _replace_hooks(others, _nothing),
                    restoring_state([kind], self._own, self.shared),
                ):
                    if SUBCLASS in names:
                        super(kind, kind).__init_subclass__()  # type: ignore[arg-type]  # any class
                    if INIT in names:
                        metaclass: Any = type(kind)
                        metaclass.__init__(kind, kind.__name__, kind.__bases__, dict(vars(kind)))
            except Exception as error:
                reason = f"{type(error).__name__}: {error}"
            if reason and any(map(self._uses_library, missed.values())):
                message = (
                    f"the __init_subclass__ or metaclass of {kind.__qualname__} cannot run again "
                    f"on the nodes ({reason}). If it registers the class with a library, do that "
                    "in the job's functions, too"
                )
                warnings.warn_explicit(message, UserWarning, kind.__module__, 0)

    def _with_hooks(
        self, make: Callable[[], type], bases: list[type], hooks: _Hooks
    ) -> type | None:
        """Create a class with its creation hooks enabled, or return None if a hook fails."""
        parent = bases[0] if bases else object
        before: list[type] = type.__subclasses__(parent)
        roots = [*bases, *(owner for owner, _ in hooks)]
        with suppress(Exception), restoring_state(roots, self._own, self.shared):
            return make()
        known = set(map(id, before))
        # The failed class must not stay among the subclasses.
        after: list[type] = type.__subclasses__(parent)
        if not all(_disown(subclass) for subclass in after if id(subclass) not in known):
            gc.collect()
        return None

    def _of_program(self, hooks: _Hooks) -> _Hooks:
        return {key: hook for key, hook in hooks.items() if key[0].__module__ in self._own}

    def _uses_library(self, hook: Any) -> bool:
        function = getattr(hook, "__func__", hook)
        if not isinstance(function, FunctionType):
            return False
        homes = (
            value.__name__ if isinstance(value, ModuleType) else getattr(value, "__module__", "")
            for _, value in variables(function)
            if isinstance(value, ModuleType) or callable(value)
        )
        return any(import_statements(function)) or not self._own.issuperset(homes)


def _hooks(bases: Iterable[type], metaclasses: Iterable[type]) -> _Hooks:
    """Find the Python hooks that run when a class with these bases and metaclasses is made."""
    return {
        (owner, name): hook
        for kinds, names in ((bases, [SUBCLASS]), (metaclasses, [NEW, INIT]))
        for kind in kinds
        for owner in kind.__mro__
        for name in names
        if isinstance(hook := vars(owner).get(name), FunctionType | classmethod | staticmethod)
    }


def _nothing(*_: object, **__: object) -> None:
    """Do nothing, in place of a class creation hook that has already run."""


@contextmanager
def _replace_hooks(hooks: _Hooks, substitute: Callable[..., None] | None) -> Iterator[None]:
    """Replace the hooks with `substitute` within the block, or remove them if it is None."""
    for owner, name in hooks:
        if substitute is None:
            type.__delattr__(owner, name)
        else:
            type.__setattr__(owner, name, substitute)
    try:
        yield
    finally:
        for (owner, name), hook in hooks.items():
            type.__setattr__(owner, name, hook)


def _disown(kind: type) -> bool:
    """Remove a class from the subclass lists of its bases.

    Returns False if the class's memory layout does not allow its bases to be changed.
    """
    with suppress(TypeError):
        type.__setattr__(kind, "__bases__", (type("Discarded", (), {}),))
        return True
    return False
