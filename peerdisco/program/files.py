"""Collects the files that are sent with a job: its source lines, and its packages' data files.

Both are compressed, and a node decompresses them only when it needs them.
"""

import linecache
import os
import re
import zlib
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from types import FunctionType, ModuleType

from peerdisco.program.bytecode import code_names, code_texts, variables, walk_code
from peerdisco.program.modules import own_names, own_package_folder
from peerdisco_common.codec import Message, decode, encode

SOURCE_CHARACTERS_MAX = 256 << 10
"""The limit on source text per pickle. Further functions are sent without their source."""

PACKAGE_BYTES_MAX = 16 << 20
PACKAGE_FILES_MAX = 2000
"""A package with more files and folders than this is sent without its files."""

RESOURCE_READERS = ("importlib.resources", "importlib_resources", "pkgutil", "pkg_resources")
"""The modules that can read a package's data files, given the package's name."""

LOCATIONS = frozenset({"__file__", "__path__"})

_LOGIN = re.compile(r"""(?<=://)[^/\s'"]+(?=@)""")

_Sources = dict[str, dict[int, bytes]]
"""Source lines by file name, and then by line number."""


class Package(Message, frozen=True, array_like=True):
    """The files of one of the user's top-level packages, as they are sent with a job.

    Attributes:
        folder: The package's folder on the submitting machine.
        compressed: The package's files, or empty bytes if they are too large to send.
    """

    name: str
    folder: str
    compressed: bytes

    def files(self) -> dict[str, bytes]:
        return decode(zlib.decompress(self.compressed), dict[str, bytes])


def source_lines(functions: Iterable[FunctionType]) -> bytes:
    """Return the compressed source lines of `functions`, so that tracebacks can show them.

    This also works for functions that are defined in a notebook's cells.
    """
    sources: _Sources = {}
    characters_left = SOURCE_CHARACTERS_MAX
    for function in functions:
        file_name = function.__code__.co_filename
        first_line = function.__code__.co_firstlineno
        end_lines = (
            end or 0 for code in walk_code(function.__code__) for _, end, *_ in code.co_positions()
        )
        if file_name not in sources:
            linecache.checkcache(file_name)  # the module may have been edited and reloaded
        lines = linecache.getlines(file_name)[first_line - 1 : max(end_lines, default=0)]
        characters_left -= sum(map(len, lines))
        if characters_left < 0:
            break
        if lines and file_name.isprintable():  # Other names may not be valid UTF-8.
            encoded = (_mask_logins(line).encode(errors="replace") for line in lines)
            sources.setdefault(file_name, {}).update(enumerate(encoded, first_line))
    return zlib.compress(encode(sources), 1) if sources else b""


def _mask_logins(line: str) -> str:
    """Replace the credentials in the URLs of a source line with as many asterisks.

    A lambda may share its line with a package index URL. Keeping the width keeps a traceback's
    column markers correct.
    """
    return _LOGIN.sub(lambda match: "*" * len(match[0]), line) if "://" in line else line


@contextmanager
def sources_shown(*compressed: bytes) -> Iterator[None]:
    """Return a context in which tracebacks show the sent source lines, not this machine's files.

    Each argument is a result of `source_lines`.
    """
    sources: _Sources = {}
    for data in filter(None, compressed):
        for name, lines_by_number in decode(zlib.decompress(data), _Sources).items():
            sources.setdefault(name, {}).update(lines_by_number)
    earlier_cache = dict(linecache.cache)
    for name, lines_by_number in sources.items():
        lines = [
            lines_by_number.get(number, b"\n").decode()
            for number in range(1, max(lines_by_number) + 1)
        ]
        linecache.cache[name] = (0, None, lines, name)  # an entry without mtime is never reloaded
    try:
        yield
    finally:
        for name in sources:
            linecache.cache.pop(name, None)
        linecache.cache.update(earlier_cache)


def needed_packages(
    functions: Sequence[FunctionType],
    warn: Callable[[str], None],
    cache: dict[str, Package] | None = None,
) -> tuple[Package, ...]:
    """Return the user's packages whose data files `functions` may read. Most jobs have none.

    `cache` maps names to the packages that were already read, and is updated.
    """
    cache = {} if cache is None else cache
    names: list[str] = []
    reads_resources = any(map(_reads_resources, functions))
    for function in functions:
        if reads_resources:  # Any string may be the name of the package that is read.
            names += (*_related_modules(function), *texts_of(function))
        elif not LOCATIONS.isdisjoint(code_names(function)):
            names += _related_modules(function)
    top_names = dict.fromkeys(name.partition(".")[0] for name in names)
    for name in top_names:
        if name not in cache and (folder := own_package_folder(name)):
            files = package_files(Path(folder))
            if files is None:
                warn(
                    f"the files of the package {name} are not sent with the job, since they exceed "
                    f"{PACKAGE_BYTES_MAX >> 20} MiB or {PACKAGE_FILES_MAX} files. Tasks find them "
                    f"only on nodes that have {folder}. List the needed files in required_files"
                )
            compressed = b"" if files is None else zlib.compress(encode(files), 1)
            cache[name] = Package(name, folder, compressed)
    return tuple(cache[name] for name in top_names if name in cache)


def package_places() -> dict[bytes, str]:
    """Map the folder of each of the user's loaded top-level packages to the package's name.

    Each folder is listed both as it was imported and with symbolic links resolved.
    """
    folders = {name: own_package_folder(name) for name in sorted(own_names()) if "." not in name}
    return {
        os.fsencode(path): name
        for name, folder in folders.items()
        if folder
        for path in (folder, os.path.realpath(folder))
    }


def _reads_resources(function: FunctionType) -> bool:
    names = [*code_names(function), *_related_modules(function)]
    is_reader = any(name.startswith(RESOURCE_READERS) for name in names)
    return is_reader or ("importlib" in names and "resources" in names)


def _related_modules(function: FunctionType) -> Iterator[str]:
    """Yield the names of a function's own module, and of the modules that it refers to.

    Only variables that hold a module or a function are considered.
    """
    yield function.__globals__["__name__"]
    for _, value in variables(function):
        if issubclass(type(value), ModuleType):
            yield getattr(value, "__name__", "")
        elif type(value) is FunctionType:
            yield value.__module__ or ""


def texts_of(function: FunctionType) -> Iterator[str]:
    """Yield the strings among a function's constants, default arguments and variables."""
    values = (*(function.__defaults__ or ()), *(value for _, value in variables(function)))
    return (value for value in (*code_texts(function), *values) if type(value) is str)


def package_files(folder: Path) -> dict[str, bytes] | None:
    """Read the files below a folder, and return their contents by relative path.

    Hidden files and `__pycache__` are skipped. Returns None if there are too many files or bytes.
    """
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
