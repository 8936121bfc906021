"""Copies the libraries that workers need from the node's own installation.

They therefore need not be downloaded from a package index.
"""

import os
import shutil
from collections.abc import Mapping
from contextlib import suppress
from importlib import metadata
from pathlib import Path

from peerdisco.jobpack import PYTHON
from peerdisco.messages import Library
from peerdisco.program.distributions import normalise_name
from peerdisco.program.libraries import with_requirements
from peerdisco.program.minimum_versions import WORKERS_NEED

type Files = list[metadata.PackagePath]


def libraries_of_workers(python: str) -> dict[str, Files]:
    """Return the files of each installed library that worker processes need, by library name.

    The result is empty if `python` differs from the node's own Python version. This call blocks.
    """
    if python != PYTHON:
        return {}
    libraries: dict[str, Files] = {}
    for name in with_requirements([Library(module=name, name=name) for name in WORKERS_NEED]):
        with suppress(metadata.PackageNotFoundError):
            files = metadata.files(name) or []
            # A package from the operating system may lack the RECORD that lists its files.
            if any(file.name == "RECORD" for file in files):
                libraries[name] = files
    return libraries


def copy_missing(libraries: Mapping[str, Files], site: Path) -> None:
    """Copy each of `libraries` into the site-packages folder `site`, unless it is already there.

    This call blocks, and raises OSError.
    """
    installed = {normalise_name(info.name.partition("-")[0]) for info in site.glob("*.dist-info")}
    for name in libraries.keys() - installed:
        # A library may list files outside site-packages, such as its scripts.
        files = [file for file in libraries[name] if file.parts[0] not in (os.pardir, os.sep)]
        for file in files:
            if file.suffix != ".pyc":
                (site / file).parent.mkdir(0o755, parents=True, exist_ok=True)
                shutil.copyfile(file.locate(), site / file)
        for top_level in {site / file.parts[0] for file in files}:
            _make_readable(top_level)


def _make_readable(root: Path) -> None:
    """Make a file or tree readable by all users, regardless of the node's umask.

    Workers that run as `--worker-user` need this.
    """
    for path in (root, *root.rglob("*")):
        with suppress(OSError):
            path.chmod(0o755 if path.is_dir() else 0o644)
