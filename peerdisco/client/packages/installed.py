"""Compares the packages of a job with the packages installed for this program."""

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
    """Return the names of a package's top-level modules.

    If the package's wheel is not on this machine, the result is a best guess.
    """
    paths = [f"{package.replace('-', '_')}.py"]
    with suppress(metadata.PackageNotFoundError):
        listed = metadata.distribution(package).read_text("top_level.txt") or ""
        paths = [f"{name}.py" for name in listed.split()] or paths
    with suppress(OSError, BadZipFile), ZipFile(wheel) as archive:
        paths = [name for name in archive.namelist() if name.endswith((".so", *all_suffixes()))]
    return sorted(filter(str.isidentifier, {name.split("/")[0].split(".")[0] for name in paths}))


def places_of(package: str, module: str) -> Iterator[str]:
    """Yield the paths where a package's module is installed, and its source folder, if any."""
    for distribution in metadata.distributions(name=package):
        yield from (str(distribution.locate_file(name)) for name in (module, f"{module}.py"))
        with suppress(ValueError):
            origin = json.loads(distribution.read_text("direct_url.json") or "")
            if "dir_info" in origin and (path := local_path(origin)):
                yield path


def changed_since_installed(package: str, wheel: str) -> str:
    """Find a Python file that differs between a package's wheel and its installed copy.

    Returns the file's name, or '' if there is no difference.
    """
    with suppress(metadata.PackageNotFoundError, OSError, ValueError, BadZipFile):
        distribution = metadata.distribution(package)
        origin = json.loads(distribution.read_text("direct_url.json") or "")
        if origin.get("dir_info", {}).get("editable"):
            return ""
        with ZipFile(wheel) as archive:
            built = {name: archive.read(name) for name in filter(_is_source, archive.namelist())}
        names = filter(_is_source, map(str, distribution.files or ()))
        installed = {name: Path(str(distribution.locate_file(name))).read_bytes() for name in names}
        return min((name for name, _ in built.items() ^ installed.items()), default="")
    return ""


def _is_source(path: str) -> bool:
    top = path.partition("/")[0]
    return path.endswith(".py") and top != os.pardir and not top.endswith(".data")
