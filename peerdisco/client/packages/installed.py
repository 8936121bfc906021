"""How the packages of a job relate to those that this program has installed."""

from __future__ import annotations

import json
import os
from collections.abc import Iterator
from contextlib import suppress
from importlib import metadata
from importlib.machinery import all_suffixes
from pathlib import Path
from zipfile import BadZipFile, ZipFile

from peerdisco.client.packages.inputs import local_path


def modules_of(package: str, wheel: str) -> list[str]:
    """The top-level modules of a package; a good guess if its wheel is not on this machine."""
    paths = [f"{package.replace('-', '_')}.py"]
    with suppress(metadata.PackageNotFoundError):
        listed = metadata.distribution(package).read_text("top_level.txt") or ""
        paths = [f"{one}.py" for one in listed.split()] or paths
    with suppress(OSError, BadZipFile), ZipFile(wheel) as archive:
        paths = [one for one in archive.namelist() if one.endswith((".so", *all_suffixes()))]
    return sorted(filter(str.isidentifier, {one.split("/")[0].split(".")[0] for one in paths}))


def places_of(package: str, module: str) -> Iterator[str]:
    """Yield the paths where a package's module is installed, and its source folder, if any."""
    for found in metadata.distributions(name=package):
        yield from (str(found.locate_file(name)) for name in (module, f"{module}.py"))
        with suppress(ValueError):
            origin = json.loads(found.read_text("direct_url.json") or "")
            if "dir_info" in origin and (path := local_path(origin)):
                yield path


def changed_since_installed(package: str, wheel: str) -> str:
    """Return a Python file of a wheel that differs from the installed one; '' if none does."""
    with suppress(metadata.PackageNotFoundError, OSError, ValueError, BadZipFile):
        found = metadata.distribution(package)
        origin = json.loads(found.read_text("direct_url.json") or "")
        if origin.get("dir_info", {}).get("editable"):
            return ""
        with ZipFile(wheel) as archive:
            built = {name: archive.read(name) for name in filter(_is_source, archive.namelist())}
        names = filter(_is_source, map(str, found.files or ()))
        installed = {name: Path(str(found.locate_file(name))).read_bytes() for name in names}
        return min((name for name, _ in built.items() ^ installed.items()), default="")
    return ""


def _is_source(path: str) -> bool:
    top = path.partition("/")[0]
    return path.endswith(".py") and top != os.pardir and not top.endswith(".data")
