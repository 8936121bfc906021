"""Finds an installed CPython of a minor version.

`uv python find` would do that, but does not look where pyenv and conda keep theirs, and gives up at
a shim that fails.
"""

from __future__ import annotations

import asyncio
import glob
import os
import sys
from collections.abc import Iterator
from pathlib import Path

from peerdisco.host.environments.programs import run_program
from peerdisco.jobpack import PYTHON

PLACES = (
    "/usr/local/bin",
    "/usr/bin",
    "/opt/homebrew/bin",
    "/Library/Frameworks/Python.framework/Versions/*/bin",
    "/opt/python/*/bin",
    "~/.local/bin",
    "$PYENV_ROOT/versions/*/bin",
    "~/.pyenv/versions/*/bin",
    "/opt/conda/envs/*/bin",
    "~/mini*3/envs/*/bin",
    "~/.conda/envs/*/bin",
    "$UV_PYTHON_INSTALL_DIR/*/bin",
    "$XDG_DATA_HOME/uv/python/*/bin",
    "~/.local/share/uv/python/*/bin",
)
"""Where to look for interpreters after the PATH."""

_DESCRIBE = """
import sys
if sys.implementation.name == "cpython" and "t" not in sys.abiflags:
    print("%d.%d" % sys.version_info[:2], sys._base_executable)
"""
"""Free-threaded builds have the flag `t`; they need other wheels, and cannot run workers."""


async def find_python(minor: str, downloads: Path) -> str | None:
    """Return the path of a Python of this minor; one that uv has downloaded is the last choice."""
    if minor == PYTHON:
        return sys.executable
    paths = map(os.path.realpath, _candidates(minor, downloads))
    for candidate in await asyncio.to_thread(dict.fromkeys, paths):  # a home folder may be on NFS
        ended = await run_program([candidate, "-I", "-S", "-c", _DESCRIBE], Path("/"), os.environ)
        version, _, path = "".join(ended.lines[-1:]).partition(" ")
        if not ended.status and version == minor:
            return path
    return None


def _candidates(minor: str, downloads: Path) -> Iterator[str]:
    usual = (os.path.expandvars(os.path.expanduser(place)) for place in PLACES)
    for folder in (*map(glob.escape, os.get_exec_path()), *usual):
        if os.path.isabs(folder):
            yield from sorted(glob.glob(f"{folder}/python{minor}"), reverse=True)
    yield from map(str, sorted(downloads.glob(f"*/bin/python{minor}")))
