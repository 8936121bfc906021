"""Unpicklers that refuse the bytecode of another Python, which would crash the interpreter.

cloudpickle stores the user's functions, and the methods of the user's classes, as bytecode. Job
packs name their Python, but records and results outlive their jobs, so the code itself is checked.
"""

import gc
import io
import pickle
import sys
import weakref
from functools import partial
from types import CodeType
from typing import Any

from peerdisco.program import cloudpickle_internals as internals
from peerdisco.program import submodules
from peerdisco.program.bytecode import is_own_bytecode

_INSTRUCTIONS, _FREE_VARIABLES = 6, 16
"""Positions among the arguments of `CodeType`."""


class ForeignCode(pickle.UnpicklingError):
    """A pickle contains a function or class that another minor version of Python has compiled."""

    def __str__(self) -> str:
        return (
            "the data contains code that another version of Python has stored, and that cannot run "
            f"on Python {sys.version_info.major}.{sys.version_info.minor}. If it contains "
            "instances of your classes, define or import those classes in this program. Otherwise, "
            "read it with the Python that stored it, or compute it again"
        )


class CheckingUnpickler(submodules.Unpickler):
    """An unpickler that raises ForeignCode before it creates code of another Python.

    Attributes:
        skipped: If set, this class replaces what cannot be loaded, and nothing is raised.
    """

    skipped: type | None = None

    def find_class(self, module: str, name: str, /) -> Any:
        """Look up a pickled name, substituting a constructor that checks code objects."""
        try:
            target = super().find_class(module, name)
        except AttributeError as error:
            # The definition of a dataclass names internals that a later Python may lack.
            if module not in sys.stdlib_module_names:
                raise
            if self.skipped is None:
                raise ForeignCode from error
            return self.skipped
        if (module, name) == (internals.MODULE, internals.FIND_BUILTIN_TYPE):
            # A pickle that only mentions the type `CodeType` receives this constructor too.
            make_code = partial(_make_code, self.skipped)
            return lambda kind: make_code if kind == "CodeType" else target(kind)
        return target


def load_with_own_classes(data: bytes) -> Any:
    """Unpickle another Python's instances, using this program's classes of the same names.

    The stored definitions of the classes are skipped. Raises ForeignCode if the value needs
    anything that was skipped, such as a function.
    """
    loader = _NamesakeUnpickler(io.BytesIO(data))
    loader.skipped = type("Skipped", (), {"__init__": lambda *_, **__: None})
    skipped = weakref.ref(loader.skipped)
    try:
        value = loader.load()
    except Exception as error:
        raise ForeignCode from error
    del loader
    # The first collection frees the skipped functions, and the second the class in their code.
    for _ in range(2):
        gc.collect()
    if skipped() is not None:
        raise ForeignCode
    return value


class _NamesakeUnpickler(CheckingUnpickler):
    def find_class(self, module: str, name: str, /) -> Any:
        if module == internals.MODULE and name in internals.MAKE_TYPES:
            return partial(_find_namesake, self.skipped, name == internals.MAKE_ENUM)
        if module == internals.MODULE and name == internals.FILL_CLASS:
            return lambda kind, _state: kind
        return super().find_class(module, name)


def _find_namesake(skipped: type | None, is_enum: bool, *arguments: Any) -> type | None:
    module = arguments[4] if is_enum else arguments[3].get("__module__")
    kind = getattr(sys.modules.get(module), "__dict__", {}).get(arguments[1])
    return kind if isinstance(kind, type) else skipped


def _make_code(skipped: type | None, *arguments: Any) -> CodeType:
    if is_own_bytecode(arguments[_INSTRUCTIONS]):
        return CodeType(*arguments)
    if skipped is None:
        raise ForeignCode
    # Unpickling may call the function, so both the function and its result must refer to `skipped`.
    template = (lambda *_, **__: "result").__code__
    constants = (skipped,) * len(template.co_consts)
    return template.replace(co_consts=constants, co_freevars=arguments[_FREE_VARIABLES])
