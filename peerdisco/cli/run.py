"""`peerdisco run`: runs a whole Python program on the cluster, and streams its output."""

from __future__ import annotations

import codecs
import os
import signal
import sys
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any

import click

from peerdisco.cli.disco_run import RunOrSubmit
from peerdisco.cli.job import given_options, job_flags, resolve_job
from peerdisco.cli.output import Printer, client_command, warnings_printed
from peerdisco.spec.job_options import RUN_OPTIONS

if TYPE_CHECKING:
    from peerdisco.client.cluster import Cluster
    from peerdisco.client.runs.run import Run


def program_flags(command: Callable[..., None]) -> Callable[..., None]:
    """Add the flags that describe how to run a program. `program_options` converts their values."""
    files = click.option(
        "--file",
        "files",
        multiple=True,
        type=click.Path(exists=True),
        help="A file or folder to copy into the program's working directory. Can be repeated.",
    )
    variables = click.option(
        "--env",
        "variables",
        multiple=True,
        metavar="NAME[=VALUE]",
        help="An environment variable for the program. The default is its value in this shell. "
        "Can be repeated.",
    )
    return files(variables(job_flags(RUN_OPTIONS)(command)))


def program_options(flags: Mapping[str, Any]) -> dict[str, Any]:
    """Return the keyword arguments of `run_program` for the values of `program_flags`."""
    variables = {}
    for assignment in flags["variables"]:
        name, has_value, value = assignment.partition("=")
        if not has_value and name not in os.environ:
            raise click.UsageError(f"{name} is not set in this shell. Use --env {name}=VALUE")
        variables[name] = value if has_value else os.environ[name]
    return {**given_options(flags), "files": flags["files"], "env": variables or None}


@click.command("run", cls=RunOrSubmit)
@click.argument("program", required=False)
@click.argument("arguments", nargs=-1, metavar="[-- ARGUMENT...]")
@click.option("-n", "--name", help="Prefix of the run's name.  [default: the program's name]")
@click.option("--detach", is_flag=True, help="Print the run's name instead of waiting for it.")
@click.option("--attach", metavar="RUN", help="Print the output of an existing run from its start.")
@program_flags
@client_command
def run_command(
    program: str | None,
    arguments: tuple[str, ...],
    name: str | None,
    detach: bool,
    attach: str | None,
    cluster: Cluster,
    output: Printer,
    **flags: Any,
) -> None:
    """Run a Python program on the cluster, print its output, and exit with its status.

    If the program's node fails, the program starts again on another node. Its jobs and its changes
    to tags are not repeated, but all of its other side effects are.

    The run continues if you press Ctrl-C. Stop it with `peerdisco job kill`.

    As in Disco, `peerdisco run JOB INPUT...` without `--` means `peerdisco job submit`, if JOB
    defines a Job class or the functions `map` and `reduce`.
    """
    from peerdisco.client.runs.run import Run, run_program

    if attach is not None and program is None and not detach:
        run = Run(resolve_job(cluster, attach), cluster)
    elif attach is None and program is not None:
        with warnings_printed():
            options = program_options(flags)
            run = run_program(program, arguments, name=name, peer=cluster, **options)
    else:
        raise click.UsageError("specify either a PROGRAM to start, or --attach RUN")
    if detach:
        output.value({"name": run.name}, run.name)
        return
    if sys.stderr.isatty():
        click.echo(f"peerdisco: following the run {run.name}", err=True)
    try:
        sys.exit(_follow(run, output))
    except KeyboardInterrupt:
        click.echo(
            f"\nThe run continues. To follow it again: peerdisco run --attach {run.name}\n"
            f"To stop it: peerdisco job kill {run.name}",
            err=True,
        )
        sys.exit(128 + signal.SIGINT)


def _follow(run: Run, output: Printer) -> int:
    """Print a run's output, and return its exit status. Raises JobError if it was killed."""
    from peerdisco.client.jobs.future import Outages

    _wait_for_start(run)
    new_decoder = codecs.getincrementaldecoder("utf-8")
    decoders = {"stdout": new_decoder("replace"), "stderr": new_decoder("replace")}
    for stream, data in run.printed():
        if output.json:
            output.value({"stream": stream, "text": decoders[stream].decode(data)})
        else:
            click.echo(data, nl=False, err=stream == "stderr")
    status = Outages(run.name, is_known=True).retry(run.details).exit_status
    output.value({"name": run.name, "exit_status": status})
    if not status:
        run.wait(show=False)
    return status or 0


def _wait_for_start(run: Run) -> None:
    """Wait until the program has started, and print the reasons for any delay."""
    from peerdisco.client.jobs.future import Outages, follow
    from peerdisco.client.jobs.progress import show_new

    shown: set[str] = set()
    for job in follow(run.cluster, Outages(run.name), each_change=True):
        notices = list(filter(None, [*job.warnings, job.preparing]))
        show_new(run.name, notices, shown)
        shown.update(notices)
        if job.attempts:
            return
