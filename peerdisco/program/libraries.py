"""Lists the libraries that a job imports. Libraries are installed on the nodes, not sent.

Pickling records the modules that a pickle names (`Contents.imports`). `imports_of` adds the modules
that tasks import when they run, and `libraries_of` looks up their distributions for the job's spec.
Each node compares this list with its own libraries, in `node/coordination/agent/preparation.py`.
"""

import os
import sys
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from typing import Any

from peerdisco.messages import LIBRARIES_MAX, Library, Need
from peerdisco.program.distributions import (
    ModuleLocation,
    find,
    find_distribution,
    versions_with_requirements,
)
from peerdisco.program.modules import OURS, inner_imports, installed_among, own_names
from peerdisco.program.pickling import Contents

type Imports = dict[str, Need]
"""Maps a module's dotted name to its `Need`, which says when the job requires the module."""

ALWAYS_THERE = frozenset({*sys.stdlib_module_names, *OURS, "__main__", "cloudpickle", "disco"})

WARC_LIBRARIES = ("brotli", "warcio")
_ARROW = ("numpy", "pyarrow")
IMPORTED_BY_OURS = {
    "parquet_reader": _ARROW,
    "arrow_reader": _ARROW,
    "excel_tables": ("openpyxl", "xlrd"),
    **dict.fromkeys(("warc_reader", "warc_tables"), WARC_LIBRARIES),
    "iceberg_file_reader": ("pyiceberg",),
    "Columns": _ARROW,
    **dict.fromkeys(("DatasetStage", "Process", "by_sort_key"), ("duckdb", *_ARROW)),
    **dict.fromkeys(("ReadTask", "WriteTask"), ("duckdb", *_ARROW, "psycopg", "psycopg_binary")),
    "partitioned_output": _ARROW,
}
"""The libraries that peerdisco's own functions and classes import when they run, by their names."""


def imports_of(contents: Contents) -> Imports:
    """Return the library modules that a job needs, both to unpickle its functions and to run them.

    Call this function inside an `own_modules_by_value` block.
    """
    run_time_imports = [
        name for function in contents.own_functions() for name in inner_imports(function)
    ]
    for definition in contents.definitions.values():
        libraries = IMPORTED_BY_OURS.get(definition.__name__)
        if libraries and str(definition.__module__).startswith("peerdisco."):
            run_time_imports += libraries
    own = set(map(_top_level, own_names()))
    imports = dict.fromkeys(run_time_imports, Need.RUN) | named_imports(contents.imports)
    return {name: need for name, need in imports.items() if _top_level(name) not in own}


def named_imports(imports: Mapping[str, bool]) -> Imports:
    """Convert `Contents.imports` to `Imports`: True becomes `Need.LOAD`, False `Need.RUN`."""
    return {name: Need.LOAD if is_sure else Need.RUN for name, is_sure in imports.items()}


def merge_imports(*parts: Imports) -> Imports:
    """Merge several `Imports` mappings, keeping the highest `Need` of each module."""
    pairs = (pair for part in parts for pair in part.items())
    return dict(sorted(pairs, key=lambda pair: pair[1]))


def libraries_of(
    imports: Mapping[str, Need], options: Mapping[str, Any] = {}
) -> tuple[Library, ...]:
    """Return the libraries that `imports` and the worker `options` require, sorted by module.

    At most `LIBRARIES_MAX` are returned, preferring the most needed. The libraries of a whole job
    are stored in its job pack: `jobpack.parse(pack).spec.libraries`.
    """
    wanted = dict.fromkeys(_imports_of_options(options), Need.RUN) | dict(imports)
    installed_packages = installed_among(set(map(_top_level, wanted)) - ALWAYS_THERE)
    libraries: dict[str, Library] = {}
    for name, need in wanted.items():
        if _top_level(name) not in installed_packages:
            continue
        location = find(name)
        if location is None and _top_level(name) not in sys.modules:  # only nodes may have it
            libraries.setdefault(_top_level(name), Library(_top_level(name)))
        elif location is not None and location.file:
            earlier = libraries.get(location.module)
            need = need if _must_be_installed(location, options) else Need.RUN
            if earlier is None or need > earlier.need:
                libraries[location.module] = Library(
                    location.module, *location.distribution[:2], need
                )
    most_needed = sorted(libraries.values(), key=lambda library: -library.need)[:LIBRARIES_MAX]
    return tuple(sorted(most_needed, key=lambda library: library.module))


def libraries_of_schemes(schemes: Collection[str]) -> tuple[Library, ...]:
    """Return the libraries that workers need to open URLs with the given fsspec schemes."""
    imports = {"fsspec": Need.RUN} if schemes else {}
    for scheme in schemes:
        with suppress(ImportError, ValueError):  # A task reports the missing library later.
            from fsspec import get_filesystem_class

            imports[get_filesystem_class(scheme).__module__] = Need.RUN
    return libraries_of(imports)


def with_requirements(libraries: Iterable[Library]) -> dict[str, str]:
    """Map the libraries and all their dependencies to their locally installed versions.

    This reads many files. `Installation.versions` holds the same mapping for a node.
    """
    return versions_with_requirements(library.module for library in libraries)


def lacking_in(lock: str, libraries: Iterable[Library]) -> list[Library]:
    """Return the libraries that unpickling needs, but that a lock file certainly lacks.

    `lock` contains one `name==version` line per package. Different packages can provide the same
    module, as `psycopg2` and `psycopg2-binary` do. A library is therefore not reported if the lock
    contains a package with a similar name, or any package whose modules are unknown on this
    machine.
    """
    needed = [library for library in libraries if library.need is Need.LOAD and library.name]
    locked = [line.partition("==")[0] for line in lock.splitlines()] if needed else []
    words = {word for name in locked for word in name.split("-")}
    lacking = [library for library in needed if words.isdisjoint(library.name.split("-"))]
    return lacking if lacking and all(find_distribution(name).name for name in locked) else []


def _imports_of_options(options: Mapping[str, Any]) -> Iterator[str]:
    yield from options.get("required_modules") or ()
    if options.get("output_format") == "parquet":
        yield from _ARROW


def _must_be_installed(location: ModuleLocation, options: Mapping[str, Any]) -> bool:
    """Return True if a module must be installed on a node for workers to import it.

    Returns False if the module may instead come from a file that is sent with the job, or from a
    folder that the job or a library adds to the path.
    """
    if getattr(options.get("surroundings"), "adds_folders", False):
        return False
    if any(_top_level(location.module) in path for path in options.get("required_files") or ()):
        return False
    if os.path.basename(location.folder) in ("site-packages", "dist-packages"):
        return True
    folders = os.environ.get("PYTHONPATH", "").split(os.pathsep)
    return location.folder in map(os.path.normpath, folders)


def _top_level(module: str) -> str:
    return module.partition(".")[0]
