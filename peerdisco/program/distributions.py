"""Which installed distribution provides a module, in which version, and what it requires.

Nothing is imported, and only folders that have the module are read. Clients call this file; nodes
run it as a script in their workers' environment (`host/processes/installation.py`). So it imports
only the standard library, and not `importlib.metadata`, which loads slower than a small job runs.
"""

from __future__ import annotations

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

_METADATA_FOLDERS = (".dist-info", ".egg-info")
_NAME = re.compile(r"[A-Za-z0-9][\w.-]*")
_FOR_EXTRA = re.compile(r";.*\bextra\s*==")
_SECTION_OF_EXTRA = re.compile(r"^\[[^:][^[]*", re.MULTILINE)


class Distribution(NamedTuple):
    """What an installer has recorded. The name is normalised (PEP 503); all is empty if unknown."""

    name: str = ""
    version: str = ""
    requires: tuple[str, ...] = ()


class Found(NamedTuple):
    """A module that can be imported.

    Attributes:
        module: The top-level package; within a namespace package, the first real one.
        folder: The entry of `sys.path` that has the module; empty if it has no file.
    """

    module: str
    folder: str = ""
    file: str = ""
    distribution: Distribution = Distribution()


def find(module: str) -> Found | None:
    """Locate a dotted module name without importing it; return None if it is surely missing."""
    top, *inner = module.split(".")
    try:
        spec = find_spec(top)
    except Exception:  # a module without a spec, or the import hook of a library
        return Found(top)
    if spec is None:
        return None
    if spec.has_location and spec.origin:
        return _found(top, spec.origin)
    name, folders = top, list(spec.submodule_search_locations or ())
    for part in inner if folders else ():
        name, places = f"{name}.{part}", [os.path.join(folder, part) for folder in folders]
        for place in places:
            for file in (f"{place}{os.sep}__init__", place):
                for suffix in all_suffixes():
                    if os.path.isfile(file + suffix):
                        return _found(name, file + suffix)
        if not any(map(os.path.isdir, places)):
            return None if all(map(os.path.isdir, folders)) else Found(name)  # a hook may have it
        folders = list(filter(os.path.isdir, places))
    return Found(name)


def versions_with_requirements(modules: Iterable[str]) -> dict[str, str]:
    """Map each distribution that these modules need, without extras, to its version.

    A module without metadata is listed by its own name, with a checksum of its first file.
    """
    versions: dict[str, str] = {}
    pending: list[Distribution] = []
    for found in filter(None, map(find, modules)):
        if found.distribution.name:
            pending.append(found.distribution)
        elif found.file:
            versions[found.module] = f"crc32:{zlib.crc32(_content(found.file)):08x}"
    while pending:
        distribution = pending.pop()
        if distribution.name and distribution.name not in versions:
            versions[distribution.name] = distribution.version
            pending += map(named, distribution.requires)
    return dict(sorted(versions.items()))


def named(name: str) -> Distribution:
    """Return the first distribution called `name` on `sys.path`, or an empty `Distribution`."""
    for folder in map(str, sys.path):
        if entries := _entries(folder, stamp_of(folder)).get(normalised(name)):
            return _read(os.path.join(folder, entries[-1]))
    return Distribution()


def local_build(name: str) -> str:
    """Return the file hashes of a distribution that was not installed from an index, or "".

    What is installed from a folder or a repository often changes under the same version.
    """
    for folder in map(str, sys.path):
        if entries := _entries(folder, stamp_of(folder)).get(normalised(name)):
            path = os.path.join(folder, entries[-1])
            record = (
                _content(f"{path}/RECORD") if os.path.exists(f"{path}/direct_url.json") else b""
            )
            lines = record.decode(errors="replace").splitlines()
            local_prefixes = ("..", entries[-1])  # scripts and metadata have paths of this machine
            return " ".join(
                sorted(
                    line for line in lines if "=" in line and not line.startswith(local_prefixes)
                )
            )
    return ""


def normalised(name: str) -> str:
    """Normalise a distribution's name, as PEP 503 does."""
    return re.sub(r"[-_.]+", "-", name).lower()


def stamp_of(folder: str) -> int:
    """Return a folder's ctime, which changes when a package is installed or removed there.

    Return 0 if the folder cannot be accessed.
    """
    try:
        return os.stat(folder or os.curdir).st_ctime_ns
    except (OSError, ValueError):
        return 0


def _found(module: str, file: str) -> Found:
    folder = file
    for _ in range(module.count(".") + 1 + os.path.basename(file).startswith("__init__.")):
        folder = os.path.dirname(folder)
    return Found(module, folder, file, _owner(module, file, folder, stamp_of(folder)))


@functools.lru_cache(LOOKUPS_REMEMBERED_MAX)
def _owner(module: str, file: str, folder: str, stamp: int) -> Distribution:
    """Return the distribution that installed `file`, trying names similar to `module` first."""
    wanted, entries = normalised(module), _entries(folder, stamp)
    line = os.fsencode(f"\n{file[len(folder) + 1 :]},")
    for name in sorted(
        entries,
        key=lambda candidate: (
            candidate != wanted,
            wanted not in candidate,
            candidate[0] != wanted[0],
        ),
    ):
        for path in (os.path.join(folder, entry) for entry in reversed(entries[name])):
            if record := _content(os.path.join(path, "RECORD")):
                if line in b"\n" + record:
                    return _read(path)
            # Debian removes the list of files, and an egg-info never had one.
            elif name == wanted or module.encode() in _content(f"{path}/top_level.txt").split():
                return _read(path)
    return named(wanted)  # an editable installation has its files elsewhere


@functools.lru_cache(LOOKUPS_REMEMBERED_MAX)
def _entries(folder: str, stamp: int) -> dict[str, list[str]]:
    """List a folder's metadata entries by distribution name, the newest last."""
    del stamp
    entries: dict[str, list[str]] = {}
    with suppress(OSError, ValueError):
        for entry in sorted(os.listdir(folder or os.curdir)):
            if entry.endswith(_METADATA_FOLDERS) and _NAME.match(entry):
                name = entry.rpartition(".")[0].partition("-")[0]
                entries.setdefault(normalised(name), []).append(entry)
    for duplicates in (
        versions for versions in entries.values() if len(versions) > 1
    ):  # `--target` leaves old ones
        duplicates.sort(key=lambda entry: stamp_of(os.path.join(folder, entry)))
    return entries


def _read(path: str) -> Distribution:
    content = _content(f"{path}/METADATA") or _content(f"{path}/PKG-INFO") or _content(path)
    head = content.replace(b"\r\n", b"\n").partition(b"\n\n")[0].decode(errors="replace")
    name, version = (next(_values(head, key), "") for key in ("Name", "Version"))
    listed = _content(f"{path}/requires.txt").decode(errors="replace")
    lines = [*_values(head, "Requires-Dist"), *_SECTION_OF_EXTRA.sub("", listed).splitlines()]
    names = (_NAME.match(line) for line in lines if not _FOR_EXTRA.search(line))
    return Distribution(normalised(name), version, tuple(match[0] for match in names if match))


def _values(head: str, key: str) -> Iterator[str]:
    return (match[1].strip() for match in re.finditer(rf"^{key}:(.*)$", head, re.MULTILINE))


def _content(file: str) -> bytes:
    try:
        return Path(file).read_bytes()
    except OSError:
        return b""


def _report(question: str, *modules: str) -> None:
    """Print, as the last line, the answer and the stamps of the folders on which it depends."""
    import json
    import site

    folders = [*sys.path, *filter(None, [site.USER_SITE])]  # the site folder may not exist yet
    stamps = {folder: stamp_of(folder) for folder in folders}  # first: an install may be running
    for module in modules:
        for end in re.finditer(r"\.", module):  # namespace packages may grow too
            inner = module[: end.start()].replace(".", os.sep)
            stamps |= {path: stamp_of(path) for path in (f"{one}/{inner}" for one in folders)}
    if question == "requirements":
        answer = versions_with_requirements(modules)
    else:
        answer = {name: one.distribution.version for name in modules if (one := find(name))}
    sys.stdout.write(f"\n{json.dumps([answer, stamps])}\n")


if __name__ == "__main__":
    _report(*sys.argv[1:])
