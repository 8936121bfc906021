"""The files of a program that go with its functions: their source lines, and data of its packages.

Both are compressed, and a node reads them only when it needs them.
"""

from __future__ import annotations

import linecache
import os
import re
import zlib
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from types import FunctionType, ModuleType

from peerdisco.program.bytecode import code_names, code_texts, codes, variables
from peerdisco.program.modules import own_names, own_package_folder
from peerdisco_common.codec import Message, decode, encode

SOURCE_CHARACTERS_MAX = 256 << 10
"""Functions beyond this much source are sent without it."""

PACKAGE_BYTES_MAX = 16 << 20
PACKAGE_FILES_MAX = 2000
"""A package with more files and folders than this is sent without its files."""

RESOURCE_READERS = ("importlib.resources", "importlib_resources", "pkgutil", "pkg_resources")
"""Modules that read the files of a package, given its name."""

LOCATIONS = frozenset({"__file__", "__path__"})

_LOGIN = re.compile(r"""(?<=://)[^/\s'"]+(?=@)""")

_Sources = dict[str, dict[int, bytes]]
"""Source lines by file name, and then by line number."""


class Package(Message, frozen=True, array_like=True):
    """A top-level package of the program.

    Attributes:
        folder: The package's folder on the submitting machine.
        compressed: The package's files; empty if they are too large.
    """

    name: str
    folder: str
    compressed: bytes

    def files(self) -> dict[str, bytes]:
        return decode(zlib.decompress(self.compressed), dict[str, bytes])


def source_lines(functions: Iterable[FunctionType]) -> bytes:
    """Compress the source lines of these functions, also of those in a notebook's cells."""
    sources: _Sources = {}
    left = SOURCE_CHARACTERS_MAX
    for function in functions:
        name, first = function.__code__.co_filename, function.__code__.co_firstlineno
        ends = (end or 0 for code in codes(function.__code__) for _, end, *_ in code.co_positions())
        if name not in sources:
            linecache.checkcache(name)  # the module may have been edited and reloaded
        lines = linecache.getlines(name)[first - 1 : max(ends, default=0)]
        left -= sum(map(len, lines))
        if left < 0:
            break
        if lines and name.isprintable():  # else it may not be valid UTF-8
            encoded = (_without_logins(line).encode(errors="replace") for line in lines)
            sources.setdefault(name, {}).update(enumerate(encoded, first))
    return zlib.compress(encode(sources), 1) if sources else b""


def _without_logins(line: str) -> str:
    """Mask logins in URLs, keeping the width: a lambda may share its line with an index URL."""
    return _LOGIN.sub(lambda found: "*" * len(found[0]), line) if "://" in line else line


@contextmanager
def sources_shown(*compressed: bytes) -> Iterator[None]:
    """Within this context tracebacks show these `source_lines`, not this machine's files."""
    sources: _Sources = {}
    for one in filter(None, compressed):
        for name, known in decode(zlib.decompress(one), _Sources).items():
            sources.setdefault(name, {}).update(known)
    before = dict(linecache.cache)
    for name, known in sources.items():
        lines = [known.get(number, b"\n").decode() for number in range(1, max(known) + 1)]
        linecache.cache[name] = (0, None, lines, name)  # an entry without mtime is never reloaded
    try:
        yield
    finally:
        for name in sources:
            linecache.cache.pop(name, None)
        linecache.cache.update(before)


def needed_packages(
    functions: Sequence[FunctionType],
    warn: Callable[[str], None],
    known: dict[str, Package] | None = None,
) -> tuple[Package, ...]:
    """The program's packages whose files these functions may read. For most jobs there are none.

    `known` caches the packages that were read, by name.
    """
    known = {} if known is None else known
    if any(map(_reads_resources, functions)):
        names = [name for one in functions for name in (*_modules(one), *texts_of(one))]
    else:
        names = [
            name for one in functions if LOCATIONS & {*code_names(one)} for name in _modules(one)
        ]
    tops = dict.fromkeys(name.partition(".")[0] for name in names)
    for name in tops:
        if name not in known and (folder := own_package_folder(name)):
            files = package_files(Path(folder))
            if files is None:
                warn(
                    f"the files of the package {name} are not sent with the job, since they exceed "
                    f"{PACKAGE_BYTES_MAX >> 20} MiB or {PACKAGE_FILES_MAX} files: tasks find them "
                    f"only on nodes that have {folder}. Send those that they need as required_files"
                )
            compressed = b"" if files is None else zlib.compress(encode(files), 1)
            known[name] = Package(name, folder, compressed)
    return tuple(known[name] for name in tops if name in known)


def package_places() -> dict[bytes, str]:
    """The names of the program's loaded packages by their folders, also with links resolved."""
    folders = {name: own_package_folder(name) for name in sorted(own_names()) if "." not in name}
    return {
        os.fsencode(place): name
        for name, folder in folders.items()
        if folder
        for place in (folder, os.path.realpath(folder))
    }


def _reads_resources(function: FunctionType) -> bool:
    names = [*code_names(function), *_modules(function)]
    is_reader = any(name.startswith(RESOURCE_READERS) for name in names)
    return is_reader or ("importlib" in names and "resources" in names)


def _modules(function: FunctionType) -> Iterator[str]:
    """The module of a function, and those of the modules and functions that it refers to."""
    yield function.__globals__["__name__"]
    for _, value in variables(function):
        if issubclass(type(value), ModuleType):
            yield getattr(value, "__name__", "")
        elif type(value) is FunctionType:
            yield value.__module__ or ""


def texts_of(function: FunctionType) -> Iterator[str]:
    """The strings in a function and in its variables, which may be names of packages."""
    values = (*(function.__defaults__ or ()), *(one for _, one in variables(function)))
    return (one for one in (*code_texts(function), *values) if type(one) is str)


def package_files(folder: Path) -> dict[str, bytes] | None:
    """The files below a folder, except for hidden ones and caches; None if they exceed a limit."""
    paths: list[Path] = []
    count = 0
    for parent, folders, names in os.walk(folder, followlinks=True):
        folders[:] = sorted(filter(_is_sent, folders))
        paths += (Path(parent, name) for name in sorted(filter(_is_sent, names)))
        count += len(folders) + len(names)
        if count > PACKAGE_FILES_MAX:
            return None
    paths = [path for path in paths if path.is_file() and os.access(path, os.R_OK)]
    if sum(path.stat().st_size for path in paths) > PACKAGE_BYTES_MAX:
        return None
    return {path.relative_to(folder).as_posix(): path.read_bytes() for path in paths}


def _is_sent(name: str) -> bool:
    return name.isprintable() and not name.startswith(".") and name != "__pycache__"
