"""Sends the functions of a map or an Executor to the processes that `multiprocessing` starts.

Unless it is forked, such a child looks up a function by its name. It loads the job pack for that
(`main_shim.py`), but these functions arrive later, with the items. A child of a `Pool` that
does not find one dies and is replaced forever.
"""

import multiprocessing
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from peerdisco.program.extras import WholeModule
from peerdisco.program.pickling import dumps
from peerdisco.worker.program.definitions import Definitions


def share_with_children(definitions: Definitions) -> None:
    """Let each child that is not forked load the program's modules as they are when it starts."""
    # A process passes this dictionary on, and a child unpickles it before the function to run.
    inherited = multiprocessing.current_process()._config  # type: ignore[attr-defined]  # noqa: SLF001
    inherited["peerdisco"] = _Program(definitions)


@dataclass(frozen=True)
class _Program:
    """Pickles as a call that loads the user's modules."""

    definitions: Definitions

    def __reduce__(self) -> tuple[Any, ...]:
        modules = self.definitions.modules
        return _load, (dumps(list(map(WholeModule, modules))), [item.__name__ for item in modules])


def _load(data: bytes, modules: list[str]) -> _Program:
    definitions = Definitions(lambda _: Path())
    definitions.load(data, modules)
    return _Program(definitions)
