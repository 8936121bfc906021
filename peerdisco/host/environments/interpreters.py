"""Finds an installed CPython of a given minor version, such as 3.13.

`uv python find` is not used, because it does not look where pyenv and conda install interpreters,
and because it gives up at the first shim that fails.
"""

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
"""A script that prints a suitable interpreter's version and path. It rejects free-threaded builds
(flag `t`), which need different wheels and cannot run workers."""


async def find_python(minor: str, downloads: Path) -> str | None:
    """Return the path of a CPython whose version is `minor`, such as "3.13", or None.

    The folder `downloads`, where uv puts the interpreters that it downloads, is searched last.
    """
    if minor == PYTHON:
        return sys.executable
    paths = map(os.path.realpath, _list_candidates(minor, downloads))
    # The lazy search runs in a thread, because a home directory may be on NFS.
    for candidate in await asyncio.to_thread(dict.fromkeys, paths):
        result = await run_program([candidate, "-I", "-S", "-c", _DESCRIBE], Path("/"), os.environ)
        last_line = result.lines[-1] if result.lines else ""
        version, _, path = last_line.partition(" ")
        if not result.status and version == minor:
            return path
    return None


def _list_candidates(minor: str, downloads: Path) -> Iterator[str]:
    common_folders = (os.path.expandvars(os.path.expanduser(place)) for place in PLACES)
    for folder in (*map(glob.escape, os.get_exec_path()), *common_folders):
        if os.path.isabs(folder):
            yield from sorted(glob.glob(f"{folder}/python{minor}"), reverse=True)
    yield from map(str, sorted(downloads.glob(f"*/bin/python{minor}")))
