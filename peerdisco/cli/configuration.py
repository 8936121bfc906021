"""Reads a node's options from files and the environment; `settings.py` shows them."""

import difflib
from collections.abc import Mapping
from typing import Any

import click
from click.core import ParameterSource

from peerdisco.cli.lazy import CommandError, LazyGroup
from peerdisco.errors import ConfigurationError
from peerdisco.host.configuration import PACKAGES, PEER, SET, FileSetting, read_configuration

ENTRIES = "peerdisco.configuration"
ACTIONS = frozenset({"join", "join-file", "version", "help", "help-all"})
"""Options that are actions, not settings."""


class ConfiguredGroup(LazyGroup):
    """A group whose options can also be set in configuration files and the environment."""

    def __init__(self, *args: Any, **settings: Any) -> None:
        super().__init__(*args, **settings)
        for name, option in options_of(self).items():
            option.envvar = f"PEERDISCO_{name.replace('-', '_').upper()}"

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        options = options_of(self)
        try:
            entries = _entries(options)
        except (ConfigurationError, OSError) as error:
            if not ctx.resilient_parsing:  # a shell that completes a word wants no error
                raise CommandError.of(error) from error
            entries = {}
        ctx.meta[ENTRIES] = entries
        ctx.default_map = {
            str(options[name].name): _as_typed(entry.value)
            for name, entry in entries.items()
            if name in options
        }
        try:
            return super().parse_args(ctx, args)
        except click.BadParameter as error:
            name = str(error.param.name) if error.param is not None else ""
            if ctx.get_parameter_source(name) is not ParameterSource.DEFAULT_MAP:
                raise
            message = f"{error.message} It is set in {file_of(ctx, name)}."
            raise click.BadParameter(message, ctx, error.param) from error


def chosen_overrides(ctx: click.Context, given: tuple[str, ...]) -> tuple[str, ...]:
    """Return all values of `--set`, from configuration files and from the command line.

    The values from files come first, so that the command line overrides them.

    Raises ConfigurationError, with the name of the file, if a file has an invalid setting.
    """
    from peerdisco.node.startup.settings import known_settings, parse_setting

    entries: Mapping[str, FileSetting] = ctx.meta[ENTRIES]
    in_files = []
    for name, entry in entries.items():
        if name.startswith(f"{SET}."):
            setting = f"{name.removeprefix(f'{SET}.')}={entry.value}"
            try:
                parse_setting(setting, known_settings())
            except ConfigurationError as error:
                raise ConfigurationError(f"{entry.file}: {error}") from None
            in_files.append(setting)
    return (*in_files, *given)


def _as_typed(value: str | float) -> str:
    """Convert a value from a configuration file to a string, as if the user had typed it.

    This is needed because click checks only strings against an option's type.
    """
    return str(value).removesuffix(".0") if isinstance(value, float) else str(value)


def _entries(options: Mapping[str, click.Option]) -> Mapping[str, FileSetting]:
    """Read the settings in the configuration files.

    Raises ConfigurationError if a file contains an unknown key.
    """
    entries = read_configuration()
    for name, entry in entries.items():
        if not name.startswith(f"{SET}.") and name not in (*options, PEER, PACKAGES):
            similar = difflib.get_close_matches(name, (*options, PEER, PACKAGES), 1)
            hint = f"did you mean {similar[0]}?" if similar else "`peerdisco config` lists all keys"
            raise ConfigurationError(f"{entry.file}: unknown key {name}; {hint}")
    return entries


def options_of(command: click.Command) -> Mapping[str, click.Option]:
    """Return a command's configurable options, keyed by name without the leading dashes."""
    options = [parameter for parameter in command.params if isinstance(parameter, click.Option)]
    named = {parameter.opts[0].removeprefix("--"): parameter for parameter in options}
    return {name: option for name, option in named.items() if name not in ACTIONS}


def file_of(ctx: click.Context, parameter: str) -> str:
    """Return the path of the configuration file that sets the option `parameter`."""
    names = {option.name: name for name, option in options_of(ctx.command).items()}
    entry: FileSetting = ctx.meta[ENTRIES][names[parameter]]
    return entry.file
