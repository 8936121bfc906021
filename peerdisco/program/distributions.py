"""Finds the installed distribution that provides a module, with its version and requirements.

The module is not imported, and only the folders that contain it are read. Clients import this file,
and nodes run it as a script in their workers' environment (`host/processes/installation.py`). It
may therefore use only the standard library. It avoids `importlib.metadata`, which takes longer to
import than a small job takes to run.
"""

import functools
import os
import re
import sys
import zlib
from collections.abc import Iterable, Iterator
from contextlib import suppress
from importlib.machinery import all_suffixes
from importlib.util import find_spec
from pathlib import Path
from typing import NamedTuple

LOOKUPS_REMEMBERED_MAX = 1000

_NAME = re.compile(r"[A-Za-z0-9][\w.-]*")
_FOR_EXTRA = re.compile(r";.*\bextra\s*==")
_SECTION_OF_EXTRA = re.compile(r"^\[[^:][^[]*", re.MULTILINE)


class Distribution(NamedTuple):
    """The metadata of an installed distribution. All fields are empty if it is unknown.

    The name is normalised according to PEP 503.
    """

    name: str = ""
    version: str = ""
    requires: tuple[str, ...] = ()


class ModuleLocation(NamedTuple):
    """The location of an importable module, and the distribution that installed it.

    Attributes:
        module: The top-level package. Inside a namespace package, the first regular package or
            module.
        folder: The entry of `sys.path` that contains the module, or "" if the module has no file.
    """

    module: str
    folder: str = ""
    file: str = ""
    distribution: Distribution = Distribution()


def find(module: str) -> ModuleLocation | None:
    """Locate a module by its dotted name, without importing it. Return None if it is missing."""
    top, *inner = module.split(".")
    try:
        spec = find_spec(top)
    except Exception:  # The module has no spec, or a library's import hook failed.
        return ModuleLocation(top)
    if spec is None:
        return None
    if spec.has_location and spec.origin:
        return _locate(top, spec.origin)
    folders = list(spec.submodule_search_locations or ())
    if not folders:
        return ModuleLocation(top)
    # This is a namespace package. Descend until a part of the name has a file.
    name = top
    for part in inner:
        name = f"{name}.{part}"
        paths = [os.path.join(folder, part) for folder in folders]
        for path in paths:
            for stem in (f"{path}{os.sep}__init__", path):
                for suffix in all_suffixes():
                    if os.path.isfile(stem + suffix):
                        return _locate(name, stem + suffix)
        if not any(map(os.path.isdir, paths)):
            # If a search location is not a real folder, an import hook may provide the module.
            return None if all(map(os.path.isdir, folders)) else ModuleLocation(name)
        folders = list(filter(os.path.isdir, paths))
    return ModuleLocation(name)


def versions_with_requirements(modules: Iterable[str]) -> dict[str, str]:
    """Return the version of each distribution that `modules` need, directly or indirectly.

    A module without metadata is listed by its own name, with a checksum of its first file.
    """
    versions: dict[str, str] = {}
    pending: list[Distribution] = []
    for location in filter(None, map(find, modules)):
        if location.distribution.name:
            pending.append(location.distribution)
        elif location.file:
            versions[location.module] = f"crc32:{zlib.crc32(_read_or_empty(location.file)):08x}"
    while pending:
        distribution = pending.pop()
        if distribution.name and distribution.name not in versions:
            versions[distribution.name] = distribution.version
            pending += map(find_distribution, distribution.requires)
    return dict(sorted(versions.items()))


def find_distribution(name: str) -> Distribution:
    """Return the first distribution called `name` on `sys.path`, or an empty `Distribution`."""
    path = _find_metadata(name)
    return _read_metadata(path) if path else Distribution()


def local_build(name: str) -> str:
    """Return the file hashes of a package that was installed from a folder or a URL.

    Returns "" for a package that was installed from a package index.

    A package that is installed from a folder or a repository often changes without a new version.
    """
    path = _find_metadata(name)
    if not (path and os.path.exists(f"{path}/direct_url.json")):
        return ""
    lines = _read_or_empty(f"{path}/RECORD").decode(errors="replace").splitlines()
    # Scripts and metadata files contain paths of this machine, so their hashes are left out.
    local_prefixes = ("..", os.path.basename(path))
    hashes = [line for line in lines if "=" in line and not line.startswith(local_prefixes)]
    return " ".join(sorted(hashes))


def normalise_name(name: str) -> str:
    """Normalise a distribution's name, as PEP 503 does."""
    return re.sub(r"[-_.]+", "-", name).lower()


def stamp_of(folder: str) -> int:
    """Return a folder's ctime, which changes when a package is installed or removed there.

    Return 0 if the folder cannot be accessed.
    """
    try:
        return os.stat(folder or os.curdir).st_ctime_ns
    except OSError, ValueError:
        return 0


def _find_metadata(name: str) -> str:
    """Return the metadata path of the first distribution called `name` on `sys.path`, or ""."""
    for folder in map(str, sys.path):
        if entries := _list_metadata(folder, stamp_of(folder)).get(normalise_name(name)):
            return os.path.join(folder, entries[-1])
    return ""


def _locate(module: str, file: str) -> ModuleLocation:
    """Derive a module's `sys.path` entry and its distribution from the module's file."""
    is_package = os.path.basename(file).startswith("__init__.")
    folder = file
    for _ in range(module.count(".") + 1 + is_package):
        folder = os.path.dirname(folder)
    return ModuleLocation(module, folder, file, _find_owner(module, file, folder, stamp_of(folder)))


@functools.lru_cache(LOOKUPS_REMEMBERED_MAX)
def _find_owner(module: str, file: str, folder: str, stamp: int) -> Distribution:
    """Return the distribution that installed `file`, trying names similar to `module` first."""
    likely_name = normalise_name(module)
    entries = _list_metadata(folder, stamp)
    record_line = os.fsencode(f"\n{file[len(folder) + 1 :]},")

    def dissimilarity(name: str) -> tuple[bool, bool, bool]:
        return name != likely_name, likely_name not in name, name[0] != likely_name[0]

    for name in sorted(entries, key=dissimilarity):
        for path in (os.path.join(folder, entry) for entry in reversed(entries[name])):
            if record := _read_or_empty(os.path.join(path, "RECORD")):
                if record_line in b"\n" + record:
                    return _read_metadata(path)
            # Debian removes the list of files, and an egg-info never had one.
            elif (
                name == likely_name
                or module.encode() in _read_or_empty(f"{path}/top_level.txt").split()
            ):
                return _read_metadata(path)
    return find_distribution(likely_name)  # An editable installation has its files elsewhere.


@functools.lru_cache(LOOKUPS_REMEMBERED_MAX)
def _list_metadata(folder: str, _stamp: int) -> dict[str, list[str]]:
    """List a folder's metadata entries by distribution name, the newest last.

    `_stamp` is the folder's `stamp_of`, and only serves to invalidate the cache.
    """
    entries: dict[str, list[str]] = {}
    with suppress(OSError, ValueError):
        for entry in sorted(os.listdir(folder or os.curdir)):
            if entry.endswith((".dist-info", ".egg-info")) and _NAME.match(entry):
                name = entry.rpartition(".")[0].partition("-")[0]
                entries.setdefault(normalise_name(name), []).append(entry)
    for versions in entries.values():
        if len(versions) > 1:  # `pip install --target` leaves the metadata of old versions.
            versions.sort(key=lambda entry: stamp_of(os.path.join(folder, entry)))
    return entries


def _read_metadata(path: str) -> Distribution:
    content = (
        _read_or_empty(f"{path}/METADATA")
        or _read_or_empty(f"{path}/PKG-INFO")
        or _read_or_empty(path)
    )
    headers = content.replace(b"\r\n", b"\n").partition(b"\n\n")[0].decode(errors="replace")
    name, version = (next(_header_values(headers, key), "") for key in ("Name", "Version"))
    egg_requirements = _read_or_empty(f"{path}/requires.txt").decode(errors="replace")
    lines = [
        *_header_values(headers, "Requires-Dist"),
        *_SECTION_OF_EXTRA.sub("", egg_requirements).splitlines(),
    ]
    names = (_NAME.match(line) for line in lines if not _FOR_EXTRA.search(line))
    return Distribution(normalise_name(name), version, tuple(match[0] for match in names if match))


def _header_values(headers: str, key: str) -> Iterator[str]:
    return (match[1].strip() for match in re.finditer(rf"^{key}:(.*)$", headers, re.MULTILINE))


def _read_or_empty(file: str) -> bytes:
    try:
        return Path(file).read_bytes()
    except OSError:
        return b""


def _report(question: str, *modules: str) -> None:
    """Print the versions of `modules` as a line of JSON, when this file runs as a script.

    If `question` is "requirements", their dependencies are included. The line also contains the
    ctimes of the searched folders, from which the node can tell when the answer is outdated.
    """
    import json
    import site

    folders = [*sys.path, *filter(None, [site.USER_SITE])]  # The site folder may not exist yet.
    # Read the ctimes before the metadata, because an installation may be in progress.
    stamps = {folder: stamp_of(folder) for folder in folders}
    for module in modules:
        for dot in re.finditer(r"\.", module):  # Namespace packages may gain modules too.
            package_path = module[: dot.start()].replace(".", os.sep)
            paths = (f"{folder}/{package_path}" for folder in folders)
            stamps |= {path: stamp_of(path) for path in paths}
    if question == "requirements":
        answer = versions_with_requirements(modules)
    else:
        answer = {
            name: location.distribution.version for name in modules if (location := find(name))
        }
    sys.stdout.write(f"\n{json.dumps([answer, stamps])}\n")


if __name__ == "__main__":
    _report(*sys.argv[1:])
