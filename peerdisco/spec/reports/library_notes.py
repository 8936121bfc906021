"""Builds the messages about libraries that are missing on nodes, or have other versions there.

Pure: it does no I/O and reads no clock.

Coordinators, workers and clients share these words; `docs/packages.md` shows them.
"""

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

type Difference = tuple[str, str, str]
"""A library's name, the client's version, and the version on some nodes."""


def describe_libraries(libraries: Iterable[Library]) -> str:
    """Format the import names of libraries for a message, adding package names that differ."""
    modules = {library.name or library.module: library.module for library in libraries}
    return listed(
        [
            module
            if name.replace("-", "_").lower() == module.lower()
            else f"{module} (package {name})"
            for name, module in modules.items()
        ]
    )


def remedy(libraries: Iterable[Library], installers: Iterable[str]) -> str:
    """Return advice on installing missing libraries, given the nodes' install commands."""
    wanted = {
        f"{library.name}=={library.version}": None
        for library in libraries
        if library.name and library.version
    }
    commands = _commands(installers, list(wanted) or ["PACKAGE"])
    if not wanted:
        return f"Install it there ({commands}), or name its package in the job's packages=[...]"
    return (
        f"Install {'it' if len(wanted) == 1 else 'them'} there ({commands}), "
        'or let the job bring its libraries with packages="same"'
    )


def _commands(installers: Iterable[str], packages: Sequence[str]) -> str:
    """Format the commands that install `packages` on the nodes.

    The nodes that `peerdisco deploy` has set up share one command. Every other distinct installer
    gets its own command.
    """
    distinct = sorted(dict.fromkeys(command or "pip install" for command in installers))
    commands = [
        " ".join((command, *packages)) for command in distinct if not command.startswith(DEPLOY)
    ]
    if hosts := "".join(
        command.removeprefix(DEPLOY) for command in distinct if command.startswith(DEPLOY)
    ):
        commands.insert(0, " --with ".join((DEPLOY + hosts, *packages)))
    shown = "; ".join(commands[:NAMES_SHOWN_MAX])
    has_pip = distinct and all(command.endswith(" -m pip install") for command in distinct)
    return f"pip install {' '.join(packages)}, with its Python: {shown}" if has_pip else shown


def import_note(
    module: str,
    libraries: Iterable[Library],
    node: str,
    environment: Environment | None,
    installer: str = "",
) -> str:
    """Return the advice to show when a task or an item has failed to import a module."""
    if module == "disco":
        return (
            "Only the tasks of Disco's Job class can import disco. Import Job from disco.core, and "
            "start the program with `python -m peerdisco.disco PROGRAM.py`. Or import from "
            "peerdisco.disco instead of disco."
        )
    matching = [library for library in libraries if f"{library.module}.".startswith(f"{module}.")]
    name = describe_libraries(matching) or module
    if environment is not None and environment.instead_of:
        note = (
            f"The job was submitted with Python {environment.python} and the nodes run "
            f"{environment.instead_of}, so it cannot use their libraries, such as {name}: pass "
            f'packages="same" or a list, or submit it with Python {environment.instead_of}.'
        )
    elif environment is not None:
        note = f"The job's environment has no {name}: add it to the job's packages=[...]."
    else:
        note = f"Node {node} cannot import {name}. {remedy(matching, [installer])}."
    if any(library.name for library in matching):
        return note
    return (
        f"{note} A module of your own is sent if the submitting program can import it; name it in "
        "required_modules if no import statement does."
    )


def listed(names: Sequence[str]) -> str:
    """Join the first few names with commas, and append how many more there are."""
    more = len(names) - NAMES_SHOWN_MAX
    return ", ".join(names[:NAMES_SHOWN_MAX]) + (f" and {more} more" if more > 0 else "")


def versions_warning(
    differences: Mapping[Difference, Sequence[str]], *, has_environment: bool
) -> str:
    """Return a warning with a table of the libraries whose versions differ from the client's."""
    rows = [("library", "client", "job" if has_environment else "nodes")]
    for (name, client_version, node_version), nodes in sorted(differences.items())[:ROWS_MAX]:
        where = "" if has_environment else f" on {listed(sorted(nodes))}"
        rows.append((name, client_version, node_version + where))
    name_width, version_width = (max(len(row[column]) for row in rows) for column in (0, 1))
    lines = [
        f"  {name:{name_width}}  {client_version:{version_width}}  {node_version}"
        for name, client_version, node_version in rows
    ]
    if has_environment:
        return "\n".join([f"{OTHER_PACKAGES}. Its tasks use these:", *lines])
    return "\n".join([f'{OTHER_VERSIONS}. packages="same" brings those of the client.', *lines])


def differences_in(warning: str) -> list[tuple[str, ...]]:
    """Parse the rows of a `versions_warning` event. Return an empty list for any other text."""
    if not warning.startswith(VERSIONS_WARNINGS):
        return []
    return [tuple(line.split()[:3]) for line in warning.splitlines()[2:]]
