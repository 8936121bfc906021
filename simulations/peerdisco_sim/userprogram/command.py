"""`peerdisco simulate program`: a user's whole program under faults."""

import dataclasses
import shlex
import signal
import sys
from datetime import datetime
from functools import partial
from typing import Any

import click
from click.core import ParameterSource

from peerdisco.cli.output import warnings_printed
from peerdisco.cli.run import program_flags, program_options
from peerdisco.cli.signals import exit_on_signals
from peerdisco.spec.variables import find_passwords
from peerdisco_common.plural import plural
from peerdisco_sim.userprogram.settings import (
    CLEAN_TRIALS,
    FAULTS_MAX,
    NIGHTS_MAX,
    TIME_LIMIT_S,
    Settings,
)

_NOT_REPLAYED = ("fault", "seed", "max_faults", "since", "until", "as_json", "yes")
_time_option = partial(click.option, type=datetime.fromisoformat, metavar="TIME")
_list_option = partial(click.option, multiple=True)


@click.command("program")
@click.argument("program", metavar="FILE")
@click.argument("arguments", nargs=-1, metavar="[-- ARGUMENT...]")
@click.option("--setup", metavar="FILE", help="A script that creates each trial's starting data.")
@click.option("--check", metavar="FILE", help="A script that must succeed after each trial.")
@click.option(
    "--nights",
    type=click.IntRange(0, NIGHTS_MAX),
    default=0,
    help="Run the program as a schedule over this many consecutive intervals.",
)
@click.option("--hold/--no-hold", default=True, help="As for `peerdisco schedule add`.")
@_time_option("--since", help="The start of the first interval, such as 2026-01-31.")
@_time_option("--until", help="The end of the last interval. By default, a night covers one day.")
@click.option("--timezone", metavar="ZONE", help="The intervals' IANA time zone.  [default: UTC]")
@_list_option(
    "--ignore-column",
    "ignore_columns",
    metavar="NAME",
    help="Do not compare this column in any table. Can be repeated.",
)
@_list_option(
    "--ignore-table",
    "ignore_tables",
    metavar="PATTERN",
    help="Do not compare the tags or files that match this glob pattern. Can be repeated.",
)
@_list_option(
    "--allow-write",
    "allow_writes",
    metavar="PLACE",
    help="Allow writes to this folder, URL or database (URL or secret:NAME). Can be repeated.",
)
@click.option("--seed", default=1, show_default=True, help="Chooses among the possible steps.")
@click.option(
    "--max-faults",
    type=click.IntRange(min=1),
    help=f"Try at most this many faults.  [default: {FAULTS_MAX}]",
)
@click.option("--fault", metavar="KIND:STEP", help="Try only this fault of an earlier report.")
@click.option(
    "--time-limit",
    type=click.FloatRange(min=1),
    default=TIME_LIMIT_S,
    show_default=True,
    help="How many seconds to wait for each run, setup and check.",
)
@click.option("-y", "--yes", is_flag=True, help="Start without asking.")
@click.option("--json", "as_json", is_flag=True, help="Print the report as one line of JSON.")
@program_flags
@click.pass_context
def program_command(context: click.Context, /, yes: bool, as_json: bool, **flags: Any) -> None:
    """Run a whole program under faults, and compare its tables.

    Each trial runs the program on a temporary cluster of three real nodes. The exit status is 1 if
    a fault changes the tables or the program's exit status, or if the test is inconclusive.

    In arguments and in --env, {shared} stands for a temporary folder whose files are compared too.
    This is no sandbox: the program's own side effects, such as emails, happen in every trial.
    """
    from peerdisco_sim.userprogram.experiment import try_program

    options = program_options(flags)
    own = {one.name: flags[one.name] for one in dataclasses.fields(Settings) if one.name in flags}
    settings = Settings(**own, env=options.pop("env"), run_options=options)
    click.echo(_describe_risks(settings), err=True)
    if not yes:
        if not sys.stdin.isatty():
            raise click.UsageError("there is no terminal to ask. Pass --yes to run the program")
        click.confirm("Continue?", abort=True, err=True)
    show = partial(click.echo, nl=False, err=True)
    try:
        with exit_on_signals(), warnings_printed():
            report = try_program(settings, partial(_format_replay, context, settings), show)
    except KeyboardInterrupt:
        show("\nInterrupted. The temporary cluster has been removed.\n")
        sys.exit(128 + signal.SIGINT)
    show("\n")
    click.echo(report.json() if as_json else report.text())
    sys.exit(0 if report.passed else 1)


def _describe_risks(settings: Settings) -> str:
    trials = CLEAN_TRIALS + settings.faults_max
    nights = f" ({trials} trials of {plural(settings.nights, 'night')})" if settings.nights else ""
    return (
        f"{settings.program} will run up to {trials * (settings.nights or 1)} times{nights} on a "
        "temporary cluster, and start again after faults.\nThis is no sandbox: its own side "
        "effects, such as emails and paid calls, really happen each time."
    )


def _format_replay(context: click.Context, settings: Settings, fault: str) -> str:
    """Return the user's command with only one fault, and with the same intervals on any day."""
    words = ["peerdisco", "simulate", "program", str(settings.program)]
    # Reports end up in logs. `--env NAME` takes the value from the shell instead.
    passwords = find_passwords(tuple((settings.env or {}).items()))
    hidden = {f"{name}={value}": name for name, value in passwords}
    for option in context.command.params:
        name = option.name or ""
        is_given = context.get_parameter_source(name) is ParameterSource.COMMANDLINE
        if not (isinstance(option, click.Option) and is_given) or name in _NOT_REPLAYED:
            continue
        value = context.params[name]
        if option.is_flag:
            words.append((option.opts if value else option.secondary_opts)[-1])
        else:
            for item in value if option.multiple else [value]:
                words += [option.opts[-1], hidden.get(str(item), str(item))]
    intervals = settings.list_intervals()
    if since := intervals[0][0]:
        words += ["--since", since.isoformat()]
    words += ["--until", intervals[-1][1].isoformat(), "--fault", fault]
    return shlex.join([*words, "--", *settings.arguments] if settings.arguments else words)
