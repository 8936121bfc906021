"""The libraries that a job imports: installed modules, which are not sent with its functions.

Pickling notes the modules that it names (`Contents.imports`). `imports_of` adds those that are
imported when tasks run, and `libraries_of` looks up their distributions, for the job's spec. Nodes
compare these with their own: see `coordination/agent/preparation.py`.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from typing import Any

from peerdisco.messages import LIBRARIES_MAX, Library, Need
from peerdisco.program.distributions import Found, find, named, versions_with_requirements
from peerdisco.program.modules import OURS, inner_imports, installed_among, own_names
from peerdisco.program.pickling import Contents

Imports = dict[str, Need]
"""How much each module is needed, by its dotted name."""

ALWAYS_THERE = frozenset({*sys.stdlib_module_names, *OURS, "__main__", "cloudpickle", "disco"})

_ARROW = ("numpy", "pyarrow")
IMPORTED_BY_OURS = {
    "parquet_reader": _ARROW,
    "arrow_reader": _ARROW,
    "excel_tables": ("openpyxl", "xlrd"),
    "Columns": _ARROW,
    **dict.fromkeys(("DatasetStage", "Process", "by_sort_key"), ("duckdb", *_ARROW)),
    **dict.fromkeys(("ReadTask", "WriteTask"), ("duckdb", *_ARROW, "psycopg", "psycopg_binary")),
    "partitioned_output": _ARROW,
}
"""What our own functions and classes import when they run."""


def imports_of(contents: Contents) -> Imports:
    """What the pickles of a job import. Call it within `own_modules_by_value`."""
    inner = [name for function in contents.own_functions() for name in inner_imports(function)]
    for one in contents.definitions.values():
        if one.__name__ in IMPORTED_BY_OURS and str(one.__module__).startswith("peerdisco."):
            inner += IMPORTED_BY_OURS[one.__name__]
    own = set(map(_top, own_names()))
    imports = dict.fromkeys(inner, Need.RUN) | named_imports(contents.imports)
    return {name: need for name, need in imports.items() if _top(name) not in own}


def named_imports(found: Mapping[str, bool]) -> Imports:
    """The `Imports` that correspond to `Contents.imports`."""
    return {name: Need.LOAD if is_sure else Need.RUN for name, is_sure in found.items()}


def merged(*parts: Imports) -> Imports:
    """The union of imports, each with its highest need."""
    pairs = (pair for part in parts for pair in part.items())
    return dict(sorted(pairs, key=lambda pair: pair[1]))


def libraries_of(
    imports: Mapping[str, Need], options: Mapping[str, Any] = {}
) -> tuple[Library, ...]:
    """The libraries behind these imports and the job's `options` for workers, by module.

    Those of a whole job are in the spec of its pack: `jobpack.parse(pack).spec.libraries`.
    """
    wanted = dict.fromkeys(_imports_of_options(options), Need.RUN) | dict(imports)
    tops = installed_among(set(map(_top, wanted)) - ALWAYS_THERE)
    libraries: dict[str, Library] = {}
    for name, need in wanted.items():
        if _top(name) not in tops:
            continue
        found = find(name)
        if found is None and _top(name) not in sys.modules:  # only nodes may have it
            libraries.setdefault(_top(name), Library(_top(name)))
        elif found is not None and found.file:
            known = libraries.get(found.module)
            need = need if _is_plain(found, options) else Need.RUN
            if known is None or need > known.need:
                libraries[found.module] = Library(found.module, *found.distribution[:2], need)
    most_needed = sorted(libraries.values(), key=lambda one: -one.need)[:LIBRARIES_MAX]
    return tuple(sorted(most_needed, key=lambda one: one.module))


def libraries_of_schemes(schemes: Collection[str]) -> tuple[Library, ...]:
    """The libraries with which workers open URLs that have these schemes of fsspec."""
    imports = {"fsspec": Need.RUN} if schemes else {}
    for scheme in schemes:
        with suppress(ImportError, ValueError):  # a task says what is missing
            from fsspec import get_filesystem_class

            imports[get_filesystem_class(scheme).__module__] = Need.RUN
    return libraries_of(imports)


def with_requirements(libraries: Iterable[Library]) -> dict[str, str]:
    """Map the libraries and all their requirements to the versions here. It reads many files.

    `Installation.versions` has the same for a node.
    """
    return versions_with_requirements(one.module for one in libraries)


def lacking_in(lock: str, libraries: Iterable[Library]) -> list[Library]:
    """The libraries that the functions need to load and that this lock is sure to lack.

    Several packages may have one module, as `psycopg2` and `psycopg2-binary` do. So nothing is sure
    if the lock has a package of a similar name, or one whose modules are unknown here.
    """
    needed = [one for one in libraries if one.need is Need.LOAD and one.name]
    locked = [line.partition("==")[0] for line in lock.splitlines()] if needed else []
    words = {word for name in locked for word in name.split("-")}
    lacking = [one for one in needed if words.isdisjoint(one.name.split("-"))]
    return lacking if lacking and all(named(name).name for name in locked) else []


def _imports_of_options(options: Mapping[str, Any]) -> Iterator[str]:
    yield from options.get("required_modules") or ()
    if options.get("output_format") == "parquet":
        yield from _ARROW


def _is_plain(found: Found, options: Mapping[str, Any]) -> bool:
    """Whether workers can get a module only from their node's `sys.path`.

    Otherwise it may come from a file of the job, or a folder that the job or a library adds.
    """
    if getattr(options.get("surroundings"), "adds_folders", False):
        return False
    if any(_top(found.module) in path for path in options.get("required_files") or ()):
        return False
    if os.path.basename(found.folder) in ("site-packages", "dist-packages"):
        return True
    folders = os.environ.get("PYTHONPATH", "").split(os.pathsep)
    return found.folder in map(os.path.normpath, folders)


def _top(module: str) -> str:
    return module.partition(".")[0]
