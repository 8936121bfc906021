"""`peerdisco config`: the options and settings of a node, with their origins and meanings."""

import os
from collections.abc import Iterator
from dataclasses import replace

import click
from click.core import ParameterSource

from peerdisco.cli.configuration import ENTRIES, chosen_overrides, file_of, options_of
from peerdisco.cli.output import Printer
from peerdisco.host.configuration import PACKAGES, PEER, SET
from peerdisco.machine import Setting
from peerdisco.node.startup.settings import RENAMED, describe_settings, parse_settings
from peerdisco_common.addresses import format_address

PACKAGES_MEANING = "With `same`, jobs that name no packages bring the libraries of their program."
PEER_MEANING = "The cluster that commands and programs use."


@click.command()
@click.option(
    "--all",
    "every",
    is_flag=True,
    help="Also list and describe every setting that --set accepts.",
)
@click.option("--json", is_flag=True, help="Print JSON.")
@click.pass_context
def config(ctx: click.Context, /, every: bool, json: bool) -> None:
    """List the settings of this machine's node and where each comes from."""
    node = ctx.parent
    assert node is not None
    settings = [*_options(node), _peer(node), _packages(), *_overrides(node, every=every)]
    columns = ("Name", "Value", "From", "Meaning")[: 4 if every else 3]
    rows = [
        (
            setting.name,
            "" if setting.value is None else setting.value,
            setting.origin,
            setting.meaning,
        )[: len(columns)]
        for setting in settings
    ]
    Printer(json=json).table(columns, rows, settings)


def started_with(node: click.Context) -> list[Setting]:
    """Return a running node's options, and the settings that differ from their defaults."""
    return [*_options(node), *_overrides(node, every=False)]


def _options(node: click.Context) -> Iterator[Setting]:
    for name, option in options_of(node.command).items():
        if name != SET:
            value = node.params[str(option.name)]
            default = option.to_info_dict()["default"]
            yield Setting(name, value, _origin(node, option), default, option.help or "")


def _origin(node: click.Context, option: click.Option) -> str:
    match node.get_parameter_source(str(option.name)):
        case ParameterSource.COMMANDLINE:
            return "command line"
        case ParameterSource.ENVIRONMENT:
            return str(option.envvar)
        case ParameterSource.DEFAULT_MAP:
            return file_of(node, str(option.name))
    return "default"


def _peer(node: click.Context) -> Setting:
    """Describe the setting `peer`, without the secret that a client string holds."""
    from peerdisco.client.resolve import DISCO_VARIABLE, VARIABLE, configured_peer
    from peerdisco.client.target import parse_target

    text = configured_peer()
    if not text:
        return Setting(PEER, None, "default", meaning=PEER_MEANING)
    addresses = ",".join(map(format_address, parse_target(text).addresses))
    entry = node.meta[ENTRIES].get(PEER)
    origin = VARIABLE if VARIABLE in os.environ else entry.file if entry else DISCO_VARIABLE
    return Setting(PEER, addresses, origin, meaning=PEER_MEANING)


def _packages() -> Setting:
    from peerdisco.client.packages.default import read_default_packages

    value, origin = read_default_packages()
    return Setting(PACKAGES, value or None, origin, meaning=PACKAGES_MEANING)


def _overrides(node: click.Context, *, every: bool) -> Iterator[Setting]:
    given = node.params["settings"]
    chosen = parse_settings(chosen_overrides(node, given))
    given_names = (assignment.partition("=")[0] for assignment in given)
    in_option = {RENAMED.get(name, name) for name in given_names}
    files = {}
    for key, entry in node.meta[ENTRIES].items():
        name = key.removeprefix(f"{SET}.")
        files[RENAMED.get(name, name)] = entry.file
    for setting in describe_settings():
        name = setting.name.removeprefix(f"{SET}.")
        if name in in_option:
            origin = _origin(node, options_of(node.command)[SET])
            yield replace(setting, value=chosen[name], origin=origin)
        elif name in chosen:
            yield replace(setting, value=chosen[name], origin=files[name])
        elif every:
            yield setting
