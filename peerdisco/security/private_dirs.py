"""Folders for the data of jobs and tags, which only the node may read.

The folder's mode keeps other users out, so the files in it can keep any mode.
"""

from __future__ import annotations

from pathlib import Path

MODE = 0o700


def make_private(directory: Path) -> None:
    """Make a directory that no other user can enter, and any missing parents."""
    try:
        directory.mkdir(MODE, exist_ok=True)
    except FileNotFoundError:
        make_private(directory.parent)
        directory.mkdir(MODE, exist_ok=True)
