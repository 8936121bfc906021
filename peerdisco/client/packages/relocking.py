"""Resolves the packages of stored schedules again, for a later Python.

A lock has only the hashes of the files for one Python, so another Python needs a new lock. The new
lock keeps the versions. It needs nothing but the stored job pack and its wheels, and uses only
requests that nodes of the last release answer too.
"""

import re
import shutil
import tempfile
import tomllib
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from peerdisco import jobpack
from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import BadInput, BadJob, PeerdiscoError
from peerdisco.client.opening import read_blob
from peerdisco.client.packages.cache import Resolution
from peerdisco.client.packages.requests import Request
from peerdisco.client.packages.resolving import resolve_request
from peerdisco.client.packages.tools import ToolError, Tools
from peerdisco.client.schedules import call_schedule
from peerdisco.client.storage.chunks import whole
from peerdisco.client.storage.upload import upload
from peerdisco.client.warnings import warn
from peerdisco.messages import Environment
from peerdisco.program.distributions import normalise_name
from peerdisco_common.rest.schedules import NewSchedule, ScheduleView
from peerdisco_common.urls import blob_id

_NAME = re.compile(r"[\w.-]*")
_HASH = re.compile(r" --hash=sha256:(\w+)")


class Changes(NamedTuple):
    """The user's exceptions to keeping a lock as it is; see `peerdisco schedule relock --help`."""

    packages: Sequence[str] = ()
    without: Sequence[str] = ()
    wheels: str | None = None


class Outcome(msgspec.Struct, frozen=True):
    """The result of resolving one schedule's packages again.

    Attributes:
        old_python, python: The Python versions of the stored lock and of the new lock.
        new_packages: The pins of the new lock that the stored lock lacks.
        problem: Why the packages cannot be resolved and what to do, or "" after a success.
    """

    schedule: str
    old_python: str
    python: str
    new_packages: tuple[str, ...] = ()
    problem: str = ""

    def describe(self) -> str:
        """Return the outcome as a message for the user."""
        if self.problem:
            return (
                f"the schedule {self.schedule} cannot move to Python {self.python}: {self.problem}"
            )
        new = f" New in its lock: {', '.join(self.new_packages)}." if self.new_packages else ""
        return f"The schedule {self.schedule} now runs on Python {self.python}.{new}"


def find_lock_problems(cluster: Cluster, python: str) -> list[Outcome]:
    """Return the schedules whose packages cannot be resolved for `python`. Nothing is stored."""
    outcomes = relock(cluster, None, python, Changes(), is_trial=True)
    return [outcome for outcome in outcomes if outcome.problem]


def relock(
    cluster: Cluster,
    name: str | None,
    python: str | None,
    changes: Changes,
    *,
    is_trial: bool = False,
) -> list[Outcome]:
    """Resolve the packages of one schedule again, or of all that were locked for an earlier Python.

    A problem with one schedule leaves that schedule unchanged, and does not stop the others.
    """
    facts = cluster.status().facts
    node_pythons = facts.pythons or (facts.python,)
    python = python or max(node_pythons, key=jobpack.python_order)
    if not re.fullmatch(r"3\.\d+", python):
        raise BadInput(f"invalid Python version {python!r}: use a minor version, such as 3.14")
    # A trial is about the nodes after their upgrade.
    target = _Target(python, (python,) if is_trial else node_pythons, facts.platforms)
    outcomes = []
    for view in [cluster.schedules.show(name)] if name else cluster.schedules.list():
        program = read_blob(cluster, cluster.tag(view.program_tag).urls[0][0])
        old = jobpack.parse(program, python=None).spec.environment
        if old is None:
            continue
        is_older = jobpack.python_order(old.python) < jobpack.python_order(python)
        if not is_older and not (old.python == python and name and any(changes)):
            continue
        try:
            with tempfile.TemporaryDirectory(prefix="peerdisco-") as folder:
                new = None
                if changes.packages or not old.instead_of:
                    new = _resolve(cluster, old, target, changes, Path(folder))
                if not is_trial:
                    _store(cluster, view, program, new, changes)
        except PeerdiscoError as error:
            problem = (
                f"{error}\nTo choose another version of a package, run `peerdisco schedule relock "
                f"{view.name} --package NAME==VERSION`. To leave one out, pass --without NAME"
            )
            outcomes.append(Outcome(view.name, old.python, python, problem=problem))
        else:
            added = _list_pins(new.environment) - _list_pins(old) if new else ()
            outcomes.append(Outcome(view.name, old.python, python, tuple(sorted(added))))
    return outcomes


class _Target(NamedTuple):
    python: str
    node_pythons: Sequence[str]
    platforms: Sequence[str]


def _list_pins(environment: Environment) -> set[str]:
    pins = (line.partition(" ")[0] for line in environment.lock.splitlines())
    return {pin for pin in pins if _package_of(pin) not in environment.unasked}


def _package_of(requirement: str) -> str:
    return normalise_name(_NAME.findall(requirement.strip())[0])


def _resolve(
    cluster: Cluster, old: Environment, target: _Target, changes: Changes, folder: Path
) -> Resolution:
    """Resolve a stored lock again. The result may refer to wheels in `folder`. Raises BadJob."""
    if not target.platforms:
        raise BadJob("no node that runs tasks is up, so the platform is unknown: start such a node")
    replaced = {*map(_package_of, (*changes.packages, *changes.without)), *old.unasked}
    locked = [line for line in old.lock.splitlines() if _package_of(line) not in replaced]
    stored = set(_download_wheels(cluster, old, target.python, folder))
    lines = [line for line in locked if _package_of(line) in stored]
    others = {_HASH.sub("", line): line for line in locked if line not in lines}
    lines += [*others, *changes.packages]
    if stored:
        lines.append(f"--find-links {folder.as_uri()}")
    if others and not changes.wheels:
        lines += (f"--only-binary {name}" for name in _check_index(others, old.python, folder))
    has_python = target.python in target.node_pythons
    if not has_python and any(map(jobpack.is_retired, target.node_pythons)):
        lines += old.unasked  # The workers of the last release need their own libraries.
    request = Request(
        "\n".join(lines),
        changes.wheels or old.is_complete or None,
        tuple(lines),
        nodes_have_python=has_python,
        python=target.python,
    )
    return resolve_request(request, target.platforms)


def _download_wheels(
    cluster: Cluster, environment: Environment, python: str, folder: Path
) -> Iterator[str]:
    """Download the stored wheels that also fit `python`, and yield the names of their packages."""
    for wheel in environment.wheels:
        package, *_, abi, _platform = wheel.name.split("-")
        if {"none", "abi3", f"cp{python.replace('.', '')}"}.intersection(abi.split(".")):
            path = folder / Path(wheel.name).name
            with cluster.open_blob(blob_id(wheel.url)) as source, path.open("wb") as file:
                shutil.copyfileobj(source, file)
            yield normalise_name(package)


def _check_index(locked: Mapping[str, str], python: str, scratch: Path) -> Iterator[str]:
    """Check that this machine's index has the files that were locked for the earlier `python`.

    Otherwise, a public package could replace a private one of the same name. `locked` maps each pin
    to its line with hashes. Yields the packages that had a wheel. These need a wheel for the new
    Python too, because the nodes have never had to compile them.
    """
    words = ("pip", "compile", "-", "--no-deps", "--universal", "--format", "pylock.toml")
    advice = "Configure the index that it came from, or name a folder of wheels in UV_FIND_LINKS"
    try:
        text = Tools(Request("", None), scratch).uv(
            *words, "--python-version", python, stdin="\n".join(locked)
        )
    except ToolError as error:
        raise BadJob(f"a locked package was not found. {advice}. uv says:\n{error}") from None
    for package in tomllib.loads(text).get("packages", ()):
        pin = f"{package['name']}=={package['version']}"
        hashes = {
            digest
            for line in locked.values()
            if _package_of(line) == package["name"]
            for digest in _HASH.findall(line)
        }
        wheels = {file.get("hashes", {}).get("sha256") for file in package.get("wheels", ())}
        if hashes & wheels:
            yield package["name"]
        elif package.get("sdist", {}).get("hashes", {}).get("sha256") not in hashes:
            raise BadJob(
                f"this machine's index does not have the file of {pin} that was locked, so its "
                f"{package['name']} may be somebody else's package. {advice}"
            )


def _store(
    cluster: Cluster,
    view: ScheduleView,
    program: bytes,
    new: Resolution | None,
    changes: Changes,
) -> None:
    """Replace a schedule's program by the same program with another environment, or with none."""
    pack = jobpack.parse(program, python=None)
    spec = pack.spec
    assert spec.run is not None
    if changes.packages or changes.without:  # The original request no longer describes the lock.
        sources = tuple(source for source in spec.run.sources if source[0] != "packages")
        spec = replace(spec, run=replace(spec.run, sources=sources), libraries=())
    if new is None:
        spec = replace(spec, environment=None)
    else:
        spec = replace(spec, environment=new.environment, python=new.environment.python)
        for message in new.warnings:
            warn(message)
        if new.files:
            upload(cluster, [whole(Path(file)) for file in new.files])
    blob = cluster.put_blob(jobpack.replace_spec(program, pack, spec))
    current = cluster.schedules.show(view.name)
    if current.program_tag != view.program_tag:
        raise BadJob("somebody has just replaced its program. Run the command again")
    # A paused schedule may lack its secrets, which the node then does not check.
    request = NewSchedule(pack=blob.id, replace=True, paused=bool(current.paused))
    call_schedule(cluster.session, "PUT", view.name, value=request)
