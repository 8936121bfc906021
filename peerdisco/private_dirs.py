"""Folders for the data of jobs and tags, which only the node may read.

The mode of the folder keeps others out, so that files in it may have the mode that they come with.
"""

from __future__ import annotations

from pathlib import Path

MODE = 0o700


def make_private(directory: Path) -> None:
    """Make a directory that no other user enters, and those above it that are missing."""
    try:
        directory.mkdir(MODE, exist_ok=True)
    except FileNotFoundError:
        make_private(directory.parent)
        directory.mkdir(MODE, exist_ok=True)
