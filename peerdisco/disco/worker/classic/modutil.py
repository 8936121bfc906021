"""Finds the modules that functions use without importing them; jobs do this automatically."""

from __future__ import annotations

import sysconfig
from collections.abc import Callable, Iterable
from importlib.util import find_spec
from typing import Any

from peerdisco.disco.nodes import named_modules

ModuleSpec = str | tuple[str, str]
"""For `required_modules`: a name, or that of a local module and its file."""


def find_modules(
    functions: Iterable[Callable[..., Any]],
    send_modules: bool = True,
    recurse: bool = True,
    exclude: Iterable[str] = (),
) -> list[ModuleSpec]:
    """A value for `required_modules`, with the files of local modules if `send_modules`."""
    del recurse  # a module's imports are always sent with it
    names = [name for name in named_modules(functions) if name not in (*exclude,)]
    return locate_modules(names) if send_modules else list(names)


def locate_modules(modules: Iterable[str]) -> list[ModuleSpec]:
    """Modules by their names, local ones with their files."""
    installed = tuple(sysconfig.get_paths().values())
    found: list[ModuleSpec] = []
    for name in modules:
        spec = find_spec(name)
        file = spec.origin if spec is not None and spec.has_location else None
        found.append(name if file is None or file.startswith(installed) else (name, file))
    return found


__all__ = ["find_modules", "locate_modules"]
