"""Lists the files of a project folder that are sent with a run. The rules are those of Git."""

import os
from collections.abc import Iterator
from pathlib import Path

from pathspec import GitIgnoreSpec

from peerdisco.client.errors import BadJob
from peerdisco.program.files import PACKAGE_BYTES_MAX, PACKAGE_FILES_MAX

FETCHED_FOLDER = f"*@*[:-]*[:-]{'[0-9a-f]' * 9}*/"
"""Matches the folders with the files of earlier runs, which are named after their jobs."""
NEVER_SENT = GitIgnoreSpec.from_lines(
    [".git", ".env", ".env.*", ".envrc", "__pycache__/", FETCHED_FOLDER]
)

type _Rules = tuple[tuple[Path, GitIgnoreSpec], ...]
"""Patterns, each with the folder that they are relative to. Later ones take precedence."""


def list_project(folder: Path) -> list[Path]:
    """Return the files to send from a folder, whose path must be absolute. Raises BadJob."""
    files: list[Path] = []
    total_bytes = 0
    try:
        for count, path in enumerate(_walk(folder, _read_outer_rules(folder)), 1):
            if path.is_file():
                files.append(path)
                total_bytes += path.stat().st_size
            if count > PACKAGE_FILES_MAX or total_bytes > PACKAGE_BYTES_MAX:
                raise BadJob(
                    f"the project {folder} is too large to send with a run. At {path}, it exceeds "
                    f"{PACKAGE_FILES_MAX} files or {PACKAGE_BYTES_MAX >> 20} MiB. List what the "
                    "program does not need in .gitignore, and move large data to a tag"
                )
    except OSError as error:
        raise BadJob(f"cannot read {error.filename}: {error.strerror}") from None
    return files


def _walk(folder: Path, rules: _Rules) -> Iterator[Path]:
    """Yield the files and folders that are not ignored. A virtual environment is ignored too."""
    rules += _read_rules(folder, ".gitignore")
    for path in sorted(folder.iterdir()):
        if _is_ignored(path, rules):
            continue
        if not path.is_dir():
            yield path
        elif not (path / "pyvenv.cfg").exists() and not _is_link_to_parent(path):
            yield path
            yield from _walk(path, rules)


def _is_link_to_parent(path: Path) -> bool:
    return path.is_symlink() and path.parent.resolve().is_relative_to(path.resolve())


def _is_ignored(path: Path, rules: _Rules) -> bool:
    suffix = "/" if path.is_dir() else ""
    if NEVER_SENT.match_file(path.name + suffix):
        return True
    for folder, patterns in reversed(rules):
        verdict = patterns.check_file(path.relative_to(folder).as_posix() + suffix).include
        if verdict is not None:
            return verdict
    return False


def _read_outer_rules(folder: Path) -> _Rules:
    """Return the ignore rules that a folder inherits from the Git checkout around it.

    The folder's own `.gitignore` is not included.
    """
    rules: _Rules = ()
    for outer in (folder, *folder.parents):
        if outer != folder:
            rules = _read_rules(outer, ".gitignore") + rules
        if (outer / ".git").exists():
            rules = _read_rules(outer, ".git/info/exclude") + rules
            # A project that is ignored as a whole does not belong to the checkout around it.
            return () if outer != folder and _is_ignored(folder, rules) else rules
    return ()


def _read_rules(folder: Path, name: str) -> _Rules:
    path = folder / name
    if not path.is_file():
        return ()
    lines = os.fsdecode(path.read_bytes()).removeprefix("\N{BYTE ORDER MARK}").splitlines()
    try:
        return ((folder, GitIgnoreSpec.from_lines(lines)),)
    except ValueError as error:
        raise BadJob(f"cannot understand {path}: {error}. Correct that line") from None
