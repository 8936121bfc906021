"""Reads a node's options from files and the environment; `peerdisco config` shows them."""

from __future__ import annotations

import difflib
import os
from collections.abc import Iterator, Mapping
from typing import Any

import click
import msgspec
from click.core import ParameterSource

from peerdisco.addresses import format_address
from peerdisco.cli.lazy import Failure, LazyGroup
from peerdisco.cli.output import Output
from peerdisco.errors import ConfigurationError
from peerdisco.host.configuration import PEER, SET, Entry, read_configuration

ENTRIES = "peerdisco.configuration"
ACTIONS = frozenset({"join", "join-file", "version", "help"})
"""Options that are actions, not settings."""


class Setting(msgspec.Struct, frozen=True):
    """An effective value and its origin.

    Attributes:
        name: Of the option, without dashes; or `set.` and the name of a `--set` setting.
        value: As it was given; None where the node decides.
        origin: The file, the variable, or `default`.
    """

    name: str
    value: str | int | float | bool | None
    origin: str


class ConfiguredGroup(LazyGroup):
    """A group whose options can also be set in configuration files and the environment."""

    def __init__(self, *args: Any, **settings: Any) -> None:
        super().__init__(*args, **settings)
        for name, option in _options(self).items():
            option.envvar = f"PEERDISCO_{name.replace('-', '_').upper()}"

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Use the files for what neither an option nor a variable sets."""
        options = _options(self)
        try:
            entries = _entries(options)
        except (ConfigurationError, OSError) as error:
            raise Failure.of(error) from error
        ctx.meta[ENTRIES] = entries
        ctx.default_map = {
            str(options[name].name): entry.value
            for name, entry in entries.items()
            if name in options
        }
        try:
            return super().parse_args(ctx, args)
        except click.BadParameter as error:
            name = str(error.param.name) if error.param is not None else ""
            if ctx.get_parameter_source(name) is not ParameterSource.DEFAULT_MAP:
                raise
            message = f"{error.message} It is set in {_file_of(ctx, name)}."
            raise click.BadParameter(message, ctx, error.param) from error


def chosen_overrides(ctx: click.Context, given: tuple[str, ...]) -> tuple[str, ...]:
    """All values of `--set`: those from files first, so that later ones win.

    Raises ConfigurationError for an invalid one in a file, and names the file.
    """
    from peerdisco.daemon.settings import known_settings, parse_setting

    entries: Mapping[str, Entry] = ctx.meta[ENTRIES]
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


@click.command()
@click.option("--all", "every", is_flag=True, help="Also list every setting that --set accepts.")
@click.option("--json", is_flag=True, help="Print JSON.")
@click.pass_context
def config(ctx: click.Context, /, every: bool, json: bool) -> None:
    """List the settings of this machine's node and where each comes from."""
    node = ctx.parent
    assert node is not None
    settings = [*_settings(node), _peer(node), *_overrides(node, every=every)]
    rows = [(each.name, "" if each.value is None else each.value, each.origin) for each in settings]
    Output(json=json).table(("Name", "Value", "From"), rows, settings)


def _settings(node: click.Context) -> Iterator[Setting]:
    for name, option in _options(node.command).items():
        if name == SET:
            continue
        parameter = str(option.name)
        source = node.get_parameter_source(parameter)
        origin = "default"
        if source is ParameterSource.ENVIRONMENT:
            origin = str(option.envvar)
        elif source is ParameterSource.DEFAULT_MAP:
            origin = _file_of(node, parameter)
        yield Setting(name, node.params[parameter], origin)


def _peer(node: click.Context) -> Setting:
    """The cluster of commands and programs, without the secret that a client string holds."""
    from peerdisco.client.resolve import VARIABLE, configured_peer
    from peerdisco.client.target import parse_target

    text = configured_peer()
    if not text:
        return Setting(PEER, None, "default")
    addresses = ",".join(map(format_address, parse_target(text).addresses))
    entry = node.meta[ENTRIES].get(PEER)
    return Setting(PEER, addresses, VARIABLE if VARIABLE in os.environ else entry.file)


def _overrides(node: click.Context, *, every: bool) -> Iterator[Setting]:
    from peerdisco.daemon.settings import known_settings, parse_settings

    chosen = parse_settings(chosen_overrides(node, node.params["settings"]))
    in_variable = parse_settings(node.params["settings"])
    for name, default in known_settings().items():
        full = f"{SET}.{name}"
        if name in in_variable:
            yield Setting(full, chosen[name], "PEERDISCO_SET")
        elif name in chosen:
            yield Setting(full, chosen[name], node.meta[ENTRIES][full].file)
        elif every:
            yield Setting(full, default, "default")


def _entries(options: Mapping[str, click.Option]) -> Mapping[str, Entry]:
    """The entries of the files; raises ConfigurationError for an unknown key."""
    entries = read_configuration()
    for name, entry in entries.items():
        if not name.startswith(f"{SET}.") and name not in (*options, PEER):
            similar = difflib.get_close_matches(name, (*options, PEER), 1)
            hint = f"did you mean {similar[0]}?" if similar else "`peerdisco config` lists all keys"
            raise ConfigurationError(f"{entry.file}: unknown key {name}; {hint}")
    return entries


def _options(command: click.Command) -> Mapping[str, click.Option]:
    """The options that are settings, by their names without dashes."""
    options = [each for each in command.params if isinstance(each, click.Option)]
    named = {each.opts[0].removeprefix("--"): each for each in options}
    return {name: option for name, option in named.items() if name not in ACTIONS}


def _file_of(ctx: click.Context, parameter: str) -> str:
    names = {option.name: name for name, option in _options(ctx.command).items()}
    entry: Entry = ctx.meta[ENTRIES][names[parameter]]
    return entry.file
