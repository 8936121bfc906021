"""Resolves a package request with uv for each node platform, and merges the results into one lock.

The lock contains only the hashes of files for those platforms, which keeps the job pack small.
"""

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
    build_inputs,
    without_ours_in_builds,
)
from peerdisco.client.packages.installed import changed_since_installed, modules_of
from peerdisco.client.packages.platforms import Platform, platforms_to_serve
from peerdisco.client.packages.requests import Request
from peerdisco.client.packages.tools import ToolError, Tools
from peerdisco.client.packages.wheels import Pin, Wheels, describe_wheel
from peerdisco.messages import Environment
from peerdisco.program.minimum_versions import WORKERS_NEED

type _Packages = list[dict[str, Any]]


def resolve_request(request: Request, announced: Sequence[str]) -> Resolution:
    """Resolve a job's packages for the platforms that the nodes have announced.

    Raises BadJob if the packages cannot be resolved or fetched.
    """
    platforms = platforms_to_serve(announced)
    pins: dict[Platform, list[Pin]] = {}
    asked: set[str] = set()
    with tempfile.TemporaryDirectory(prefix="peerdisco-") as scratch:
        tools = Tools(request, Path(scratch))
        try:
            inputs = build_inputs(request, tools, Path(scratch))
            wheels = Wheels(request, inputs, tools, Path(scratch))
            for platform in platforms:
                preferred = [f"{pin.name}=={pin.version}" for pin in next(iter(pins.values()), ())]
                run = partial(_run_compile, request, tools, platform, Path(scratch))
                packages, required = _resolve_with_workers(request, inputs, preferred, run)
                asked.update(package["name"] for package in required)
                pins[platform] = [wheels.pin(package, platform) for package in packages]
        except (ToolError, OSError) as error:
            problem = f"cannot get the job's packages: {error}"
        else:
            files = sorted(
                {pin.file for platform_pins in pins.values() for pin in platform_pins if pin.file}
            )
            sent = tuple(map(describe_wheel, files))
            chosen = {
                pin.name: pin.file for platform_pins in pins.values() for pin in platform_pins
            }
            unasked = tuple(sorted(chosen.keys() - asked))
            environment = Environment(
                request.python, _format_lock(pins), sent, wheels.is_complete, "", unasked
            )
            modules = tuple(
                Provided(module, name, wheels.projects.get(name, ""))
                for name, file in chosen.items()
                for module in modules_of(name, file)
            )
            warnings = (
                *inputs.warnings,
                *(_warn_of_changed_sources(chosen) if request.libraries else ()),
            )
            warnings += tuple(tools.warnings)
            stamps = tuple(wheels.stamps.items())
            return Resolution(environment, tuple(files), stamps, modules, warnings)
    raise BadJob(tools.redact(problem))


def _warn_of_changed_sources(wheels: Mapping[str, str]) -> Iterator[str]:
    for name, wheel in wheels.items():
        if wheel and (file := changed_since_installed(name, wheel)):
            yield (
                f'with packages="same", the job runs a different version of {name} than this '
                f"program, because {file} has changed at its source since it was installed. "
                "Install it again"
            )


def _resolve_with_workers(
    request: Request,
    inputs: Inputs,
    preferred: Sequence[str],
    run_compile: Callable[[Inputs, Sequence[str]], _Packages],
) -> tuple[_Packages, _Packages]:
    """Resolve the job's packages together with those that peerdisco's workers need.

    Returns all packages, and the subset for which nodes must not substitute their own copies.

    Packages that only the workers need are also locked if possible, for nodes with another Python
    version or an older release.
    """
    if not request.nodes_have_python:
        packages = run_compile(inputs, preferred)
        return packages, packages
    job_only = inputs.without_workers()
    try:
        packages = run_compile(inputs, preferred)
    except BadJob:
        packages = run_compile(job_only, preferred)
        return packages, packages
    return packages, run_compile(
        job_only, [_format_pin(package) for package in packages if "version" in package]
    )


def _format_pin(package: Mapping[str, Any]) -> str:
    return f"{package['name']}=={package['version']}"


def _run_compile(
    request: Request,
    tools: Tools,
    platform: Platform,
    scratch: Path,
    inputs: Inputs,
    preferred: Sequence[str],
) -> _Packages:
    """Run `uv pip compile` for one platform, and return the packages that it has chosen.

    The `preferred` versions are tried first. The packages are entries of a pylock.toml file.
    """
    if not inputs.files and not inputs.tries[0][0]:
        return []
    (scratch / "excluded.txt").write_text(OURS, "utf-8")
    words = ["pip", "compile", "-", *inputs.files, "--format", "pylock.toml", "--no-header"]
    words += ["--python-version", request.python, *(platform.options or ())]
    words += ["--excludes", f"{scratch}/excluded.txt", *without_ours_in_builds(scratch)]
    # Without `--upgrade`, uv caches a project's requirements until its pyproject.toml changes, even
    # if another file has them. `--refresh` would do too, but is refused if uv is set to be offline.
    words.append("--upgrade")
    if inputs.hashes:  # hashes identify the files, so any index may supply them
        words += ["--index-strategy", "unsafe-best-match"]
    tries = [(lines, [*versions, *preferred]) for lines, versions in inputs.tries if preferred]
    for lines, versions in (*tries, *inputs.tries):
        (scratch / "versions.txt").write_text(
            "".join(f"{version}\n" for version in versions), "utf-8"
        )
        constraints = ["--constraints", f"{scratch}/versions.txt"] if versions else []
        try:
            text = tools.uv(
                *words, *constraints, stdin="\n".join(lines), variables=platform.variables
            )
        except ToolError as error:
            reason = str(error)
        else:
            return [
                package
                for package in tomllib.loads(text).get("packages", ())
                if package["name"] != OURS
            ]
    raise BadJob(
        f"cannot resolve the job's packages for Python {request.python} on {platform}. Nothing "
        f"was submitted. uv says:\n{reason}{_advice(request, reason)}"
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


def _format_lock(pins: Mapping[Platform, Sequence[Pin]]) -> str:
    """Return a requirements file with hashes, and markers for platform-specific versions."""
    hashes: dict[tuple[str, str], set[str]] = {}
    markers: dict[tuple[str, str], set[str]] = {}
    versions: dict[tuple[str, str], str] = {}
    for platform, platform_pins in pins.items():
        for pin in platform_pins:
            hashes.setdefault(pin[:2], set()).update(pin.hashes)
            markers.setdefault(pin[:2], set()).add(platform.marker)
            other = versions.setdefault((pin.name, platform.marker), pin.version)
            if other != pin.version:
                raise BadJob(
                    f"nodes with glibc would get {pin.name} {other}, but nodes with musl would "
                    f"get version {pin.version}: ask for a version that exists for both"
                )
    everywhere = {platform.marker for platform in pins}
    lines = []
    for (name, version), where in markers.items():
        marker = "" if where == everywhere else " ; " + " or ".join(sorted(where))
        listed = "".join(f" --hash=sha256:{digest}" for digest in sorted(hashes[name, version]))
        lines.append(f"{name}=={version}{marker}{listed}\n")
    return "".join(sorted(lines))
