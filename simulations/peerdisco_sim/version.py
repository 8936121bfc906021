"""Finds the code's version, which is reported with seeds because any change can alter a run."""

import sys
from importlib import metadata
from pathlib import Path

_COMMIT_DIGITS = 12


def code_version() -> str:
    """Return the git commit or the installed version, followed by Python's minor version."""
    python = f"Python {sys.version_info.major}.{sys.version_info.minor}"
    commit = commit_of(Path(__file__).parents[2] / ".git")
    if commit:
        return f"commit {commit[:_COMMIT_DIGITS]}, {python}"
    try:
        return f"peerdisco {metadata.version('peerdisco')}, {python}"
    except metadata.PackageNotFoundError:
        return python


def commit_of(git: Path) -> str:
    """Return the commit of HEAD from a checkout's `.git` path, or "" if it cannot be read."""
    try:
        if git.is_file():  # a worktree or a submodule: its directory is elsewhere
            git = git.parent / git.read_text().removeprefix("gitdir: ").strip()
        head = (git / "HEAD").read_text().strip()
        if not head.startswith("ref: "):
            return head
        shared = git / "commondir"
        if shared.exists():
            git /= shared.read_text().strip()
        name = head.removeprefix("ref: ")
        loose = git / name
        return loose.read_text().strip() if loose.exists() else _packed(git, name)
    except OSError:
        return ""


def _packed(git: Path, name: str) -> str:
    """Look up a reference's commit in `packed-refs`, where `git gc` moves references."""
    lines = (line.split() for line in (git / "packed-refs").read_text().splitlines())
    return next((words[0] for words in lines if words[1:] == [name]), "")
