"""Copies the libraries that workers need from the node's installation, instead of an index."""

from __future__ import annotations

import os
import shutil
from collections.abc import Mapping
from contextlib import suppress
from importlib import metadata
from pathlib import Path

from peerdisco.jobpack import PYTHON
from peerdisco.messages import Library
from peerdisco.program.distributions import normalised
from peerdisco.program.libraries import with_requirements
from peerdisco.program.minimum_versions import WORKERS_NEED

Files = list[metadata.PackagePath]


def libraries_of_workers(python: str) -> dict[str, Files]:
    """The files of each library that workers need; none for another Python. Blocks."""
    found: dict[str, Files] = {}
    if python == PYTHON:
        for name in with_requirements([Library(one, one, "") for one in WORKERS_NEED]):
            with suppress(metadata.PackageNotFoundError):
                files = metadata.files(name) or []
                if any(one.name == "RECORD" for one in files):  # a system's package may list none
                    found[name] = files
    return found


def copy_missing(libraries: Mapping[str, Files], site: Path) -> None:
    """Copy the libraries that a site-packages lacks. Blocks, and raises OSError."""
    present = {normalised(one.name.partition("-")[0]) for one in site.glob("*.dist-info")}
    for name in libraries.keys() - present:
        for file in libraries[name]:
            if file.parts[0] not in (os.pardir, os.sep) and file.suffix != ".pyc":
                (site / file).parent.mkdir(0o755, parents=True, exist_ok=True)
                shutil.copyfile(file.locate(), site / file)
        for top in {site / file.parts[0] for file in libraries[name]} - {site / os.pardir}:
            for path in (top, *top.rglob("*")) if top.is_relative_to(site) else ():
                with suppress(OSError):  # for `--worker-user`, whatever the node's umask is
                    path.chmod(0o755 if path.is_dir() else 0o644)
