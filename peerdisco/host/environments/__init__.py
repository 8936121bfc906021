"""The Python environments that jobs bring: built by uv, kept up to a size, and used by workers.

Start reading in `service.py`. `building.py` makes one, `interpreters.py` finds its Python,
`programs.py` runs uv, `own_libraries.py` adds what workers need, and `folders.py` knows the disk.
"""

from peerdisco.host.environments.service import HostEnvironments

__all__ = ["HostEnvironments"]
