"""Collects a program's source, its own modules and its data files, without running any of them."""

import ast
import os
import stat
import sys
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from importlib.machinery import ModuleSpec, PathFinder
from importlib.util import find_spec
from pathlib import Path

from peerdisco.client.errors import BadJob
from peerdisco.client.runs.left_behind import find_imported_files, find_left_behind
from peerdisco.jobpack import PACK_BYTES_MAX
from peerdisco.program.files import PACKAGE_BYTES_MAX, PACKAGE_FILES_MAX, package_files
from peerdisco.program.modules import OURS, installed_among
from peerdisco.worker.left_files import list_names
from peerdisco_common.local_paths import is_windows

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
        program: The path of the program, or with `module`, the name of its module.
        provided: The top-level modules that the run's packages install.
        project: A folder to send as a whole, which becomes the run's working directory.

    Attributes:
        command: The arguments of `python` that start the program.
        files: The contents of the files, by their paths in the run's working directory.
        modes: The permission bits of the files, by the same paths.
        libraries: The installed modules that the files import.
    """

    def __init__(
        self,
        program: Path,
        extra_files: Iterable[str | Path],
        provided: Collection[str],
        *,
        module: bool = False,
        project: Path | None = None,
    ) -> None:
        self.files: dict[str, bytes] = {}
        self.modes: dict[str, int] = {}
        self.libraries: set[str] = set()
        self._project = project and project.resolve()
        self._folder = (self._project or Path.cwd()) if module else program.resolve().parent
        """The folder in which the program looks for modules first."""
        self._root = self._project or self._folder
        self._provided = provided
        self._visited: set[str] = set()
        self._imports: list[str] = []
        self._sources: dict[Path, ast.Module] = {}
        self._sent: set[Path] = set()
        self._project_files: list[Path] = []
        self._total_bytes = 0
        if self._project is not None:
            self._add_project(self._project)
        self.command = self._add_main_module(str(program)) if module else self._add_script(program)
        for path in map(Path, extra_files):
            self._add_path(path, self._name_in_run(path))
        self._add_imports()

    def list_warnings(self, arguments: Iterable[str]) -> Iterator[str]:
        """Yield warnings about local files and modules that the program will not find."""
        paths = find_left_behind(self._sources, self._root, arguments, self._sent)
        if self._project is not None:  # Its rules may leave out a module, such as local settings.
            imported = set(find_imported_files(self._sources, self._folder))
            paths += sorted(
                path for path in imported if path.is_file() and path.resolve() not in self._sent
            )
        if paths:
            names = [os.path.relpath(path) for path in paths]
            advice = "--file PATH" if self._project else "--file PATH, or --project FOLDER"
            yield (
                f"the program refers to {list_names(names)}, which will not be in its folder on "
                f"the cluster. To send files, use {advice}. For credentials, use --secrets"
            )
        if scripts := [name for name in self.files if self._has_broken_first_line(name)]:
            yield (
                f"the nodes cannot start {list_names(scripts)} as a command, because the line "
                "with #! ends with a carriage return. Save scripts with LF line ends"
            )
        edits_path = any(map(_uses_sys_path, self._sources.values()))
        known = {Path(part).stem for name in self.files for part in name.split("/")}
        tops = {module.partition(".")[0] for module in self.libraries} - {*known, *self._provided}
        missing = [top for top in sorted(tops - {"disco"}) if edits_path or Path(top).is_dir()]
        if missing := [top for top in missing if _is_missing(top)]:
            yield (
                f"the program imports {list_names(missing)}, which is neither installed nor in "
                f"{self._folder}, and so is not sent. Use --project with a folder that contains "
                "both the program and its modules, or send the modules with --file"
            )

    def _has_broken_first_line(self, name: str) -> bool:
        is_script = self.files[name].startswith(b"#!") and not name.endswith(".py")
        return is_script and self.files[name].partition(b"\n")[0].endswith(b"\r")

    def _add_project(self, project: Path) -> None:
        from peerdisco.client.runs.project import list_project  # Its library is slow to import.

        if not self._folder.is_relative_to(project):
            raise BadJob(
                f"the program is in {self._folder}, which is outside the project {project}"
            )
        self._project_files = list_project(project)
        for path in self._project_files:
            self._add_file(path, path.relative_to(project).as_posix())

    def _add_script(self, program: Path) -> list[str]:
        if program.is_dir():
            raise BadJob(f"{program} is a folder. To run a package, use -m {program.name}")
        name = self._name_beside_program(program.name)
        self._add_file(program, name)
        tree = self._parse_main(program, name)
        if any(isinstance(node, ast.ImportFrom) and node.level for node in tree.body):
            module = ".".join([self._folder.name, program.stem]).removesuffix(".__main__")
            raise BadJob(
                f"{program} has relative imports, so it must run as a module. In the folder above "
                f"its package, use -m {module} instead of the file's name"
            )
        self._note_source(program.resolve(), tree)
        return [name]

    def _add_main_module(self, module: str) -> list[str]:
        if module.endswith(".py") or not all(map(str.isidentifier, module.split("."))):
            raise BadJob(f"-m takes the name of a module, such as etl.daily, but got {module}")
        self._imports.append(module)
        self._add_imports()
        top = module.partition(".")[0]
        stem = module.replace(".", "/")
        if name := next(filter(self.files.__contains__, (f"{stem}/__main__.py", f"{stem}.py")), ""):
            self._parse_main(Path(name), name)
        elif module not in self.libraries or (top not in self._provided and _is_missing(top)):
            raise BadJob(
                f"cannot run the module {module}: neither {stem}.py nor {stem}/__main__.py is "
                f"among the files that are sent from {self._folder}"
            )
        return ["-m", module]

    def _parse_main(self, shown: Path, name: str) -> ast.Module:
        try:
            return ast.parse(self.files[name])
        except (SyntaxError, ValueError) as error:
            reason = str(error).replace("<unknown>, ", "")
            raise BadJob(f"{shown} is not a valid Python program: {reason}") from None

    def _name_beside_program(self, name: str) -> str:
        return (self._folder / name).relative_to(self._root).as_posix()

    def _name_in_run(self, path: Path) -> str:
        """Return the path that a local file will have in the run's working directory.

        This is the file's path relative to the project or the program's folder or, failing that, to
        the current directory. A file outside both folders keeps only its base name.
        """
        absolute = Path(os.path.abspath(path))
        absolute = absolute.parent.resolve() / absolute.name
        for folder in (self._root, Path.cwd()):
            if absolute.is_relative_to(folder):
                return absolute.relative_to(folder).as_posix()
        return absolute.name

    def _add_imports(self) -> None:
        while self._imports:
            self._add_module(self._imports.pop())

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
            path = Path(str(spec.origin))
            self._add_path(path, self._name_beside_program(path.name), is_imported=True)
        else:
            for folder in spec.submodule_search_locations:
                self._add_path(Path(folder), self._name_beside_program(top), is_imported=True)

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

    def _add_path(self, path: Path, name: str, *, is_imported: bool = False) -> None:
        """Add a file or a folder, and the imports of its modules."""
        path = Path(os.path.abspath(path))
        if is_imported and self._project is not None and path.is_relative_to(self._project):
            # An import does not override the rules that leave files out of the project.
            files = [file for file in self._project_files if file.is_relative_to(path)]
        else:
            files = [path / inner for inner in _list_folder(path)] if path.is_dir() else [path]
        for file in files:
            name_in_run = Path(name, file.relative_to(path)).as_posix()
            self._add_file(file, name_in_run)
            if file.suffix == ".py":
                with suppress(SyntaxError, ValueError):  # The program may never import this file.
                    self._note_source(file, ast.parse(self.files[name_in_run]))

    def _note_source(self, path: Path, tree: ast.Module) -> None:
        self._sources[path] = tree
        self._imports += _find_imports(tree)

    def _add_file(self, path: Path, name: str) -> None:
        try:
            status = path.stat()
            self._total_bytes += 0 if name in self.files else status.st_size
            if self._total_bytes > PACK_BYTES_MAX:
                raise BadJob(
                    f"with {path}, the run's files exceed {PACK_BYTES_MAX >> 20} MiB. Move large "
                    "data to a tag"
                )
            content = path.read_bytes()
        except OSError as error:
            raise BadJob(f"cannot read {path}: {error.strerror}") from None
        if self.files.setdefault(name, content) != content:
            raise BadJob(f"two different files would both be named {name} in the run. Rename one")
        self.modes[name] = _choose_mode(status, content)
        self._sent.add(path.resolve())


def _choose_mode(status: os.stat_result, content: bytes) -> int:
    if is_windows():  # Its files have no such bits, so scripts are recognized by their first line.
        return 0o755 if content.startswith(b"#!") else 0o644
    return status.st_mode & 0o777 | stat.S_IRUSR


def _list_folder(folder: Path) -> list[str]:
    files = package_files(folder)
    if files is None:
        raise BadJob(
            f"the folder {folder} is too large to send with a run. The limits are "
            f"{PACKAGE_FILES_MAX} files and {PACKAGE_BYTES_MAX >> 20} MiB. Move large data to a tag"
        )
    return list(files)


def _is_missing(top: str) -> bool:
    return top not in sys.stdlib_module_names and find_spec(top) is None


def _uses_sys_path(tree: ast.Module) -> bool:
    attributes = (node for node in ast.walk(tree) if isinstance(node, ast.Attribute))
    return any(node.attr == "path" and ast.unparse(node) == "sys.path" for node in attributes)


def _find_imports(tree: ast.Module) -> Iterator[str]:
    """Yield the modules that a source file may import by their absolute names."""
    for node in ast.walk(tree):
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
