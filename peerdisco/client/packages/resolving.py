"""Resolves a request with uv, once for each platform of the nodes, and makes one lock of that.

The lock has the hashes of the files for these platforms only, which keeps a job's pack small.
"""

from __future__ import annotations

import os
import tempfile
import tomllib
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from peerdisco.client.errors import BadJob
from peerdisco.client.packages.cache import Provided, Resolution
from peerdisco.client.packages.inputs import (
    OURS,
    Inputs,
    inputs_of,
    without_ours_in_builds,
)
from peerdisco.client.packages.installed import changed_since_installed, modules_of
from peerdisco.client.packages.platforms import Platform, platforms_to_serve
from peerdisco.client.packages.requests import Request
from peerdisco.client.packages.tools import ToolError, Tools
from peerdisco.client.packages.wheels import Pin, Wheels, described
from peerdisco.jobpack import PYTHON
from peerdisco.messages import Environment
from peerdisco.program.minimum_versions import WORKERS_NEED

_Packages = list[dict[str, Any]]


def resolved(request: Request, announced: Sequence[str]) -> Resolution:
    """Resolve a request for nodes of these platforms. Raises BadJob."""
    platforms = platforms_to_serve(announced)
    pins: dict[Platform, list[Pin]] = {}
    asked: set[str] = set()
    with tempfile.TemporaryDirectory(prefix="peerdisco-") as scratch:
        tools = Tools(request, Path(scratch))
        try:
            inputs = inputs_of(request, tools, Path(scratch))
            wheels = Wheels(request, inputs, tools, Path(scratch))
            for platform in platforms:
                before = [f"{one.name}=={one.version}" for one in next(iter(pins.values()), ())]
                run = partial(_compiled, request, tools, platform, Path(scratch))
                packages, own = _with_workers(request, inputs, before, run)
                asked.update(one["name"] for one in own)
                pins[platform] = [wheels.pin(package, platform) for package in packages]
        except (ToolError, OSError) as error:
            problem = f"cannot get the job's packages: {error}"
        else:
            files = sorted({pin.file for some in pins.values() for pin in some if pin.file})
            sent = tuple(map(described, files))
            chosen = {pin.name: pin.file for some in pins.values() for pin in some}
            unasked = tuple(sorted(chosen.keys() - asked))
            environment = Environment(PYTHON, _lock(pins), sent, wheels.is_complete, "", unasked)
            modules = tuple(
                Provided(module, name, wheels.projects.get(name, ""))
                for name, file in chosen.items()
                for module in modules_of(name, file)
            )
            warnings = (*inputs.warnings, *(_not_the_same(chosen) if request.libraries else ()))
            warnings += tuple(tools.warnings)
            stamps = tuple(wheels.stamps.items())
            return Resolution(environment, tuple(files), stamps, modules, warnings)
    raise BadJob(tools.cleaned(problem))


def _not_the_same(wheels: Mapping[str, str]) -> Iterator[str]:
    for name, wheel in wheels.items():
        if wheel and (file := changed_since_installed(name, wheel)):
            yield (
                f'with packages="same" the job runs other code of {name} than this program: {file} '
                "has changed at its source since it was installed. Install it again"
            )


def _with_workers(
    request: Request,
    inputs: Inputs,
    preferred: Sequence[str],
    compiled: Callable[[Inputs, Sequence[str]], _Packages],
) -> tuple[_Packages, _Packages]:
    """Resolve all packages, and the subset that nodes must not replace by their own copies.

    What only workers need is locked if possible, for nodes of another Python or an older release.
    """
    own = inputs.without_workers() if request.nodes_have_python else None
    try:
        packages = compiled(inputs, preferred)
    except BadJob:
        if own is None:
            raise
        return (packages := compiled(own, preferred)), packages
    if own is None:
        return packages, packages
    return packages, compiled(own, [_pinned(one) for one in packages if "version" in one])


def _pinned(package: Mapping[str, Any]) -> str:
    return f"{package['name']}=={package['version']}"


def _compiled(
    request: Request,
    tools: Tools,
    platform: Platform,
    scratch: Path,
    inputs: Inputs,
    preferred: Sequence[str],
) -> _Packages:
    """Run uv for a platform, trying the preferred versions first; return pylock.toml's packages."""
    if not inputs.files and not inputs.tries[0][0]:
        return []
    (scratch / "excluded.txt").write_text(OURS, "utf-8")
    words = ["pip", "compile", "-", *inputs.files, "--format", "pylock.toml", "--no-header"]
    words += ["--python-version", PYTHON, *(platform.options or ())]
    words += ["--excludes", f"{scratch}/excluded.txt", *without_ours_in_builds(scratch)]
    # Without `--upgrade`, uv caches a project's requirements until its pyproject.toml changes, even
    # if another file has them. `--refresh` would do too, but is refused if uv is set to be offline.
    words.append("--upgrade")
    if inputs.hashes:  # hashes identify the files, so any index may supply them
        words += ["--index-strategy", "unsafe-best-match"]
    tries = [(lines, [*versions, *preferred]) for lines, versions in inputs.tries if preferred]
    for lines, versions in (*tries, *inputs.tries):
        (scratch / "versions.txt").write_text("".join(f"{one}\n" for one in versions), "utf-8")
        constraints = ["--constraints", f"{scratch}/versions.txt"] if versions else []
        try:
            text = tools.uv(
                *words, *constraints, stdin="\n".join(lines), variables=platform.variables
            )
        except ToolError as error:
            reason = str(error)
        else:
            return [one for one in tomllib.loads(text).get("packages", ()) if one["name"] != OURS]
    raise BadJob(
        f"cannot resolve the job's packages for Python {PYTHON} on {platform}. Nothing was "
        f"submitted. uv says:\n{reason}{_advice(request, reason)}"
    )


def _advice(request: Request, reason: str) -> str:
    if request.libraries:
        return (
            '\npackages="same" asks for the versions that this program has. If they come from '
            "conda or the system, pass a list of requirements instead."
        )
    if not request.nodes_have_python and any(name in reason for name in WORKERS_NEED):
        folder = request.wheels
        where = (
            f", so {os.path.basename(folder)}/ must have them" if isinstance(folder, str) else ""
        )
        return f"\nWorkers themselves need {', '.join(WORKERS_NEED)}{where}."
    return ""


def _lock(pins: Mapping[Platform, Sequence[Pin]]) -> str:
    """Write a line for each version of a package, with a marker unless all platforms have it."""
    hashes: dict[tuple[str, str], set[str]] = {}
    markers: dict[tuple[str, str], set[str]] = {}
    versions: dict[tuple[str, str], str] = {}
    for platform, some in pins.items():
        for pin in some:
            hashes.setdefault(pin[:2], set()).update(pin.hashes)
            markers.setdefault(pin[:2], set()).add(platform.marker)
            if (
                other := versions.setdefault((pin.name, platform.marker), pin.version)
            ) != pin.version:
                raise BadJob(
                    f"nodes with glibc would get {pin.name} {other}, and those with musl "
                    f"{pin.version}: ask for a version that exists for both"
                )
    everywhere = {platform.marker for platform in pins}
    lines = []
    for (name, version), where in markers.items():
        marker = "" if where == everywhere else " ; " + " or ".join(sorted(where))
        listed = "".join(f" --hash=sha256:{one}" for one in sorted(hashes[name, version]))
        lines.append(f"{name}=={version}{marker}{listed}\n")
    return "".join(sorted(lines))
