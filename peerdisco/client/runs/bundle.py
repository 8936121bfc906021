"""Collects a program's source, its own modules and its data files, without running any of them."""

from __future__ import annotations

import ast
import os
import sys
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from importlib.machinery import ModuleSpec, PathFinder
from importlib.util import find_spec
from pathlib import Path

from peerdisco.client.errors import BadJob
from peerdisco.jobpack import PACK_BYTES_MAX
from peerdisco.program.files import PACKAGE_BYTES_MAX, PACKAGE_FILES_MAX, package_files
from peerdisco.program.modules import OURS, installed_among

DATASET_NAMES = frozenset(
    {"read", "read_sql", "query", "from_items", "Dataset", "parquet_reader", "Columns"}
)
DATASET_LIBRARIES = ("duckdb", "numpy", "pyarrow")
"""What peerdisco imports when a program uses one of the `DATASET_NAMES`."""
DATABASE_NAMES = frozenset({"read_sql", "write_sql"})
DATABASE_LIBRARIES = ("psycopg", "psycopg_binary")
"""What tasks may import when a program uses one of the `DATABASE_NAMES`."""


class Bundle:
    """The program, modules and data files that are uploaded to run a program on the cluster.

    The constructor may raise BadJob.

    Args:
        provided: The top-level modules that the run's packages install.

    Attributes:
        files: The contents of the files, by their paths in the run's working directory.
        libraries: The installed modules that the files import.
    """

    def __init__(
        self, program: Path, extra_files: Iterable[str | Path], provided: Collection[str]
    ) -> None:
        self.files: dict[str, bytes] = {}
        self.libraries: set[str] = set()
        self._folder = program.resolve().parent
        self._provided = provided
        self._visited: set[str] = set()
        self._total_bytes = 0
        source = self._read(program)
        try:
            self._imports = list(_find_imports(source))
        except (SyntaxError, ValueError) as error:
            reason = str(error).replace("<unknown>, ", "")
            raise BadJob(f"{program} is not a valid Python program: {reason}") from None
        self.files[program.name] = source
        for path in map(Path, extra_files):
            self._add_path(path, self._name_in_run(path))
        while self._imports:
            self._add_module(self._imports.pop())

    def _name_in_run(self, path: Path) -> str:
        """Return the path that a local file will have in the run's working directory.

        This is the file's path relative to the program's folder or, failing that, to the current
        directory. A file outside both folders keeps only its base name.
        """
        absolute = Path(os.path.abspath(path))
        absolute = absolute.parent.resolve() / absolute.name
        for folder in (self._folder, Path.cwd()):
            if absolute.is_relative_to(folder):
                return absolute.relative_to(folder).as_posix()
        return absolute.name

    def _add_module(self, module: str) -> None:
        top = module.partition(".")[0]
        if module in self._visited or top in OURS or top == "__main__":
            return
        self._visited.add(module)
        spec = None if top in self._provided else self._find_own(top)
        if spec is None:
            self.libraries.add(module)
        elif module != top:
            self._imports.append(top)
        elif spec.submodule_search_locations is None:
            self._add_path(Path(str(spec.origin)), Path(str(spec.origin)).name)
        else:
            for folder in spec.submodule_search_locations:
                self._add_path(Path(folder), top)

    def _find_own(self, top: str) -> ModuleSpec | None:
        """Return the import spec of a user's module, or None for a library or a missing module.

        The module is looked up as the program would look it up.
        """
        beside = PathFinder.find_spec(top, [str(self._folder)])
        if beside is not None and beside.has_location:
            return beside
        if top in sys.stdlib_module_names:
            return None
        elsewhere = find_spec(top)
        if elsewhere is None:
            return beside  # Python imports a folder without `__init__.py` only as a last resort.
        return None if installed_among([top]) else elsewhere

    def _add_path(self, path: Path, name: str) -> None:
        if not path.is_dir():
            self._add_file(name, self._read(path))
            return
        files = package_files(path)
        if files is None:
            raise BadJob(
                f"the folder {path} is too large to send with a run. The limits are "
                f"{PACKAGE_FILES_MAX} files and {PACKAGE_BYTES_MAX >> 20} MiB. Move large data "
                "to a tag"
            )
        for inner_name, content in files.items():
            self._add_file(Path(name, inner_name).as_posix(), content)

    def _add_file(self, name: str, content: bytes) -> None:
        if self.files.setdefault(name, content) != content:
            raise BadJob(f"two different files would both be named {name} in the run. Rename one")
        if name.endswith(".py"):
            with suppress(SyntaxError, ValueError):  # The program may never import this file.
                self._imports += _find_imports(content)

    def _read(self, path: Path) -> bytes:
        try:
            self._total_bytes += path.stat().st_size
            if self._total_bytes > PACK_BYTES_MAX:
                raise BadJob(
                    f"with {path}, the run's files exceed {PACK_BYTES_MAX >> 20} MiB. Move large "
                    "data to a tag"
                )
            return path.read_bytes()
        except OSError as error:
            raise BadJob(f"cannot read {path}: {error.strerror}") from None


def _find_imports(source: bytes) -> Iterator[str]:
    """Yield the modules that a source file may import by their absolute names."""
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Import(names=aliases):
                yield from (alias.name for alias in aliases)
            case ast.ImportFrom(module=str(module), names=aliases, level=0):
                names = [alias.name for alias in aliases if alias.name != "*"]
                yield module
                yield from (f"{module}.{name}" for name in names)
                if module.startswith("peerdisco") and not DATASET_NAMES.isdisjoint(names):
                    yield from DATASET_LIBRARIES
            case ast.Attribute(attr=name) | ast.Name(id=name) if name in DATABASE_NAMES:
                yield from filter(find_spec, (*DATASET_LIBRARIES, *DATABASE_LIBRARIES))
            case ast.Attribute(value=ast.Name(id="peerdisco"), attr=name) if name in DATASET_NAMES:
                yield from DATASET_LIBRARIES
