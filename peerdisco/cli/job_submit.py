"""`peerdisco job submit`, and the flags of job options, which other commands also have."""

import os
import sys
import time
from ast import literal_eval
from collections.abc import Callable, Container, Mapping
from typing import TYPE_CHECKING, Any

import click

from peerdisco.cli.job_names import resolve_job
from peerdisco.cli.output import client_command, warnings_printed
from peerdisco.spec.job_options import FUNCTION_OPTIONS, OPTIONS
from peerdisco.spec.option_checks import SCRIPT
from peerdisco_common.terminal import escape_line
from peerdisco_common.units import span

if TYPE_CHECKING:
    from peerdisco.cli.output import Printer
    from peerdisco.client.cluster import Cluster


_PARAMETER = "job_"
"""The prefix of job options among a command's parameters, which avoids a clash on `output`."""


def _load_function_option(
    _context: click.Context, _option: click.Parameter, text: str | None
) -> Any:
    from peerdisco.cli.program import load_function

    return None if text is None else load_function(text)


def job_flags(names: Container[str]) -> Callable[[Callable[..., None]], Callable[..., None]]:
    """Return a decorator that adds the flags of the named job options to a command."""

    def add(command: Callable[..., None]) -> Callable[..., None]:
        for option in reversed(OPTIONS.values()):
            if option.name in names and (flag := option.flag) is not None:
                alone: dict[str, Any] = {"is_flag": False, "flag_value": flag.alone}
                command = click.option(
                    *filter(None, [flag.short, "--" + option.name.replace("_", "-")]),
                    _PARAMETER + option.name,
                    type=flag.kind,
                    metavar=flag.metavar,
                    callback=_load_function_option if option.is_function else None,
                    help=flag.help,
                    **(alone if flag.alone else {}),
                )(command)
        return command

    return add


def given_options(parameters: Mapping[str, Any]) -> dict[str, Any]:
    """Return the job options that were given on the command line."""
    return {
        key.removeprefix(_PARAMETER): value
        for key, value in parameters.items()
        if key.startswith(_PARAMETER) and value is not None
    }


@click.command()
@click.argument("program", metavar="[PROGRAM]", default="-")
@click.argument("inputs", nargs=-1, metavar="[INPUT]...")
@click.option("-n", "--name", help="Prefix of the job's name.")
@job_flags(OPTIONS)
@click.option("-S", "scheduler", type=(str, str), multiple=True, hidden=True)  # as in Disco
@click.option(
    "-P",
    "settings",
    type=(str, str),
    multiple=True,
    metavar="NAME VALUE",
    help="Set an argument of Job.run, as in `-P params VALUE`. Can be repeated.",
)
@click.option("--wait", is_flag=True, help="Show progress, and print the result URLs.")
@client_command
def submit(
    program: str,
    inputs: tuple[str, ...],
    name: str | None,
    settings: tuple[tuple[str, str], ...],
    wait: bool,
    cluster: Cluster,
    output: Printer,
    **options: Any,
) -> None:
    """Submit the job that a Python file defines.

    PROGRAM is FILE.py, FILE.py:CLASS or MODULE.CLASS. If the file has no Job class, the job uses
    the file's `map` and `reduce` functions, or its `pipeline`. PROGRAM may also be a Disco job
    pack, from a file or from standard input.

    INPUT is a local file, a tag or a URL. The default is the job's own `input`. If the job has no
    input, or if you pass `-`, inputs are read from standard input, one per line, with spaces
    between replicas. For named inputs, pass `-P inputs "{'orders': 'orders.csv'}"`.

    To print the results, run `peerdisco job results NAME --records`. With `-P runner inline`,
    `--wait` prints the results.
    """
    from peerdisco.cli.program import file_of, load, load_pack
    from peerdisco.client.errors import BadInput

    if (pack := load_pack(program)) is not None:
        from peerdisco.disco.core import Disco

        job_name = Disco(cluster).submit(pack)
        output.value({"name": job_name}, job_name)
        return
    given = given_options(options)
    new_job, arguments = load(program, name, cluster, {*given, *dict(settings)})
    # Disco's other scheduler keys have no effect.
    if limit := dict(options.pop("scheduler")).get("max_cores"):
        arguments["max_cores"] = _parse_argument("max_cores", limit)
    arguments |= {key: _parse_argument(key, text) for key, text in settings}
    arguments |= given
    if isinstance(resumed := arguments.get("resume"), str) and resumed:
        arguments["resume"] = _resolve_resume(
            cluster, resumed, new_job.name, arguments.get("owner")
        )
    if arguments.get("packages") == SCRIPT:  # the running script is peerdisco, not PROGRAM
        arguments["packages"] = file_of(program)
    has_input = arguments.keys() & {"input", "inputs"} or hasattr(new_job, "input")
    if inputs == ("-",) or not (inputs or has_input):
        arguments["input"] = read_input_list()
        if not arguments["input"]:
            raise BadInput(f"no input: add files, tags or URLs after {program}")
    elif inputs:
        arguments["input"] = list(inputs)
    with warnings_printed():
        new_job.run(**arguments)
    if wait and arguments.get("runner") == "inline":  # its result files vanish at exit
        if target := arguments.get("output"):
            output.urls([[target]])
        else:
            output.records(new_job.wait(show=False))
    elif wait:
        output.urls(new_job.wait(show=not output.json))
    else:
        output.value({"name": new_job.name}, new_job.name)


def _resolve_resume(cluster: Cluster, given: str, name: str, owner: str | None) -> str:
    """Resolve the value of `--resume` to a full job name.

    The shorthand `@` (the newest job) is rejected if that job has another name or owner.

    This check is needed because resuming does not compare the functions of the two jobs.
    """
    from peerdisco.client.errors import BadJob
    from peerdisco.client.names import default_owner
    from peerdisco.node.output_cache.names import plain_name

    if (full_name := resolve_job(cluster, given)) == given:
        return full_name
    old = cluster.job(full_name)
    age = span(time.time_ns() / 1e9 - old.submitted_at)
    which = escape_line(f"{full_name}, submitted {age} ago by {old.owner}")
    ours = plain_name(name), owner or default_owner()
    if given == "@" and (plain_name(full_name), old.owner) != ours:
        raise BadJob(
            f"the newest job is {which}, but the job that you are submitting has another name or "
            "owner. Give --resume the full name of the job that you mean"
        )
    click.echo(f"peerdisco: resuming {which}", err=True)
    return full_name


def read_input_list() -> list[Any]:
    """Read the inputs that standard input lists, unless it is a terminal."""
    lines = [] if sys.stdin.isatty() else [line.rstrip("\r\n") for line in sys.stdin]
    # Spaces separate replicas, unless the line is the name of a file.
    listed = [[line] if os.path.isfile(line) else line.split() for line in lines]
    return [urls[0] if len(urls) == 1 else urls for urls in listed if urls]


def _parse_argument(name: str, text: str) -> Any:
    """Parse the text of a `-P` option as a literal or a function name, or keep it as a string."""
    if name == "params":
        return text
    try:
        return literal_eval(text)
    except SyntaxError, ValueError:
        from peerdisco.cli.program import load_function

        return load_function(text) if name in FUNCTION_OPTIONS else text
