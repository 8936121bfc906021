"""Finds the modules that functions use without importing them; jobs do this automatically."""

import sysconfig
from collections.abc import Callable, Iterable, Iterator
from importlib.util import find_spec
from pathlib import Path
from types import ModuleType
from typing import Any

from peerdisco.disco.error import DiscoError
from peerdisco.disco.nodes import MODULES, named_modules, plain_function, unknown_names
from peerdisco.program.bytecode import global_uses

type ModuleSpec = str | tuple[str, str]
"""An entry of `required_modules`: a module's name, or a local module's name and file."""


class ModUtilImportError(DiscoError, ImportError):
    """A function uses a name like a module, but there is no such module."""


def find_modules(
    functions: Iterable[Callable[..., Any]],
    send_modules: bool = True,
    recurse: bool = True,
    exclude: Iterable[str] = (),
) -> list[ModuleSpec]:
    """Find the modules that functions use.

    If `send_modules` is set, each local module is returned together with its file.

    Raises ModUtilImportError.
    """
    excluded = set(exclude)
    specs: list[ModuleSpec] = []
    for function in functions:
        used = (*named_modules([function]), *parse_function(function))
        names = [name for name in used if name not in excluded]
        try:
            specs += locate_modules(names, recurse) if send_modules else names
        except ImportError as error:
            raise ModUtilImportError(
                f"{function!r} uses a module that cannot be found: {error}"
            ) from None
    return list(dict.fromkeys(specs))


def parse_function(function: Callable[..., Any]) -> list[str]:
    """Return the names of the modules whose attributes a function uses, imported or not."""
    plain = plain_function(function)
    if plain is None:
        return []
    unbound = {*unknown_names(plain), *MODULES}
    names = []
    for name, *attributes in global_uses(plain.__code__, only_reads=True):
        if attributes and isinstance(bound := plain.__globals__.get(name), ModuleType):
            names.append(bound.__name__)
        elif attributes and name in unbound and name not in plain.__globals__:
            names.append(name)
    return [name for name in dict.fromkeys(names) if name.partition(".")[0] != "peerdisco"]


def locate_modules(modules: Iterable[str], recurse: bool = True) -> list[ModuleSpec]:
    """Return the modules' names, paired with their files if they are local. Raises ImportError.

    With `recurse`, also return the modules that these import from their own directory.
    """
    installed = tuple(sysconfig.get_paths().values())
    specs: list[ModuleSpec] = []
    for name in modules:
        spec = find_spec(name)
        if spec is None:
            raise ModuleNotFoundError(f"No module named {name!r}", name=name)
        file = spec.origin if spec.has_location else None
        if file is None or file.startswith(installed):
            specs.append(name)
        else:
            specs += [(name, file), *(_imported_siblings(file) if recurse else ())]
    return list(dict.fromkeys(specs))


def _imported_siblings(file: str) -> Iterator[tuple[str, str]]:
    from modulefinder import ModuleFinder  # rarely needed

    if not file.endswith(".py") or Path(file).name == "__init__.py":
        return
    finder = ModuleFinder([str(Path(file).parent)])
    finder.run_script(file)
    for name, module in finder.modules.items():
        if (path := vars(module)["__file__"]) and name != "__main__" and "." not in name:
            yield name, path


__all__ = ["ModUtilImportError", "find_modules", "locate_modules", "parse_function"]
