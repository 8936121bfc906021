"""`Wheels`, which finds the hashes of resolved packages and the wheels to send through DDFS.

Nodes are expected to download anything that this machine's configured indexes provide. A wheel is
sent with the job if only the request names its source: a path, URL, repository or index.
"""

import hashlib
import os
import shutil
import tempfile
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import unquote, urlsplit

from peerdisco.client.jobs.progress import show_step
from peerdisco.client.packages import cache
from peerdisco.client.packages.inputs import Inputs, local_path, without_ours_in_builds
from peerdisco.client.packages.platforms import Platform
from peerdisco.client.packages.requests import Request
from peerdisco.client.packages.tools import ToolError, Tools
from peerdisco.client.storage.upload import identify_blob
from peerdisco.messages import Wheel

FOR_ALL = "-none-any.whl"
BUILD_TIME = "315532800"
"""A fixed time (1980, the earliest in a zip file) that makes the usual builds reproducible."""

Table = Mapping[str, Any]
"""A table in a pylock.toml file."""


class Pin(NamedTuple):
    """The exact version and file hashes of a package on one platform.

    Attributes:
        file: The local path of its wheel, if that is sent with the job.
    """

    name: str
    version: str
    hashes: tuple[str, ...]
    file: str = ""


class Wheels:
    """Downloads and builds wheels, and stores them in the cache folder.

    The methods raise ToolError and OSError on failure.

    Attributes:
        is_complete: Whether the wheels of all packages are sent.
        stamps: The `stamp` of each local file that the pins depend on, taken before its use.
        projects: The local folders from which packages were built, by their names.
    """

    def __init__(self, request: Request, inputs: Inputs, tools: Tools, scratch: Path) -> None:
        self._tools, self._scratch, self._allowed = tools, scratch, inputs.hashes
        self._python = request.python
        is_automatic = request.wheels is None
        self.is_complete = bool(request.wheels) or (
            is_automatic
            and any(index.startswith(("http://", "https://")) for index in inputs.indexes)
        )
        self._sends_local = self.is_complete or (is_automatic and bool(inputs.indexes))
        folders = [request.wheels] if isinstance(request.wheels, str) else []
        for index in inputs.indexes:  # uv looks beside the file and in the working directory
            path = local_path({"url": index}) or index
            folders += [os.path.join(base, path) for base in (os.path.dirname(request.file), "")]
        self.stamps: dict[str, str] = {}
        for path in (*tools.settings, *inputs.sources, *filter(os.path.isdir, folders)):
            self._watch(path)
        self.projects: dict[str, str] = {}
        self._built: dict[str, Path] = {}

    def pin(self, package: Table, platform: Platform) -> Pin:
        """Return the exact version and file hashes of a package that uv chose for a platform.

        The package's wheel is also downloaded or built if it must be sent to the nodes.
        """
        name = package["name"]
        if "directory" in package or "vcs" in package:
            return self._pin_built(package, platform)
        files = package.get("wheels") or [package.get("archive") or package["sdist"]]
        digests = {self._digest(file): file for file in files}
        if name in self._allowed:
            digests = {
                candidate: file
                for candidate, file in digests.items()
                if candidate in self._allowed[name]
            }
            if not digests:
                raise ToolError(
                    f"no file of {name} {package.get('version', '')} for Python {self._python} "
                    f"on {platform} has one of the hashes that were asked for. Lock the package "
                    "for that platform too. If you already have, the files in the index have "
                    "changed since it was locked"
                )
        digest = min(
            digests,
            key=lambda candidate: (_file_name(digests[candidate]).endswith(FOR_ALL), candidate),
        )
        file = digests[digest]
        is_sent = self._sends_local if local_path(file) else self.is_complete
        if not is_sent and "archive" not in package:
            return Pin(name, package["version"], tuple(digests))
        path = self._fetch(file, digest)
        if path.suffix != ".whl":
            return self._pin_built(package, platform, path)
        return Pin(name, package["version"], tuple(digests), str(path))

    def _watch(self, path: str) -> None:
        path = os.path.abspath(path)
        self.stamps.setdefault(path, cache.stamp(path))

    def _digest(self, file: Table) -> str:
        if path := local_path(file):
            self._watch(path)
            return _sha256(Path(path))
        return str(file.get("hashes", {}).get("sha256") or _sha256(self._fetch(file, "")))

    def _fetch(self, file: Table, digest: str) -> Path:
        """Return a local path for a file, downloading it and checking `digest` if needed."""
        if path := local_path(file):
            return Path(path)
        if digest and (kept := _cache_path(digest, _file_name(file))).is_file():
            kept.touch()
            return kept
        new = Path(tempfile.mkdtemp(dir=self._scratch), _file_name(file))
        self._tools.download(file["url"], new)
        if digest and _sha256(new) != digest:
            raise ToolError(
                f"{new.name} does not have the hash that the package index lists: try again"
            )
        return _move_to_cache(new)

    def _pin_built(self, package: Table, platform: Platform, archive: Path | None = None) -> Pin:
        source = package.get("directory") or package.get("vcs") or package.get("archive", {})
        if (key := repr((source, archive))) not in self._built:
            self._built[key] = self._build(package["name"], self._prepare_source(source, archive))
        wheel = self._built[key]
        self.projects[package["name"]] = local_path(package.get("directory", {}))
        if not wheel.name.endswith(FOR_ALL):
            words = ("pip", "compile", "-", "--no-deps", "--python-version", self._python)
            try:
                self._tools.uv(
                    *words,
                    *platform.options or (),
                    stdin=wheel.as_uri(),
                    variables=platform.variables,
                )
            except ToolError:
                raise ToolError(
                    f"{wheel.name}, which was built on this machine, does not run on {platform}. "
                    "Build a wheel on that platform, and list the wheel in packages"
                ) from None
        return Pin(package["name"], wheel.name.split("-")[1], (_sha256(wheel),), str(wheel))

    def _prepare_source(self, source: Table, archive: Path | None) -> Path:
        """Clone, find or unpack a package's source, and return the folder to build."""
        inner = source.get("subdirectory", "")
        folder = Path(tempfile.mkdtemp(dir=self._scratch))
        if "commit-id" in source:
            self._tools.clone(source["url"], source["commit-id"], folder)
        elif archive is None:
            folder = Path(local_path(source))
            self._watch(str(folder))
        else:
            options: dict[str, Any] = {} if archive.suffix == ".zip" else {"filter": "data"}
            shutil.unpack_archive(archive, folder, **options)
            entries = list(folder.iterdir())
            if len(entries) == 1:
                folder = entries[0]
        return folder / str(inner)

    def _build(self, name: str, project: Path) -> Path:
        show_step(f"building {name}")
        output = Path(tempfile.mkdtemp(dir=self._scratch))
        words = ("build", project, "--out-dir", output, *without_ours_in_builds(self._scratch))
        variables = {"SOURCE_DATE_EPOCH": BUILD_TIME}
        if not project.is_relative_to(self._scratch):
            # Build through an sdist: setuptools keeps deleted files in the project's `build/`.
            with suppress(ToolError):
                self._tools.uv(*words, variables=variables)
        if not any(output.glob("*.whl")):
            try:
                self._tools.uv(*words, "--wheel", variables=variables)
            except ToolError as error:
                raise ToolError(f"cannot build {name}. uv says:\n{error}") from None
        return _move_to_cache(next(output.glob("*.whl")))


def describe_wheel(file: str) -> Wheel:
    """Describe a wheel file by its name, its size and the URL that its blob will have."""
    with open(file, "rb") as source:
        blob = identify_blob(source)
    return Wheel(os.path.basename(file), blob.url, blob.size)


def _move_to_cache(file: Path) -> Path:
    """Move a file into the cache folder atomically, and return its new path."""
    kept = _cache_path(_sha256(file), file.name)
    try:
        kept.parent.parent.mkdir(0o700, parents=True, exist_ok=True)
        kept.parent.mkdir(exist_ok=True)
        part = kept.with_name(f"{os.getpid()}.part")
        shutil.move(file, part)
        return part.replace(kept)
    except OSError as error:
        raise ToolError(
            f"cannot keep {file.name} in {cache.folder()}: {error.strerror}. Set XDG_CACHE_HOME to "
            "use another folder"
        ) from None


def _cache_path(digest: str, name: str) -> Path:
    return Path(cache.folder(), "files", os.path.basename(digest), name)


def _file_name(file: Table) -> str:
    named = file.get("name") or local_path(file) or unquote(urlsplit(file["url"]).path)
    return os.path.basename(named)


def _sha256(file: Path) -> str:
    with file.open("rb") as source:
        return hashlib.file_digest(source, "sha256").hexdigest()
