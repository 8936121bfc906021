"""Converts a job's package request to the input of `uv pip compile`.

That command does not read lock files, and it ignores hashes, a script's indexes and the required
Python version. This module makes up for those gaps.
"""

import json
import os
import platform
import re
import shutil
import tomllib
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from importlib import metadata
from pathlib import Path
from typing import Any
from urllib.parse import unquote, urlsplit

import cloudpickle

from peerdisco.client.errors import BadJob
from peerdisco.client.packages.requests import Request, expand_variables
from peerdisco.client.packages.tools import Tools
from peerdisco.host import uv
from peerdisco.messages import Library
from peerdisco.program.distributions import normalise_name
from peerdisco.program.libraries import with_requirements
from peerdisco.program.minimum_versions import WORKERS_NEED
from peerdisco_common.local_paths import from_url_path

OURS = "peerdisco"
"""Our own package, which is never installed. Public indexes have another project of this name."""

_COMMENT = re.compile(r"(^|\s)#.*")
_OUR_EXTRAS = re.compile(r"(?<![\w.-])peerdisco\s*\[([\w\s,-]*)\]", re.IGNORECASE)
_HASHED = re.compile(r"^\s*([\w.-]+)(.*--hash.*)", re.MULTILINE)
_INDEX = re.compile(
    r"(?:^\s*-[if]|(?:index-url|find-links)[\s=\[]|^url\s*=)[\s=\[\"']*([^\s\"']+)", re.MULTILINE
)
_SELECTION = re.compile(r"""['"]([\w.-]+)['"]\s+(not\s+)?in\s+(extras|dependency_groups)""")
_PYPI = re.compile(r"https://pypi\.(python\.)?org/simple/?")


@dataclass(slots=True)
class Inputs:
    """The input of `uv pip compile` for one request.

    Attributes:
        tries: Pairs of requirement lines and constraint lines, tried in order until one resolves.
        files: Further files with requirements.
        hashes: For the packages that were asked for with hashes, the SHA-256 of their files.
        indexes: The URLs and folders that the request itself names, other than PyPI.
        sources: Files and folders that uv reads, whose content is not in the request.
    """

    tries: list[tuple[list[str], list[str]]]
    files: list[str] = field(default_factory=list)
    hashes: dict[str, set[str]] = field(default_factory=dict)
    indexes: list[str] = field(default_factory=list)
    sources: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)

    def without_workers(self) -> Inputs:
        """Return a copy that does not request the packages that only peerdisco's workers need.

        Their requirements remain as version constraints.
        """
        worker_lines = list(_worker_requirements())  # the lines of each try end with these
        tries = [
            (lines[: -len(worker_lines)], [*constraints, *worker_lines])
            for lines, constraints in self.tries
        ]
        return replace(self, tries=tries)


def build_inputs(request: Request, tools: Tools, scratch: Path) -> Inputs:
    """Convert a job's package request to the input of `uv pip compile`.

    Raises BadJob if the request is invalid, and ToolError if an external tool fails.
    """
    if request.libraries:
        tries = _pin_installed_versions(request.libraries)
        return Inputs(
            [([*pins, *_worker_requirements()], constraints) for pins, constraints in tries]
        )
    name = os.path.basename(request.file)
    text = request.text
    lines = list(request.lines)
    files: list[str] = []
    is_script = _is_script(request.file)
    if is_script:
        _check_python(request.file, _parse_toml(request.file, text))
    if is_script or name == "pyproject.toml":
        lines = list(_indexes_in(_parse_toml(request.file, text)))
    if locked := _export_lock(request, tools):
        lock = _parse_toml(name, locked)
        _check_python(request.file, lock)
        lines += _lock_to_requirements(lock, os.path.dirname(request.file))
        text = "\n".join(lines)
    elif is_script and not name.endswith(".py"):  # uv recognizes a script by its suffix
        files = [shutil.copy(request.file, os.fspath(scratch / "script.py"))]
    elif request.file:
        files = [request.file]
    text = _COMMENT.sub("", expand_variables(text)).replace("\\\n", " ")
    extras = [extra.strip() for listed in _OUR_EXTRAS.findall(text) for extra in listed.split(",")]
    inputs = Inputs([([*lines, *_extra_requirements(extras), *_worker_requirements()], [])], files)
    for package, rest in _HASHED.findall(text):
        digests = re.findall(r"sha256:([0-9a-f]{64})", rest.lower())
        inputs.hashes.setdefault(normalise_name(package), set()).update(digests)
    inputs.indexes = [index for index in _INDEX.findall(text) if not _PYPI.fullmatch(index)]
    if name.endswith(".py"):
        inputs.sources.append(f"{request.file}.lock")
    elif name == "pyproject.toml" and _has_dynamic_dependencies(_parse_toml(name, request.text)):
        inputs.sources.append(os.path.dirname(request.file))
    elif name == "uv.lock":
        project = str(Path(request.file).with_name("pyproject.toml"))
        inputs.sources.append(project)
        inputs.warnings += _find_outdated(request, Path(project))
    return inputs


def without_ours_in_builds(scratch: Path) -> tuple[str, str]:
    """Return a uv option that stops package builds from downloading peerdisco itself.

    A build that requires peerdisco then fails without contacting a package index.
    """
    file = scratch / "build.txt"
    file.write_text(f"{OURS} @ {scratch.as_uri()}/{OURS}-0-py3-none-any.whl", "utf-8")
    return "--build-constraints", str(file)


def local_path(source: Mapping[str, Any], folder: str = "") -> str:
    """Return the absolute path of a source in a pylock.toml, or '' if the source is remote."""
    if "path" in source:
        return os.path.abspath(os.path.join(folder, source["path"]))
    url = urlsplit(source.get("url", ""))
    return from_url_path(unquote(url.path)) if url.scheme == "file" else ""


def _worker_requirements() -> Iterator[str]:
    """Yield the requirements of peerdisco that worker processes need."""
    yield f"cloudpickle=={'.'.join(cloudpickle.__version__.split('.')[:2])}.*"
    yield from (name for name in WORKERS_NEED if name != "lz4")
    yield "lz4; python_version < '3.15'"
    yield from (
        line
        for line in _own_requirements()
        if line.startswith(WORKERS_NEED) and "; extra" not in line
    )


def _extra_requirements(extras: Sequence[str]) -> Iterator[str]:
    for line in _own_requirements():
        extra = re.search(r"; extra == .(\w+).$", line)
        if extra and extra[1] in extras and extra[1] != "packages":
            yield line[: extra.start()]


def _own_requirements() -> list[str]:
    with suppress(metadata.PackageNotFoundError):  # as in the environment of another job
        return metadata.requires(OURS) or []
    return []


def _is_script(file: str) -> bool:
    with suppress(OSError), open(file, "rb") as source:
        return file.endswith(".py") or b"# /// script" in source.read()
    return False


def _parse_toml(file: str, text: str) -> dict[str, Any]:
    try:
        return tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        raise BadJob(f"the packages in {file} are not valid TOML: {error}") from None


def _has_dynamic_dependencies(table: Mapping[str, Any]) -> bool:
    """Return True if a pyproject.toml may take its dependencies from other files in the project."""
    project = table.get("project")
    return not isinstance(project, dict) or "dependencies" in str(project.get("dynamic"))


def _check_python(file: str, table: Mapping[str, Any]) -> None:
    """Raise BadJob if a file excludes this Python version, on which the job has to run."""
    try:
        from packaging.specifiers import InvalidSpecifier, SpecifierSet
    except ImportError:
        raise BadJob(uv.MISSING.replace("uv", "packaging", 1)) from None
    wanted = str(table.get("requires-python", ""))
    own = platform.python_version().rstrip("+")
    try:
        is_met = SpecifierSet(wanted).contains(own, prereleases=True)
    except InvalidSpecifier:
        raise BadJob(f"invalid requires-python in {file}: {wanted!r:.100}") from None
    if not is_met:
        raise BadJob(
            f"{file} requires Python {wanted}, but this is {own}. A job runs on the Python version "
            "that submits it, so submit it with a matching version, as `uv run` does"
        )


def _indexes_in(table: Mapping[str, Any]) -> Iterator[str]:
    """Yield a command-line option of uv for each index in `[[tool.uv.index]]`."""
    with suppress(KeyError, TypeError, AttributeError):  # uv reports what is malformed
        for index in table["tool"]["uv"]["index"]:
            if not index.get("explicit"):
                option = "--index-url" if index.get("default") else "--extra-index-url"
                is_flat = index.get("format") == "flat"
                yield f"{'--find-links' if is_flat else option} {index['url']}"


def _export_lock(request: Request, tools: Tools) -> str:
    """Return the request's lock in pylock.toml format, or '' if the request has no lock."""
    folder, name = os.path.split(request.file)
    export = ("export", "--frozen", "--format", "pylock.toml")
    if name == "uv.lock":  # the project's own modules are sent with the job
        return tools.uv(*export, "--no-default-groups", "--no-emit-project", "--directory", folder)
    if name.endswith(".py") and os.path.isfile(f"{request.file}.lock"):
        return tools.uv(*export, "--script", request.file, "--directory", folder)
    if name.endswith(".toml") and name != "pyproject.toml":
        if "lock-version" not in _parse_toml(name, request.text):
            raise BadJob(f"{request.file} is neither a pylock.toml nor a pyproject.toml")
        return request.text
    return ""


def _find_outdated(request: Request, project: Path) -> Iterator[str]:
    """Warn about the dependencies of a project that its uv.lock file does not satisfy.

    Each warning is yielded as a string.
    """
    from packaging.requirements import Requirement

    with suppress(OSError, ValueError, KeyError):  # an unreadable lock is used without the check
        locked = tomllib.loads(request.text)["package"]
        for wanted in map(
            Requirement, tomllib.loads(project.read_text("utf-8"))["project"]["dependencies"]
        ):
            name = normalise_name(wanted.name)
            versions = [package.get("version") for package in locked if package["name"] == name]
            is_met = any(
                not version or wanted.specifier.contains(version, prereleases=True)
                for version in versions
            )
            if not is_met and (wanted.marker is None or wanted.marker.evaluate()):
                yield (
                    f"{request.file} is out of date, so the job does not get "
                    f"{wanted.name}{wanted.specifier}, which {project.name} requires: run `uv lock`"
                )


def _lock_to_requirements(lock: Mapping[str, Any], folder: str) -> Iterator[str]:
    """Convert a lock file to the lines of an equivalent requirements file."""
    groups = lock.get("default-groups", ())

    def evaluate_selection(match: re.Match[str]) -> str:
        """Evaluate an environment marker that tests for an extra or a dependency group.

        The result is a replacement marker that is always true or always false.
        """
        is_in = match[3] != "extras" and match[1] in groups
        return f"python_version {'>' if is_in != bool(match[2]) else '<'} '3.0'"

    sources: dict[str, None] = {}
    try:
        for package in lock.get("packages", ()):
            files = [*package.get("wheels", ()), package.get("sdist", {})]
            digests = [
                file.get("hashes", {}).get("sha256")
                for file in [*files, package.get("archive", {})]
            ]
            marker = _SELECTION.sub(evaluate_selection, package.get("marker", ""))
            words = [_format_requirement(package, folder), f"; {marker}" if marker else ""]
            yield " ".join([*words, *(f"--hash=sha256:{digest}" for digest in digests if digest)])
            for path in filter(None, (local_path(file, folder) for file in files)):
                sources[f"--find-links {Path(path).parent.as_uri()}"] = None
            index = package.get("index", "https://pypi.org/simple")
            if not _PYPI.fullmatch(index):
                sources[f"--extra-index-url {index}"] = None
    except (KeyError, AttributeError, TypeError) as error:
        raise BadJob(f"the lock file has an invalid package: {error!r:.100}") from None
    yield from sources


def _format_requirement(package: Mapping[str, Any], folder: str) -> str:
    source = package.get("vcs") or package.get("directory") or package.get("archive")
    if source is None:
        return f"{package['name']}=={package['version']}"
    url = Path(path).as_uri() if (path := local_path(source, folder)) else source["url"]
    if "vcs" in package:
        url = f"{source['type']}+{url}@{source['commit-id']}"
    inner = f"#subdirectory={source['subdirectory']}" if source.get("subdirectory") else ""
    return f"{package['name']} @ {url}{inner}"


def _pin_installed_versions(libraries: Sequence[Library]) -> Iterator[tuple[list[str], list[str]]]:
    """Yield alternative ways to pin the package versions that this program has installed.

    Each alternative is a pair of requirements and constraints. The strictest comes first.

    Looser pins are needed because indexes lack local builds such as `+cpu`.
    """
    versions = {
        name: version
        for name, version in with_requirements(libraries).items()
        if ":" not in version
    }
    versions.pop(OURS, None)
    sources = {name: line for name in versions if (line := _installed_from(name))}
    imported = {library.name for library in libraries} & versions.keys()

    def pins(names: Iterable[str], *, is_exact: bool) -> list[str]:
        chosen = {
            package: versions[package] if is_exact else versions[package].partition("+")[0]
            for package in names
        }
        return [sources.get(name, f"{name}=={version}") for name, version in sorted(chosen.items())]

    yield pins(imported, is_exact=True), pins(versions, is_exact=True)
    yield pins(imported, is_exact=False), pins(versions, is_exact=False)
    yield pins(imported, is_exact=False), list(sources.values())


def _installed_from(name: str) -> str:
    """Return the URL requirement of a package that was not installed from an index (PEP 610).

    An index may have another package of the same name. The result is empty for a package from an
    index, and if its path is gone, as the build folder of a conda package is.
    """
    try:
        origin = json.loads(metadata.distribution(name).read_text("direct_url.json") or "")
        if (path := local_path(origin)) and not os.path.exists(path):
            return ""
        if vcs := origin.get("vcs_info"):
            origin |= {"type": vcs["vcs"], "commit-id": vcs["commit_id"]}
        return _format_requirement({"name": name, "vcs" if vcs else "archive": origin}, "")
    except metadata.PackageNotFoundError, ValueError, KeyError:
        return ""
