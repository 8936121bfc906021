"""What programs can name: functions and classes with their parameters, commands, and REST routes.

`describe` also runs with earlier releases (see `record.py`). A signature is written as in Python,
but for what follows the equals signs: `self, tag, urls=, *, update=`; the options of commands are
parameters that are given by name.
"""

import importlib
import inspect
import re
from collections.abc import Iterator
from types import ModuleType
from typing import Any

MODULES = (
    "peerdisco",
    "peerdisco.util",
    "peerdisco.client.filesystem",
    "peerdisco_sim.pytest_plugin",
)
READERS = ("chain_reader", "read_records")
"""Of `peerdisco.dataflow`, whose other names are the workers' own."""


def describe(app: Any) -> dict[str, str]:
    """Each name that people can use, with what it takes; `app` is a node's web application."""
    found = dict(python_names())
    found.update(commands())
    found.update(dict.fromkeys(routes(app), ""))
    return dict(sorted(found.items()))


def python_names() -> Iterator[tuple[str, str]]:
    """Public names, and those of the members of classes."""
    places = [(module, _names(importlib.import_module(module))) for module in MODULES]
    for module, names in [*places, ("peerdisco.dataflow", list(READERS))]:
        for name in names:
            value = getattr(importlib.import_module(module), name)
            yield f"{module}.{name}", signature(value)
            if inspect.isclass(value):
                ours = [base for base in value.__mro__ if base.__module__.startswith("peerdisco")]
                for member, item in inspect.getmembers(value):
                    if member[0] != "_" and any(member in vars(base) for base in ours):
                        yield f"{module}.{name}.{member}", signature(item)


def _names(module: ModuleType) -> list[str]:
    """What a module offers: all that it says, else what was defined in it."""
    if "__dir__" in vars(module):  # it also lists the names that `import *` leaves out
        return dir(module)
    own = (name for name, value in vars(module).items() if _module_of(value) == module.__name__)
    return list(getattr(module, "__all__", None) or (name for name in own if name[0] != "_"))


def _module_of(value: object) -> object:
    return getattr(value, "__module__", None)


def signature(value: Any) -> str:
    """The parameters of a function or class; empty for anything else."""
    try:
        parameters = list(inspect.signature(value).parameters.values()) if callable(value) else []
    except TypeError, ValueError:
        return ""
    words: list[str] = []
    stars: dict[object, str] = {
        inspect.Parameter.VAR_POSITIONAL: "*",
        inspect.Parameter.VAR_KEYWORD: "**",
    }
    for parameter in parameters:
        if parameter.kind is parameter.KEYWORD_ONLY and not any(w[0] == "*" for w in words):
            words.append("*")
        optional = "" if parameter.default is parameter.empty else "="
        words.append(f"{stars.get(parameter.kind, '')}{parameter.name}{optional}")
    return ", ".join(words)


def commands() -> Iterator[tuple[str, str]]:
    """Commands with their arguments and options."""
    import click

    from peerdisco.cli.start import peerdisco

    def visit(command: click.Command, path: str) -> Iterator[tuple[str, str]]:
        arguments, options = [], ["*"]
        for item in command.params:
            optional = "" if item.required else "="
            if isinstance(item, click.Option):
                options += [f"{each}{optional}" for each in (*item.opts, *item.secondary_opts)]
            else:
                arguments.append(f"<{item.name}>{optional}")
        yield path, ", ".join([*arguments, *options])
        if isinstance(command, click.Group):
            context = click.Context(command)
            for name in command.list_commands(context):
                child = command.get_command(context, name)
                assert child is not None
                yield from visit(child, f"{path} {name}")

    yield from visit(peerdisco, "$ peerdisco")


def routes(app: Any) -> Iterator[str]:
    """Methods and paths; what stands for a name in them may be called anything."""
    for route in app.router.routes():
        if route.method != "HEAD" and route.resource is not None:
            yield f"{route.method} {re.sub('{[^}]*}', '{}', route.resource.canonical)}"


def lost(before: str, now: str) -> list[str]:
    """What a caller of a released signature could do and cannot do now."""
    old, new = _parameters(before), _parameters(now)
    takes_all = any(name.startswith("**") for name in new)
    found = []
    for name, (place, optional) in old.items():
        if name not in new:
            found += [] if takes_all or name.startswith("*") else [f"{name} is gone"]
        elif place is not None and new[name][0] != place:
            found.append(f"{name} has moved")
        elif optional and not new[name][1]:
            found.append(f"{name} can no longer be left out")
    return found + [
        f"{name} is new and has to be given"
        for name, (_, optional) in new.items()
        if name not in old and not optional and not name.startswith("*")
    ]


def _parameters(text: str) -> dict[str, tuple[int | None, bool]]:
    """For each parameter its place, unless it is given by name only, and whether it is optional."""
    found: dict[str, tuple[int | None, bool]] = {}
    by_name = False
    for place, word in enumerate(text.split(", ") if text else ()):
        by_name = by_name or word.startswith("*")
        if word != "*":
            found[word.rstrip("=")] = (None if by_name else place, word.endswith("="))
    return found
