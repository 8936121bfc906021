"""Caches dependency resolutions in memory and in the user's cache folder, with their wheels.

A resolution stays valid as long as the request, the settings of uv and pip, and the local files
that it depends on are unchanged. Deleting the folder makes all programs resolve again.
"""

import functools
import hashlib
import os
import shutil
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path

import cloudpickle

from peerdisco import __version__
from peerdisco.client.packages.requests import Request, variables_in
from peerdisco.client.transport.forking import ModuleLock
from peerdisco.jobpack import PYTHON
from peerdisco.messages import Environment
from peerdisco_common.bounded import BoundedDict
from peerdisco_common.codec import BadMessage, Message, decode, encode

KEPT_S = 7 * 24 * 3600.0
"""How long a cached resolution is used. After that, a new program may get newer versions."""
IN_MEMORY_MAX = 32
ON_DISK_MAX = 500
WHEEL_BYTES_MAX = 10 << 30
"""The size limit of all cached wheels. The oldest are deleted first, except the latest job's."""
HASHED_BYTES_MAX = 1 << 20
"""Files up to this size are compared by hash, and larger files by size and timestamps."""
STAMPS_REMEMBERED_MAX = 20_000

_BUILD_FOLDERS = ("build", "dist", "target")
"""The folders that a build leaves at the top of a project."""
_TOOL_FOLDER_SUFFIXES = ("__pycache__", "node_modules", "site-packages", ".egg-info", ".git")
"""The suffixes of the folders that tools leave in a project, at any depth."""


class Provided(Message, frozen=True, array_like=True):
    """A top-level module that one of a job's packages provides.

    Attributes:
        project: The local folder from which the package is built; empty if there is none.
    """

    module: str
    package: str
    project: str


class Resolution(Message, frozen=True, array_like=True):
    """The result of resolving a job's packages: the environment, and what it was derived from.

    Attributes:
        files: The local path of each of the environment's wheels.
        stamps: The local files and folders on which it depends, each with its fingerprint.
        modules: The modules of its packages, as far as this machine knows them.
        warnings: The warnings to show for each job that uses this resolution.
    """

    environment: Environment
    files: tuple[str, ...]
    stamps: tuple[tuple[str, str], ...]
    modules: tuple[Provided, ...] = ()
    warnings: tuple[str, ...] = ()


_known: BoundedDict[str, tuple[Resolution, bool]] = BoundedDict(IN_MEMORY_MAX)
"""The resolutions by cache file path, each with whether that file could be written."""
_resolving = ModuleLock()


def get_or_resolve(
    request: Request, platforms: Sequence[str], resolve: Callable[[], Resolution]
) -> Resolution:
    """Return the cached resolution of an equal request, or resolve it and cache the result."""
    settings = [(name, os.environ[name]) for name in os.environ if name.startswith(("UV_", "PIP_"))]
    asked = (request.text, variables_in(request.text), request.file, request.wheels, os.getcwd())
    program = (PYTHON, __version__, cloudpickle.__version__, request.nodes_have_python)
    key = repr((asked, program, sorted(platforms), sorted(settings)))
    file = os.path.join(folder(), "resolutions", hashlib.sha256(key.encode()).hexdigest())
    with _resolving:
        resolution, is_written = _known.use(file) or (_read(file), True)
        if (
            resolution is None
            or (is_written and not os.path.exists(file))
            or not _is_still_valid(resolution)
        ):
            resolution = resolve()
            is_written = _write(Path(file), resolution)
        _known.put(file, (resolution, is_written))
        return resolution


def folder() -> str:
    """Return the path of the package cache folder, which may not exist."""
    home = os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache")
    return os.path.join(home, "peerdisco", "packages")


def stamp(path: str) -> str:
    """Return a fingerprint of the content of a file or project folder, or '' if it is missing."""
    try:
        status = os.stat(path)
    except OSError:
        return ""
    if not os.path.isdir(path):
        return _stamp_file(path, status.st_size, status.st_mtime_ns, status.st_ctime_ns)
    files = [(file, stamp(file)) for file in _iter_source_files(path)]
    return hashlib.sha256(repr(files).encode()).hexdigest()


@functools.lru_cache(STAMPS_REMEMBERED_MAX)
def _stamp_file(path: str, size: int, *times: int) -> str:
    if 0 < size <= HASHED_BYTES_MAX:
        with suppress(OSError):
            return hashlib.sha256(Path(path).read_bytes()).hexdigest()
    return repr((size, *times)) if size else "empty"


def _iter_source_files(project: str) -> Iterator[str]:
    """Yield the files of a project, skipping virtual environments, build output and tool caches."""
    seen = set()
    for parent, folders, files in os.walk(project, followlinks=True):
        is_top = parent == project
        real = os.path.realpath(parent)
        if real in seen or ("pyvenv.cfg" in files and not is_top):
            folders.clear()
            continue
        seen.add(real)
        kept = (name for name in folders if not name.endswith(_TOOL_FOLDER_SUFFIXES))
        folders[:] = sorted(
            name for name in kept if not (is_top and _is_ignored_at_top(parent, name))
        )
        yield from (os.path.join(parent, name) for name in sorted(files))


def _is_ignored_at_top(project: str, name: str) -> bool:
    """Return True if a top-level folder is hidden, or is build output and not a Python package."""
    is_built = name in _BUILD_FOLDERS and not any(Path(project, name).glob("*.py"))
    return is_built or name.startswith(".")


def _is_still_valid(resolution: Resolution) -> bool:
    is_same = all(stamp(path) == known for path, known in resolution.stamps)
    return is_same and all(map(os.path.exists, resolution.files))


def _read(file: str) -> Resolution | None:
    with suppress(OSError, BadMessage):
        if time.time_ns() / 1e9 - os.stat(file).st_mtime < KEPT_S:
            return decode(Path(file).read_bytes(), Resolution)
    return None


def _write(file: Path, resolution: Resolution) -> bool:
    """Write a resolution to the cache, and evict old entries. Return False if the write fails."""
    try:
        file.parent.mkdir(0o700, parents=True, exist_ok=True)
        temporary = file.with_suffix(f".{os.getpid()}")
        temporary.write_bytes(encode(resolution))
        temporary.replace(file)
    except OSError:
        return False
    with suppress(OSError):  # another program may be pruning the cache too
        for old in sorted(file.parent.iterdir(), key=os.path.getmtime)[:-ON_DISK_MAX]:
            old.unlink()
        size = 0
        for wheel in sorted(Path(folder()).glob("files/*/*"), key=os.path.getmtime, reverse=True):
            size += wheel.stat().st_size
            if size > WHEEL_BYTES_MAX and str(wheel) not in resolution.files:
                shutil.rmtree(wheel.parent)
    return True
