"""`peerdisco worker`: runs workers in other languages, and tests them against the protocol."""

import os
import shlex
from pathlib import Path
from typing import TYPE_CHECKING

import click

from peerdisco.cli.output import client_command
from peerdisco.cli.stream import contents

if TYPE_CHECKING:
    from peerdisco.cli.output import Printer
    from peerdisco.client.cluster import Cluster

_FILES = click.option(
    "--file",
    "files",
    multiple=True,
    type=click.Path(exists=True, dir_okay=False),
    help="File to copy into the program's directory; repeatable.",
)


@click.group()
def worker() -> None:
    """Run and test workers in other languages."""


@worker.command(context_settings={"ignore_unknown_options": True})
@click.argument("program", type=click.Path(exists=True, dir_okay=False, path_type=Path))
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED)
@click.option(
    "--stage", default="map", show_default=True, help="The stage name to send in the task message."
)
@click.option(
    "--grouping",
    default="split",
    show_default=True,
    help="The grouping to send in the task message.",
)
@click.option(
    "--input",
    "text",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    help="An input file for the program.  [default: one line of text]",
)
@_FILES
@click.option(
    "--concurrent", is_flag=True, help="Also test inputs that arrive while the program is running."
)
@click.option(
    "--timeout",
    type=click.FloatRange(1),
    default=30,
    show_default=True,
    help="Time limit of each test, in seconds.",
)
@click.option(
    "--verbose", is_flag=True, help="Show the messages of every test, including tests that pass."
)
def check(
    program: Path,
    arguments: tuple[str, ...],
    stage: str,
    grouping: str,
    text: Path | None,
    files: tuple[str, ...],
    concurrent: bool,
    timeout: float,
    verbose: bool,
) -> None:
    """Check that a program follows the worker protocol.

    The program receives test tasks with readable, unreadable and missing inputs. No node is needed.
    """
    from peerdisco.worker.foreign.conformance import CASES, CONCURRENT, TEXT, check

    if not os.access(program, os.X_OK):
        raise click.UsageError(f"{program} cannot be run: chmod +x {shlex.quote(str(program))}")
    failures = 0
    command = shlex.join([str(program.resolve()), *arguments])
    task = {
        "taskid": 0,
        "stage": stage,
        "grouping": _grouping(grouping),
        "group": [0, "localhost"],
        "jobname": "check@0:0:0",
        "host": "localhost",
    }
    cases = (*CASES, CONCURRENT) if concurrent else CASES
    given = text.read_bytes() if text else TEXT
    for verdict in check(command, cases, task, given, timeout, contents(files)):
        failures += bool(verdict.problem)
        click.echo(f"{'FAILED' if verdict.problem else 'ok    '} {verdict.case.name}")
        if verdict.problem or verbose:
            for line in verdict.transcript:
                click.echo(f"         {line}")
        if verdict.problem:
            click.echo(f"       {verdict.problem}")
    if failures:
        raise SystemExit(1)


@worker.command()
@click.argument("program", type=click.Path(exists=True, dir_okay=False))
@click.argument("inputs", nargs=-1, required=True, metavar="INPUT...")
@click.option(
    "--stage",
    "stages",
    multiple=True,
    metavar="NAME=GROUPING",
    default=("map=split", "reduce=group_label"),
    show_default=True,
    help="A stage of the job; repeatable.",
)
@_FILES
@click.option("-n", "--name", default="worker", help="Prefix of the job's name.")
@click.option("--detach", is_flag=True, help="Print the job's name instead of its results.")
@client_command
def run(
    program: str,
    inputs: tuple[str, ...],
    stages: tuple[str, ...],
    files: tuple[str, ...],
    name: str,
    detach: bool,
    cluster: Cluster,
    output: Printer,
) -> None:
    """Run a job whose tasks are executed by a program.

    The lines of its results are printed. INPUT is a file on this machine, a tag or a URL.
    """
    from peerdisco.client.job import Job

    pipeline: dict[str, str] = {}
    for stage, _, grouping in (text.partition("=") for text in stages):
        if stage in pipeline or not (stage and grouping):
            raise click.UsageError(
                f"invalid --stage {stage!r}: give each stage a name of its own, as in map=split"
            )
        pipeline[stage] = _grouping(grouping)
    job = Job(name, cluster).run_worker(program, input=list(inputs), stages=pipeline, files=files)
    output.results(job, detach=detach)


def _grouping(name: str) -> str:
    from peerdisco.spec.messages.stage_messages import Grouping

    if name not in tuple(Grouping):
        raise click.UsageError(f"invalid grouping {name!r}: use one of {', '.join(Grouping)}")
    return name
