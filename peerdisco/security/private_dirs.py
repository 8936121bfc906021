"""Creates folders that only the node's own user can read, for the data of jobs and tags.

The folder's mode keeps other users out, so the files in it can keep any mode.
"""

import os
from pathlib import Path

MODE = 0o700


def make_private(directory: Path | str) -> None:
    """Make a directory that no other user can enter, and any missing parents."""
    try:
        _make(directory)
    except FileNotFoundError:
        make_private(os.path.dirname(directory) or ".")
        _make(directory)


def _make(directory: Path | str) -> None:
    try:
        os.mkdir(directory, MODE)
    except OSError:  # a read-only file system does not say that it exists
        if not os.path.isdir(directory):
            raise
