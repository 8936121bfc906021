"""Builds the warnings and errors about files that a map's function reads or writes.

They are needed because the function runs in a temporary directory on a node.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path

from peerdisco.spec.reports.warning_texts import FILES_LEFT

LISTED_MAX = 1000
"""The most entries of a working directory that are listed, since every task lists it."""

Listing = Callable[[str], set[str]]
"""The files below a directory of the node, as relative paths."""


def files_below(root: Path, directory: str) -> set[str]:
    """List the files below a directory on the real disk, without `__pycache__`."""
    top = root / directory
    paths = set[str]()
    seen = 0
    for folder, folders, names in os.walk(top):
        folders[:] = [name for name in folders if name != "__pycache__"]
        paths.update(os.path.relpath(f"{folder}/{name}", top) for name in names[:LISTED_MAX])
        if (seen := seen + len(folders) + len(names)) > LISTED_MAX:
            break
    return paths


def left_warning(path: str) -> str:
    """Return the warning about a file that items have left in their temporary directory."""
    return (
        f"{FILES_LEFT}, such as {path!r:.200}. That is a temporary directory on a node, so they "
        "are lost: return their content, or write to an absolute path on a shared file system"
    )


def missing_note(node: str) -> str:
    """Return the advice that is added to a FileNotFoundError raised by the user's code."""
    return (
        f"This ran on node {node}, in a temporary directory and not in your program's. To read a "
        'file there, pass its content; or send it with required_files=["NAME"] and open '
        '"lib/NAME"; or use an absolute path that all nodes have, as on a shared file system. '
        "With an absolute path, remember= keeps its results when the file changes."
    )
