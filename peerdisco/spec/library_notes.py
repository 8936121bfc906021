"""The messages about libraries that nodes lack, or have in another version. Pure.

Coordinators, workers and clients share these words; `docs/packages.md` shows them.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from peerdisco.messages import Environment, Library

OTHER_VERSIONS = "nodes have other versions of the job's libraries, so results may differ"
OTHER_PACKAGES = "the job's packages have other versions than the program that submitted it"
VERSIONS_WARNINGS = (f"WARNING: {OTHER_VERSIONS}", f"WARNING: {OTHER_PACKAGES}")
"""The prefixes of the warnings that clients always show, unless they have shown all rows."""

PREPARING = "Preparing the environment: "
"""The prefix of the events of a node that builds an environment."""

UNLOADABLE = (
    "Modules that are installed on your machine must also be installed on the nodes, or be among "
    "the job's packages=[...]"
)

WHERE_NEEDED = "on the nodes, or among the job's packages=[...]"

DEPLOY = "peerdisco deploy --upgrade"
"""The command that, followed by a host, installs libraries on a deployed node."""

NAMES_SHOWN_MAX = 5
ROWS_MAX = 20

Difference = tuple[str, str, str]
"""A library's name, the client's version, and the version on some nodes."""


def described(libraries: Iterable[Library]) -> str:
    """The names of libraries for `import`, with their names for installers where those differ."""
    modules = {one.name or one.module: one.module for one in libraries}
    return listed(
        [
            module
            if name.replace("-", "_").lower() == module.lower()
            else f"{module} (package {name})"
            for name, module in modules.items()
        ]
    )


def remedy(libraries: Iterable[Library], installers: Iterable[str]) -> str:
    """What to do about nodes that lack these libraries and have these installers."""
    wanted = {f"{one.name}=={one.version}": None for one in libraries if one.name and one.version}
    commands = _commands(installers, list(wanted) or ["PACKAGE"])
    if not wanted:
        return f"Install it there ({commands}), or name its package in the job's packages=[...]"
    return (
        f"Install {'it' if len(wanted) == 1 else 'them'} there ({commands}), "
        'or let the job bring its libraries with packages="same"'
    )


def _commands(installers: Iterable[str], packages: Sequence[str]) -> str:
    """One command for all deployed nodes, and one for each other installer that nodes name."""
    known = sorted(dict.fromkeys(one or "pip install" for one in installers))
    commands = [" ".join((one, *packages)) for one in known if not one.startswith(DEPLOY)]
    if hosts := "".join(one.removeprefix(DEPLOY) for one in known if one.startswith(DEPLOY)):
        commands.insert(0, " --with ".join((DEPLOY + hosts, *packages)))
    shown = "; ".join(commands[:NAMES_SHOWN_MAX])
    has_pip = known and all(one.endswith(" -m pip install") for one in known)
    return f"pip install {' '.join(packages)}, with its Python: {shown}" if has_pip else shown


def import_note(
    module: str,
    libraries: Iterable[Library],
    node: str,
    environment: Environment | None,
    installer: str = "",
) -> str:
    """The note for a task or an item that has failed to import a module."""
    known = [one for one in libraries if f"{one.module}.".startswith(f"{module}.")]
    name = described(known) or module
    if environment is not None and environment.instead_of:
        note = (
            f"The job was submitted with Python {environment.python} and the nodes run "
            f"{environment.instead_of}, so it cannot use their libraries, such as {name}: pass "
            f'packages="same" or a list, or submit it with Python {environment.instead_of}.'
        )
    elif environment is not None:
        note = f"The job's environment has no {name}: add it to the job's packages=[...]."
    else:
        note = f"Node {node} cannot import {name}. {remedy(known, [installer])}."
    if any(one.name for one in known):
        return note
    return (
        f"{note} A module of your own is sent if the submitting program can import it; name it in "
        "required_modules if no import statement does."
    )


def listed(names: Sequence[str]) -> str:
    """The first names, and how many more there are."""
    more = len(names) - NAMES_SHOWN_MAX
    return ", ".join(names[:NAMES_SHOWN_MAX]) + (f" and {more} more" if more > 0 else "")


def versions_warning(
    differences: Mapping[Difference, Sequence[str]], *, has_environment: bool
) -> str:
    """The warning, with a row for each difference and the names of its nodes."""
    rows = [("library", "client", "job" if has_environment else "nodes")]
    for (name, ours, theirs), nodes in sorted(differences.items())[:ROWS_MAX]:
        where = "" if has_environment else f" on {listed(sorted(nodes))}"
        rows.append((name, ours, theirs + where))
    first, second = (max(len(row[column]) for row in rows) for column in (0, 1))
    lines = [f"  {name:{first}}  {ours:{second}}  {theirs}" for name, ours, theirs in rows]
    if has_environment:
        return "\n".join([f"{OTHER_PACKAGES}. Its tasks use these:", *lines])
    return "\n".join([f'{OTHER_VERSIONS}. packages="same" brings those of the client.', *lines])


def differences_in(warning: str) -> list[tuple[str, ...]]:
    """The differences in a `versions_warning` among a job's events; none for any other text."""
    if not warning.startswith(VERSIONS_WARNINGS):
        return []
    return [tuple(line.split()[:3]) for line in warning.splitlines()[2:]]
