"""Builds and caches the Python environments that jobs request with `packages=`.

Start reading in `service.py`, which decides what to build and what to remove. `building.py` builds
one environment with uv, `interpreters.py` finds its Python, `programs.py` runs the subprocesses,
`own_libraries.py` adds the libraries that workers need, and `folders.py` manages the disk.
"""

from peerdisco.host.environments.service import HostEnvironments

__all__ = ["HostEnvironments"]
