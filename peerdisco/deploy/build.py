"""Packs the running installation of peerdisco and its libraries into archives for other hosts.

The files are taken from where Python imports them. A modified clone, an installed wheel and a
deployed node therefore all send exactly the code that they run. Neither side needs pip, a compiler
or a package index, except for additional packages and for hosts with another Python or platform
(see `fetching.py`).
"""

import hashlib
import io
import re
import sys
import tarfile
import tempfile
import threading
from collections.abc import Iterable, Iterator, Mapping, Sequence
from importlib import metadata, util
from pathlib import Path

from peerdisco import __version__
from peerdisco.deploy.fetching import Fetcher
from peerdisco.errors import PeerdiscoError
from peerdisco.host.hardware.own_platform import own_platform
from peerdisco.host.own_build import PACKAGES, own_build
from peerdisco.host.uv import find_uv
from peerdisco.jobpack import PYTHON

IMPORTED = ("peerdisco.cli.start", "peerdisco.node.startup.daemon", "peerdisco.worker.__main__")
ID_HASH_CHARACTERS = 6

_LOCAL = re.compile(r"\.pyc$|\.dist-info/(direct_url\.json|INSTALLER|REQUESTED)$")
_EXTRA = re.compile(r"""(?: and )?extra == ["']([\w.-]+)["']""")

type Files = Mapping[str, Path]
"""Maps names in an archive to local files. Modules are under `site/`, programs under `bin/`."""


class Build:
    """The code and libraries to install on hosts. Thread-safe; raises PeerdiscoError.

    Args:
        extras: The extras to include; None for all that are installed here.
        folder: The folder for the archives, which are made when they are first needed.
        packages: The requirements of `--with`, which always come from an index.

    Attributes:
        id: The version, the build, and a hash of the compiled module and the libraries' versions.
        requirements: The requirements of peerdisco and its extras, for a host that fetches them.
        pins: `name==version`, as installed here, of all direct and indirect requirements and of the
            `packages` that name no version.
        modules: What must be importable on a host.
    """

    def __init__(
        self, extras: Sequence[str] | None, folder: Path, packages: Sequence[str] = ()
    ) -> None:
        self._folder = Path(tempfile.mkdtemp(dir=folder))
        self._lock = threading.Lock()
        own = _find_installed("peerdisco")
        if own is None:
            raise PeerdiscoError(
                "cannot deploy, because peerdisco is not installed on this machine: run `pip "
                "install .` first"
            )
        by_extra = _requirements(own)
        self.extras = _choose_extras(extras, by_extra)
        self.requirements = [line for extra in ("", *self.extras) for line in by_extra[extra]]
        self._libraries = _transitive_dependencies(self.requirements)
        self.pins = [
            f"{name}=={library.version}" for name, library in sorted(self._libraries.items())
        ]
        self.packages = tuple(packages)
        self.pins += filter(None, map(_pin, packages))
        self._tools = by_extra.get("packages", ["uv"])
        self._fetcher = Fetcher(self._folder, self._tools)
        direct_modules = (
            package_name(line).replace("-", "_") for line in self.requirements if ";" not in line
        )
        self.modules = [*IMPORTED, *filter(util.find_spec, direct_modules)]
        self._own = dict(sorted(_own_files(own)))
        digest = hashlib.sha256(" ".join((*self.pins, *packages)).encode())
        for name, file in self._own.items():
            if ".dist-info/" not in name:
                digest.update(name.encode() + hashlib.sha256(file.read_bytes()).digest())
        self.id = f"{__version__}-{own_build()}-{digest.hexdigest()[:ID_HASH_CHARACTERS]}"

    def fits(self, python: str, system: str) -> bool:
        """Return True if the local libraries may work on a host with this Python and system.

        Only importing the libraries on the host proves that they work.
        """
        is_listed = all(library.files for library in self._libraries.values())
        return is_listed and python == PYTHON and system.split() == own_platform().split()[:2]

    def own_archive(self) -> Path:
        """Return the path of an archive of peerdisco's own files, creating it on first use."""
        record = next(name for name in self._own if name.endswith(".dist-info/METADATA"))
        record = record.replace("METADATA", "RECORD")
        listed = "".join(f"{name.removeprefix('site/')},,\n" for name in (*self._own, record))
        return self._archive("own", self._own, {record: listed.encode()})

    def library_archive(self) -> Path:
        """Return the path of an archive of the required libraries, as installed locally."""
        files = dict(pair for library in self._libraries.values() for pair in _files(library))
        return self._archive("libraries", files, {})

    def fetched_archive(self, requirements: Sequence[str], python: str, platform: str) -> Path:
        """Fetch libraries for a host from this machine's index, and return their archive."""
        site = self._fetcher.install(requirements, self.pins, python, platform)
        libraries = metadata.distributions(path=[str(site)])
        files = dict(pair for library in libraries for pair in _files(library))
        return self._archive(site.relative_to(self._folder).parts[0], files, {})

    def fetch_uv(self, platform: str) -> Path:
        """Return the path of a uv program for a host, from this machine or from its index."""
        if platform == own_platform() and (program := find_uv()):
            return Path(program)
        return self._fetcher.install(self._tools, [], PYTHON, platform).parents[2] / "bin/uv"

    def _archive(self, name: str, files: Files, texts: Mapping[str, bytes]) -> Path:
        path = self._folder / f"{name}.tar.gz"
        with self._lock:
            if not path.exists():
                part = path.with_suffix(".part")
                with tarfile.open(part, "w:gz", compresslevel=1) as archive:
                    for inner, file in _with_byte_code(files):
                        _add(archive, inner, file.read_bytes(), file)
                    for inner, text in texts.items():
                        _add(archive, inner, text)
                part.rename(path)
        return path


def _requirements(own: metadata.Distribution) -> dict[str, list[str]]:
    by_extra: dict[str, list[str]] = {}
    for line in own.requires or ():
        match = _EXTRA.search(line)
        by_extra.setdefault(match[1] if match else "", []).append(_EXTRA.sub("", line).strip("; "))
    return by_extra


def _choose_extras(
    extras: Sequence[str] | None, by_extra: Mapping[str, list[str]]
) -> tuple[str, ...]:
    installed_extras = [
        extra
        for extra, lines in by_extra.items()
        if extra and all(_find_installed(package_name(line)) for line in lines)
    ]
    if missing := [extra for extra in extras or () if extra not in installed_extras]:
        raise PeerdiscoError(
            f"the extra {missing[0]!r} is not installed here, so it cannot be sent. Installed: "
            f"{', '.join(installed_extras) or 'none'}"
        )
    return tuple(sorted(installed_extras if extras is None else extras))


def _transitive_dependencies(requirements: Iterable[str]) -> dict[str, metadata.Distribution]:
    """Return the installed distributions that `requirements` need, directly or indirectly.

    The result may include distributions that are not really needed.
    """
    needed: dict[str, metadata.Distribution] = {}
    seen: set[str] = set()
    waiting = set(requirements)
    while waiting:
        requirement = waiting.pop()
        seen.add(requirement)
        name = package_name(requirement)
        if name != "peerdisco" and (library := _find_installed(name)) is not None:
            needed[name] = library
            by_extra = _requirements(library)
            for extra in ("", *_parse_extras(requirement)):
                waiting |= set(by_extra.get(extra, ())) - seen
    return dict(sorted(needed.items()))


def _parse_extras(requirement: str) -> list[str]:
    """Return the extras in a requirement, such as `binary` in `psycopg[binary]>=3`."""
    match = re.search(r"\[(.*?)]", requirement)
    return match[1].replace(",", " ").split() if match else []


def _pin(requirement: str) -> str:
    """Return a requirement that pins a package to the version installed on this machine.

    Returns an empty string if the requirement already has a version, or the package is missing or
    is a local build.
    """
    library = _find_installed(package_name(requirement))
    if library is None or re.search("[<=>]", requirement):
        return ""
    is_local_build = "+" in library.version or library.read_text("direct_url.json")
    return "" if is_local_build else f"{package_name(requirement)}=={library.version}"


def package_name(requirement: str) -> str:
    """Return the normalized package name in a requirement: `Foo_Bar>=1` becomes `foo-bar`."""
    return re.sub(r"[-_.]+", "-", re.split(r"[^\w.-]", requirement)[0]).lower()


def _find_installed(name: str) -> metadata.Distribution | None:
    return next(iter(metadata.distributions(name=name)), None)


def _own_files(own: metadata.Distribution) -> Iterator[tuple[str, Path]]:
    for name, file in _files(own):  # an editable install lists only metadata and some data
        if name.startswith("site/peerdisco") and not name.endswith(("/RECORD", ".pth")):
            yield name, file
    for package in PACKAGES:
        spec = util.find_spec(package)
        assert spec is not None
        assert spec.origin is not None
        folder = Path(spec.origin).parent
        for file in folder.rglob("*"):
            name = file.relative_to(folder.parent).as_posix()
            if file.is_file() and "/__pycache__/" not in name and "/." not in name:
                yield f"site/{name}", file


def _files(distribution: metadata.Distribution) -> Iterator[tuple[str, Path]]:
    for listed in distribution.files or ():
        file = Path(str(listed.locate()))
        if _LOCAL.search(str(listed)) or not file.is_file():
            continue
        if listed.parts[0] != "..":
            yield f"site/{listed}", file
        elif listed.parent.name == "bin":
            with file.open("rb") as program:
                # Skip scripts, whose `#!` line names this machine's Python.
                if program.read(2) != b"#!":
                    yield f"bin/{listed.name}", file


def _with_byte_code(files: Files) -> Iterator[tuple[str, Path]]:
    """Add the byte code that Python has compiled on this machine.

    That saves each host several seconds.
    """
    for name, file in files.items():
        yield name, file
        compiled = f"__pycache__/{file.stem}.{sys.implementation.cache_tag}.pyc"
        if file.suffix == ".py" and (file.parent / compiled).is_file():
            yield f"{name.rpartition('/')[0]}/{compiled}", file.parent / compiled


def _add(archive: tarfile.TarFile, name: str, data: bytes, file: Path | None = None) -> None:
    entry = tarfile.TarInfo(name)
    entry.size = len(data)
    if file is not None:
        status = file.stat()
        # Bytecode is valid only if its source file keeps its modification time.
        entry.mtime = int(status.st_mtime)
        entry.mode = 0o755 if status.st_mode & 0o100 else 0o644
    archive.addfile(entry, io.BytesIO(data))
