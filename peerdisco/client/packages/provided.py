"""Finds the modules that look like the user's own code but are provided by the job's packages.

Such modules must not be sent with the job. Otherwise, a working copy, or just a folder with the
same name, would hide the package.
"""

import os
import sys
from collections.abc import Iterator, Sequence
from importlib.util import find_spec
from pathlib import Path

from peerdisco.client.packages.cache import Provided
from peerdisco.client.warnings import warn
from peerdisco.program.modules import installed_among


def provided_among(modules: Sequence[Provided]) -> frozenset[str]:
    """Return the modules that the job's packages provide, which must not be sent with the job.

    Warn if the user has a different module of that name.
    """
    installed = installed_among({entry.module for entry in modules})
    provided = set()
    for entry in modules:
        if entry.module in installed:
            continue
        from peerdisco.client.packages.installed import places_of  # slow to import

        folders = filter(None, [entry.project, *places_of(entry.package, entry.module)])
        projects = list(map(os.path.realpath, folders))
        files = (Path(file).resolve() for file in _files_of(entry.module))
        if other := next(
            (path for path in files if not any(map(path.is_relative_to, projects))), None
        ):
            warn(
                f"your module {entry.module} ({other}) is sent with the job, and hides that of the "
                f"package {entry.package}: to use the package, rename or move yours"
            )
        else:
            provided.add(entry.module)
    return frozenset(provided)


def _files_of(top: str) -> Iterator[str]:
    """Yield the source files of a module in this program. A folder of data files has none."""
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
