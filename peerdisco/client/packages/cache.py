"""Remembers resolutions, in this process and in the user's cache folder, and keeps their wheels.

A resolution stays valid while the request, the settings of uv and pip, and the local files that
went into it are the same. Deleting the folder makes all programs resolve again.
"""

from __future__ import annotations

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
"""After this time a new program resolves again, and may get newer versions."""
IN_MEMORY_MAX = 32
ON_DISK_MAX = 500
WHEEL_BYTES_MAX = 10 << 30
"""The limit for all cached wheels; the oldest are deleted first, but not the latest job's."""
HASHED_BYTES_MAX = 1 << 20
"""A larger file is compared by its size and times."""
STAMPS_REMEMBERED_MAX = 20_000

_BUILT = ("build", "dist", "target")
"""The folders that a build leaves at the top of a project."""
_OF_TOOLS = ("__pycache__", "node_modules", "site-packages", ".egg-info", ".git")
"""The suffixes of the folders that tools leave in a project, at any depth."""


class Provided(Message, frozen=True, array_like=True):
    """A top-level module of a package.

    Attributes:
        project: The local folder from which the package is built; empty if there is none.
    """

    module: str
    package: str
    project: str


class Resolution(Message, frozen=True, array_like=True):
    """An environment, and where it came from.

    Attributes:
        files: The local path of each of the environment's wheels.
        stamps: The local files and folders on which it depends, each with its `stamp`.
        modules: The modules of its packages, as far as this machine knows them.
        warnings: Shown for each job that uses it.
    """

    environment: Environment
    files: tuple[str, ...]
    stamps: tuple[tuple[str, str], ...]
    modules: tuple[Provided, ...] = ()
    warnings: tuple[str, ...] = ()


_known: BoundedDict[str, tuple[Resolution, bool]] = BoundedDict(IN_MEMORY_MAX)
"""The resolutions by the paths of their files, each with whether the file could be written."""
_resolving = ModuleLock()


def remembered(
    request: Request, platforms: Sequence[str], resolve: Callable[[], Resolution]
) -> Resolution:
    """Return the cached resolution of an equal request, or resolve it and cache the result."""
    settings = [(name, os.environ[name]) for name in os.environ if name.startswith(("UV_", "PIP_"))]
    asked = (request.text, variables_in(request.text), request.file, request.wheels, os.getcwd())
    program = (PYTHON, __version__, cloudpickle.__version__, request.nodes_have_python)
    key = repr((asked, program, sorted(platforms), sorted(settings)))
    file = os.path.join(folder(), "resolutions", hashlib.sha256(key.encode()).hexdigest())
    with _resolving:
        found, is_written = _known.use(file) or (_read(file), True)
        if found is None or (is_written and not os.path.exists(file)) or not _holds(found):
            found = resolve()
            is_written = _write(Path(file), found)
        _known.put(file, (found, is_written))
        return found


def folder() -> str:
    """The cache folder, which may not exist."""
    home = os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache")
    return os.path.join(home, "peerdisco", "packages")


def stamp(path: str) -> str:
    """Return a text that changes with the content of a file or project; '' if it is missing."""
    try:
        status = os.stat(path)
    except OSError:
        return ""
    if not os.path.isdir(path):
        return _of_file(path, status.st_size, status.st_mtime_ns, status.st_ctime_ns)
    files = [(file, stamp(file)) for file in _sources(path)]
    return hashlib.sha256(repr(files).encode()).hexdigest()


@functools.lru_cache(STAMPS_REMEMBERED_MAX)
def _of_file(path: str, size: int, *times: int) -> str:
    if 0 < size <= HASHED_BYTES_MAX:
        with suppress(OSError):
            return hashlib.sha256(Path(path).read_bytes()).hexdigest()
    return repr((size, *times)) if size else "empty"


def _sources(project: str) -> Iterator[str]:
    """Yield the files of a project, without virtual environments and what tools leave there."""
    seen = set()
    for parent, folders, files in os.walk(project, followlinks=True):
        is_top, real = parent == project, os.path.realpath(parent)
        if real in seen or ("pyvenv.cfg" in files and not is_top):
            folders.clear()
            continue
        seen.add(real)
        kept = (one for one in folders if not one.endswith(_OF_TOOLS))
        folders[:] = sorted(one for one in kept if not (is_top and _is_left_at_top(parent, one)))
        yield from (os.path.join(parent, one) for one in sorted(files))


def _is_left_at_top(project: str, name: str) -> bool:
    """Whether a top-level folder is hidden or build output, rather than a package of that name."""
    is_built = name in _BUILT and not any(Path(project, name).glob("*.py"))
    return is_built or name.startswith(".")


def _holds(resolution: Resolution) -> bool:
    is_same = all(stamp(path) == known for path, known in resolution.stamps)
    return is_same and all(map(os.path.exists, resolution.files))


def _read(file: str) -> Resolution | None:
    with suppress(OSError, BadMessage):
        if time.time_ns() / 1e9 - os.stat(file).st_mtime < KEPT_S:
            return decode(Path(file).read_bytes(), Resolution)
    return None


def _write(file: Path, resolution: Resolution) -> bool:
    """Store a resolution, and drop what exceeds the limits; False if that is not possible."""
    try:
        file.parent.mkdir(0o700, parents=True, exist_ok=True)
        (part := file.with_suffix(f".{os.getpid()}")).write_bytes(encode(resolution))
        part.replace(file)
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
