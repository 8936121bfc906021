"""Imports inside a job's functions, done once in the template instead of in every task.

Disco's programs import in the function that needs a module, which would cost each task the loading
of, say, pandas. Functions that look at the environment are left alone: they may set a variable that
the module reads when it is loaded.
"""

from __future__ import annotations

import dis
import importlib
import sys
from collections.abc import Iterable, Iterator
from types import CodeType, FunctionType

ENVIRONMENT = frozenset({"environ", "environb", "putenv", "unsetenv"})

LATER = {"pyarrow.compute": "pyarrow.acero"}
"""Libraries whose first use imports another one, which takes longer than all else."""


def import_ahead(functions: Iterable[FunctionType]) -> None:
    """Import what functions will; what cannot be imported is for the task to find out."""
    named = [name for one in functions for name in _imports(one)]
    named += [later for name, later in LATER.items() if name in sys.modules]
    for name in dict.fromkeys(named):
        try:
            importlib.import_module(name)
        except BaseException:  # noqa: S112 - it is raised again where the user can see it
            continue


def _imports(function: FunctionType) -> Iterator[str]:
    """The modules that a function imports by an absolute name."""
    codes = list(_codes(function.__code__))
    if any(ENVIRONMENT.intersection(code.co_names) for code in codes):
        return
    for code in codes:
        level = 0
        for instruction in dis.get_instructions(code):
            if instruction.opname == "IMPORT_NAME" and level == 0:
                yield str(instruction.argval)
            if isinstance(instruction.argval, int):
                level = instruction.argval  # the last number before an import


def _codes(code: CodeType) -> Iterator[CodeType]:
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _codes(constant)
