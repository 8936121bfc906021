"""`peerdisco run`: runs a whole Python program on the cluster, and streams its output."""

import os
import signal
import sys
from collections.abc import Callable, Mapping
from datetime import datetime
from http import HTTPStatus
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from peerdisco.cli.disco_run import RunOrSubmit
from peerdisco.cli.job_logs import print_run_output
from peerdisco.cli.job_names import resolve_job
from peerdisco.cli.job_submit import given_options, job_flags
from peerdisco.cli.output import Printer, client_command, warnings_printed
from peerdisco.spec.job_options import RUN_OPTIONS
from peerdisco_common.plural import plural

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
    module = click.option(
        "-m",
        "--module",
        is_flag=True,
        help="PROGRAM is the name of a module or a package, as for `python -m`.",
    )
    project = click.option(
        "--project",
        type=click.Path(exists=True, file_okay=False),
        metavar="FOLDER",
        help="Send this folder as the program's working directory, without .git, .env and what "
        ".gitignore names.",
    )
    return module(project(files(variables(job_flags(RUN_OPTIONS)(command)))))


def program_options(flags: Mapping[str, Any]) -> dict[str, Any]:
    """Return the keyword arguments of `run_program` for the values of `program_flags`."""
    variables = {}
    for assignment in flags["variables"]:
        name, has_value, value = assignment.partition("=")
        if not has_value and name not in os.environ:
            raise click.UsageError(f"{name} is not set in this shell. Use --env {name}=VALUE")
        variables[name] = value if has_value else os.environ[name]
    sources = {name: flags[name] for name in ("files", "module", "project")}
    return {**given_options(flags), **sources, "env": variables or None}


@click.command("run", cls=RunOrSubmit)
@click.argument("program", required=False)
@click.argument("arguments", nargs=-1, metavar="[-- ARGUMENT...]")
@click.option("-n", "--name", help="Prefix of the run's name.  [default: the program's name]")
@click.option("--detach", is_flag=True, help="Print the run's name instead of waiting for it.")
@click.option("--attach", metavar="RUN", help="Print a run's output, and fetch its files.")
@click.option("--timestamps", is_flag=True, help="Begin each line of output with its time in UTC.")
@click.option(
    "--since",
    type=datetime.fromisoformat,
    metavar="TIME",
    help="The start of the run's interval, such as 2026-01-31T00:00Z.  [default: none]",
)
@click.option(
    "--until",
    type=datetime.fromisoformat,
    metavar="TIME",
    help="The end of the run's interval, which is also its run_time().  [default: now]",
)
@click.option("--timezone", metavar="ZONE", help="The interval's IANA time zone.  [default: UTC]")
@click.option(
    "--check-restart",
    is_flag=True,
    help="Really run the program, then replay it as after a node failure, and report the first "
    "difference. Side effects outside the cluster happen twice.",
)
@program_flags
@client_command
def run_command(
    program: str | None,
    arguments: tuple[str, ...],
    name: str | None,
    detach: bool,
    attach: str | None,
    timestamps: bool,
    cluster: Cluster,
    output: Printer,
    **flags: Any,
) -> None:
    """Run a Python program on the cluster, print its output, and exit with its status.

    If the program's node fails, the program starts again on another node. Its jobs and its changes
    to tags are not repeated, but its other side effects are, unless it uses `peerdisco.once`.

    The files that the program leaves in its working directory are fetched into a new folder that is
    named after the run. For a detached or scheduled run, fetch them with --attach.

    The run continues if you press Ctrl-C. Stop it with `peerdisco job kill`.

    As in Disco, `peerdisco run JOB INPUT...` without `--` means `peerdisco job submit`, if JOB
    defines a Job class or the functions `map` and `reduce`.
    """
    from peerdisco.client.runs.run import Run, run_program

    own = {key: flags.pop(key) for key in ("since", "until", "timezone", "check_restart")}
    if attach is not None and any(own.values()):
        raise click.UsageError(
            "the interval options and --check-restart apply to a new run, not to --attach"
        )
    if attach is not None and program is None and not detach:
        run = Run(resolve_job(cluster, attach), cluster)
    elif attach is None and program is not None:
        with warnings_printed():
            options = program_options(flags)
            run = run_program(program, arguments, name=name, peer=cluster, **own, **options)
    else:
        raise click.UsageError("specify either a PROGRAM to start, or --attach RUN")
    if detach:
        output.value({"name": run.name}, run.name)
        return
    if sys.stderr.isatty():
        click.echo(f"peerdisco: following the run {run.name}", err=True)
    try:
        sys.exit(_follow(run, output, timestamps=timestamps))
    except KeyboardInterrupt:
        click.echo(
            f"\nThe run continues. To follow it again: peerdisco run --attach {run.name}\n"
            f"To stop it: peerdisco job kill {run.name}",
            err=True,
        )
        sys.exit(128 + signal.SIGINT)


def _follow(run: Run, output: Printer, *, timestamps: bool) -> int:
    """Print a run's output, and return its exit status. Raises JobError if it was killed."""
    from peerdisco.client.jobs.future import Outages

    _wait_for_start(run)
    print_run_output(run, output, follow=True, timestamps=timestamps)
    details = Outages(run.name, is_known=True).retry(run.details)
    fetched = _fetch_files(run, details.files) if details.files else {}
    output.value({"name": run.name, "exit_status": details.exit_status, **fetched})
    if not details.exit_status:
        run.wait(show=False)
    return details.exit_status or 0


def _fetch_files(run: Run, count: int) -> dict[str, str]:
    """Download a run's files, print where they are, and return the field for JSON output."""
    from peerdisco.client.errors import Refused

    left = f"peerdisco: the run has left {plural(count, 'file')}"
    try:
        folder = run.fetch_files(Path.cwd())
    except Refused as error:
        if error.status != HTTPStatus.FORBIDDEN:
            raise
        click.echo(f"{left}, which a read-only token cannot fetch", err=True)
        return {}
    click.echo(f"{left} in {folder}", err=True)
    return {"files": str(folder)}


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
