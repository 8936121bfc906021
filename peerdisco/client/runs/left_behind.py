"""Finds local files that a program's source refers to, but that are not sent with its run.

Such a program often does not fail: `glob` finds nothing, and `configparser` uses its fallbacks.
"""

import ast
import glob
import os
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from itertools import islice
from pathlib import Path

PATH_CHARACTERS_MAX = 200
MATCHES_MAX = 200
"""How many files of one folder or pattern are examined."""
PATH_FUNCTIONS = frozenset(
    {"Path", "open", "join", "joinpath", "with_name", "listdir", "scandir", "walk", "chdir"}
    | {"glob", "rglob", "iglob", "exists", "isdir", "isfile", "FileSystemLoader"}
)
"""A plain word counts as a path only as an argument of these, or as an operand of `/`."""


def find_left_behind(
    sources: Mapping[Path, ast.Module], root: Path, arguments: Iterable[str], sent: Collection[Path]
) -> list[Path]:
    """Return the local paths that a program refers to, but that are not sent to the cluster.

    The paths are found in the program's source code and in its arguments.

    Args:
        sources: The program's modules, by their absolute paths.
        root: The local folder that corresponds to the run's working directory.
        arguments: The program's command-line arguments.
        sent: The resolved paths of the files that are sent.
    """
    words = (argument.rpartition("=")[2] for argument in arguments)
    named = {(root, word) for word in words if _looks_like_path(word)}
    for path, tree in sources.items():
        folders = {path.parent, root, *([path.parent.parent] if _looks_upwards(tree) else [])}
        named |= {(folder, name) for name in _find_paths(tree) for folder in folders}
    # The current directory may be far too large to search as a whole.
    named |= {(Path.cwd(), name) for _, name in named if "**" not in name}
    folders_with_sent_files = {folder for path in sent for folder in path.parents}
    found = {
        path
        for folder, name in named
        for path in _expand(folder, name)
        if path.resolve() not in sent and path.resolve() not in folders_with_sent_files
    }
    return sorted(path for path in found if found.isdisjoint(path.parents))


def _looks_upwards(tree: ast.Module) -> bool:
    """Return True if a module's code refers to the parent of the module's own folder."""
    lines = (ast.unparse(node) for node in ast.walk(tree) if isinstance(node, ast.Attribute))
    return any(
        "__file__" in line and line.endswith((".parent.parent", ".parents")) for line in lines
    )


def _find_paths(tree: ast.Module) -> Iterator[str]:
    """Yield the strings of a module that may be relative paths."""
    comments = {id(node.value) for node in ast.walk(tree) if isinstance(node, ast.Expr)}
    for node in ast.walk(tree):
        match node:
            case ast.Constant(value=str(text)) if id(node) not in comments:
                if _looks_like_path(text):
                    yield text
            case ast.BinOp(op=ast.Div()):
                yield from _join_strings(_list_operands(node))
            case ast.Call(func=ast.Name(id=function) | ast.Attribute(attr=function)):
                if function in PATH_FUNCTIONS:
                    yield from _join_strings(node.args[:1] if function == "open" else node.args)
                if function == "rglob":
                    yield from (f"**/{pattern}" for pattern in _join_strings(node.args))
                if function in ("load_dotenv", "dotenv_values") and not node.args:
                    yield ".env"


def find_imported_files(sources: Mapping[Path, ast.Module], folder: Path) -> Iterator[Path]:
    """Yield the files that the modules may import, if Python looks for modules in `folder`."""
    for path, tree in sources.items():
        for node in ast.walk(tree):
            match node:
                case ast.Import(names=aliases):
                    yield from (folder / _module_file(alias.name) for alias in aliases)
                case ast.ImportFrom(module=module, names=aliases, level=level):
                    start = path.parents[min(level, len(path.parents)) - 1] if level else folder
                    for name in ("", *(alias.name for alias in aliases)):
                        yield start / _module_file(f"{module or ''}.{name}".strip("."))


def _list_operands(node: ast.expr) -> list[ast.expr]:
    if isinstance(node, ast.BinOp) and isinstance(node.op, ast.Div):
        return [*_list_operands(node.left), node.right]
    return [node]


def _join_strings(nodes: Iterable[ast.expr]) -> Iterator[str]:
    constants = (node.value for node in nodes if isinstance(node, ast.Constant))
    if parts := [value for value in constants if isinstance(value, str)]:
        yield "/".join(parts)


def _module_file(module: str) -> str:
    return f"{module.replace('.', '/')}.py"


def _looks_like_path(text: str) -> bool:
    return "." in text or "/" in text


def _expand(folder: Path, name: str) -> list[Path]:
    """Return the existing paths below `folder` that match a name or a glob pattern.

    An absolute path is ignored, because it is assumed to be on storage that the nodes share.
    """
    is_plausible = len(name) <= PATH_CHARACTERS_MAX and name.isprintable()
    is_absolute = os.path.isabs(name) or name.startswith("/")  # On Windows, these differ.
    if not is_plausible or is_absolute or not any(map(str.isalpha, name)):
        return []
    with suppress(OSError, ValueError):
        matches = glob.iglob(name, root_dir=folder, recursive=True)
        return [Path(os.path.normpath(folder / match)) for match in islice(matches, MATCHES_MAX)]
    return []
