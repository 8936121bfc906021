"""The modules that a job's packages provide, although this program has them outside of libraries.

Sent as the program's own code, a working copy or a mere folder of that name would hide the package.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator, Sequence
from importlib.util import find_spec
from pathlib import Path

from peerdisco.client.packages.cache import Provided
from peerdisco.client.warnings import warn
from peerdisco.program.modules import installed_among


def provided_among(modules: Sequence[Provided]) -> frozenset[str]:
    """Return the modules not to send. A namesake with other code is sent, with a warning."""
    installed = installed_among({one.module for one in modules})
    provided = set()
    for one in (one for one in modules if one.module not in installed):
        from peerdisco.client.packages.installed import places_of  # slow to import

        folders = filter(None, [one.project, *places_of(one.package, one.module)])
        projects = list(map(os.path.realpath, folders))
        files = (Path(file).resolve() for file in _files_of(one.module))
        if other := next((f for f in files if not any(map(f.is_relative_to, projects))), None):
            warn(
                f"your module {one.module} ({other}) is sent with the job, and hides that of the "
                f"package {one.package}: to use the package, rename or move yours"
            )
        else:
            provided.add(one.module)
    return frozenset(provided)


def _files_of(top: str) -> Iterator[str]:
    """The source files of a module of this program; none for a folder with data."""
    try:
        spec = find_spec(top)
    except ValueError:  # a module without a spec
        spec = None
    if spec is not None and spec.has_location and spec.origin:
        yield spec.origin
        return
    for name, module in list(sys.modules.items()):
        if name.partition(".")[0] == top and (file := getattr(module, "__file__", None)):
            yield file
