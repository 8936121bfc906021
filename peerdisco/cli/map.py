"""`peerdisco map`: one shell command for each argument, as with GNU parallel.

It calls `peerdisco.map` with a `Shell` on the lines that `command_lines.py` makes.
"""

import math
import os
import shlex
import signal
import sys
from collections.abc import Iterator, Sequence
from concurrent.futures import CancelledError
from contextlib import contextmanager, suppress
from itertools import tee
from operator import itemgetter
from typing import Any, cast

import click

from peerdisco.cli.command_lines import command_lines
from peerdisco.cli.job_names import resolve_job
from peerdisco.cli.job_submit import given_options, job_flags
from peerdisco.cli.lazy import CommandError
from peerdisco.cli.output import Printer, peer_command, warnings_printed
from peerdisco.cli.stream import contents
from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import BadInput, JobError, NotFound, PeerdiscoError
from peerdisco.client.items import mapping
from peerdisco.client.items.item_job import ITEM_OPTIONS
from peerdisco.client.resolve import VARIABLE, connect, find
from peerdisco.dataflow.values.display import as_json
from peerdisco.jobpack import is_named
from peerdisco.spec.calls.call_options import CALL_OPTIONS
from peerdisco.worker.process.command_checks import SIGNALLED
from peerdisco.worker.process.main_shim import PACK_VARIABLE
from peerdisco.worker.process.shell import Outcome, Shell
from peerdisco_common.local_paths import is_windows
from peerdisco_common.terminal import escape_line
from peerdisco_common.units import parse_size

FAILURES_COUNTED_MAX = 101
SIGHUP = 1
SIGPIPE = 13
"""The numbers of these signals on every system that has them. Windows has neither."""
OWN_ERROR = 255
"""The exit code for errors of the map itself, as in GNU parallel; 1 to 101 count failures."""
LINE_SHOWN_MAX = 300
"""A command line longer than this is replaced by "..." in the hint on resuming a map."""
SET_FOR_TASKS = ("PYTHONPATH", "PYTHONHASHSEED", VARIABLE, PACK_VARIABLE)
"""Variables that an embedded node changes for its tasks; commands get the user's values.

Thus a command that calls peerdisco does not wait for slots that the map itself has taken.
"""
_WORDS = "peerdisco.map.words"


class _Command(click.Command):
    """A click command that exits with the code 255 when peerdisco itself fails.

    Lower exit codes are reserved for the number of shell commands that failed.
    """

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        given = list(args)
        with _own_exit_codes():
            rest = super().parse_args(ctx, args)
        ctx.meta[_WORDS] = _format_resume_arguments(given, len(ctx.params.get("words") or ()))
        return rest

    def invoke(self, ctx: click.Context) -> Any:
        with _own_exit_codes():
            return super().invoke(ctx)


def _format_resume_arguments(arguments: list[str], word_count: int) -> str:
    """Format the command-line arguments to show in the hint for resuming a map.

    The value of `--peer` is left out, because it may be secret.

    The last `word_count` arguments are the command and its arguments. The others are options.
    """
    command_start = len(arguments) - word_count
    options = iter(arguments[:command_start])
    kept = []
    for option in options:
        if option in ("--resume", "--peer"):
            next(options, None)
        elif not option.startswith(("--resume=", "--peer=")):
            kept.append(option)
    line = shlex.join([*kept, *arguments[command_start:]])
    if len(line) > LINE_SHOWN_MAX or not line.isprintable():
        return "..."
    has_peer = any(option.startswith("--peer") for option in arguments[:command_start])
    return f"--peer ... {line}" if has_peer else line


@contextmanager
def _own_exit_codes() -> Iterator[None]:
    try:
        yield
    except KeyboardInterrupt:
        sys.exit(SIGNALLED + signal.SIGINT)
    except BrokenPipeError:
        _flush_or_drop()
        sys.exit(SIGNALLED + SIGPIPE)
    except (PeerdiscoError, OSError, click.ClickException) as error:
        (error if isinstance(error, click.ClickException) else CommandError.of(error)).show()
        _flush_or_drop()
        sys.exit(OWN_ERROR)


def _flush_or_drop() -> None:
    """Flush standard output, and discard the output if flushing fails.

    Otherwise, the flush at exit would fail again and change the exit code.
    """
    try:
        sys.stdout.flush()
    except OSError:
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


def _seconds(text: str) -> float:
    if not (seconds := float(text)) > 0:
        raise ValueError(f"{text!r} is not a number of seconds above 0")
    return seconds


def _size(text: str) -> int:
    if not (size := parse_size(text)):
        raise ValueError(f"{text!r} is not a size such as 100M")
    return size


def _full_name(_context: click.Context, _option: click.Parameter, name: str | None) -> str | None:
    """Reject a job name that is not a full name, such as `@`.

    Successful maps are purged, so a shorthand could select a different map than the user means.
    """
    if name is not None and name.find("@") < 1:
        raise click.BadParameter(
            f"{name!r} is ambiguous and could refer to a different job: give the full name, which "
            "was printed when the job failed. `peerdisco job list` also shows it"
        )
    return name


@click.command("map", cls=_Command, context_settings={"allow_interspersed_args": False})
@click.argument("words", nargs=-1, metavar="COMMAND [::: ARGUMENT...]... [:::: FILE...]")
@click.option(
    "-a",
    "--arg-file",
    "arg_files",
    multiple=True,
    metavar="FILE",
    help="File with one argument on each line; repeatable.  [default: standard input]",
)
@click.option("-0", "--null", is_flag=True, help="Arguments end with NUL, as from find -print0.")
@click.option(
    "-q", "--quote", is_flag=True, help="Quote the words of COMMAND as well as the arguments."
)
@click.option("-k", "--keep-order", is_flag=True, help="Print in the order of the arguments.")
@click.option("--dry-run", is_flag=True, help="Print the commands, and run nothing.")
@click.option(
    "--workdir",
    metavar="DIRECTORY",
    help="Where the commands run, on each node.  [default: the current directory]",
)
@click.option("--scratch", is_flag=True, help="Run the commands in a temporary directory.")
@click.option(
    "--file",
    "files",
    multiple=True,
    type=click.Path(exists=True, dir_okay=False),
    help="A file to copy into the temporary directory. Implies --scratch. Can be repeated.",
)
@click.option(
    "--env",
    "variables",
    multiple=True,
    metavar="NAME",
    help="The name of a local environment variable to pass to the commands. Can be repeated.",
)
@click.option(
    "--max-output",
    type=_size,
    metavar="SIZE",
    default="16M",
    show_default=True,
    help="Stop and fail a command that prints more than this.",
)
@click.option(
    "--timeout",
    type=_seconds,
    metavar="SECONDS",
    help="Stop and fail a command that runs longer than this.",
)
@click.option(
    "--progress/--no-progress",
    default=None,
    help="Show progress on standard error.  [default: on a terminal]",
)
@click.option("-n", "--name", default="map", help="Prefix of the job's name.")
@click.option("--detach", is_flag=True, help="Print the job's name instead of the output.")
@click.option(
    "--attach",
    metavar="JOB",
    help="Print the output of an earlier map instead of starting a new one.",
)
@click.option(
    "--resume",
    metavar="JOB",
    callback=_full_name,
    help="The full name of an earlier map. Commands that have succeeded there do not run again.",
)
@click.option("-j", "--jobs", type=int, help="An alias for --max-cores. 0 means no limit.")
@click.option(
    "--concurrency",
    type=int,
    help="The number of commands to run at the same time, regardless of the number of slots.",
)
@click.option(
    "--rate", metavar="N/TIME", help="A rate limit for starting commands, such as 500/min."
)
@click.option(
    "--max-calls", type=int, help="Fail the job instead of starting more than this many commands."
)
@click.option(
    "--remember",
    metavar="TAG",
    help="Memoize the output of successful commands under this name, and reuse it in later runs.",
)
@click.option(
    "--accept-remembered",
    is_flag=True,
    help="Reuse memoized output even if the commands ran in a different directory.",
)
@click.option(
    "--wait-for-remembered/--no-wait-for-remembered",
    default=True,
    help="Wait for running jobs with the same --remember.",
)
@job_flags({*ITEM_OPTIONS} - {"timeout"})
@peer_command
def map_command(
    words: tuple[str, ...],
    arg_files: tuple[str, ...],
    null: bool,
    quote: bool,
    keep_order: bool,
    dry_run: bool,
    progress: bool | None,
    detach: bool,
    attach: str | None,
    peer: str | None,
    output: Printer,
    **settings: Any,
) -> None:
    """Run a shell command for each argument, as GNU parallel does.

    peerdisco map gzip -t {} ::: a.gz b.gz

    Options must come before COMMAND. Within COMMAND, {} is replaced by the argument, {.} by the
    argument without its extension, {/} by its base name, {//} by its directory, {/.} by its base
    name without the extension, and {#} by the command's number. With several argument sources, the
    command runs for every combination, and {1}, {2} and so on refer to the sources.

    The exit code is the number of failed commands, up to 101. Any other error exits with 255.
    """
    show = sys.stderr.isatty() if progress is None else progress
    if attach is not None:
        if words or arg_files or dry_run or detach or settings["resume"] is not None:
            raise click.UsageError(
                "--attach follows an existing job and runs nothing new: leave out the command"
            )
        cluster = find(peer)
        attached = mapping.Map[Outcome](
            resolve_job(cluster, attach),
            cluster,
            return_exceptions=True,
            show=show,
            show_output=False,
        )
        _check_commands(cluster, attached.name)
        sys.exit(_print_resumably(attached, output, "...", keep_order=keep_order))
    lines = command_lines(words, arg_files, null=null, quote=quote)
    if dry_run:
        for number, (line, _) in enumerate(lines, 1):
            shown = {"number": number, "command": os.fsdecode(line)}
            sys.stdout.buffer.write((as_json(shown) if output.json else line) + b"\n")
        sys.stdout.buffer.flush()
        return
    # An embedded node would end with this process, and has no earlier map to resume.
    cluster = find(peer) if detach or settings["resume"] is not None else connect(peer)
    shell = _shell(settings, is_embedded=cluster.ends_with_us)
    options = given_options(settings) | {name: settings[name] for name in CALL_OPTIONS}
    if settings["jobs"]:
        options["max_cores"] = settings["jobs"]
    options |= {"name": settings["name"], "required_files": contents(settings["files"])}
    if settings["resume"] is not None:
        options["resume"] = settings["resume"]
        with suppress(NotFound):  # `mapping.map` reports a missing job better
            _check_commands(cluster, options["resume"])
    options["show_output"] = False  # the commands' own output is in their results
    columns = [map(itemgetter(number), copy) for number, copy in enumerate(tee(lines))]
    with warnings_printed():
        started = mapping.map(
            shell, *columns, peer=cluster, return_exceptions=True, show=show, **options
        )
    if detach:
        output.value({"name": started.name}, started.name)
        return
    resume_arguments = click.get_current_context().meta[_WORDS]
    with _cancel_on_interrupt(started, is_embedded=cluster.ends_with_us):
        exit_code = _print_resumably(started, output, resume_arguments, keep_order=keep_order)
    if not (exit_code or cluster.ends_with_us):
        _purge(started)
    sys.exit(exit_code)


def _check_commands(cluster: Cluster, name: str) -> None:
    """Raise an error unless the named job is a map of shell commands.

    This inspects the job pack, because the job's results alone may not reveal its kind.
    """
    if not is_named(Shell.__module__, (cluster.job_pack(name),)):
        raise _not_commands(name)


def _choose_directory(workdir: str | None) -> str:
    if not is_windows():
        return os.path.abspath(workdir or ".")
    if workdir is None or not workdir.startswith("/"):
        raise click.UsageError(
            "the nodes cannot use a folder of this Windows machine as their working directory. "
            "Pass --scratch, or --workdir with an absolute path on the nodes"
        )
    return workdir


def _shell(settings: dict[str, Any], *, is_embedded: bool) -> Shell:
    is_scratch = settings["scratch"] or settings["files"]
    if is_scratch and settings["workdir"] is not None:
        raise click.UsageError("with --scratch or --file, commands cannot have a --workdir")
    names: Sequence[str] = settings["variables"]
    if unset := [name for name in names if name not in os.environ]:
        raise click.UsageError(f"--env takes the name of an exported variable; got {unset[0]!r}")
    return Shell(
        directory=None if is_scratch else _choose_directory(settings["workdir"]),
        variables={
            name: os.environ.get(name) for name in (SET_FOR_TASKS if is_embedded else names)
        },
        inherits=is_embedded,
        output_bytes_max=settings["max_output"],
        timeout_s=settings["timeout"] or math.inf,
    )


@contextmanager
def _cancel_on_interrupt(commands: mapping.Map[Outcome], *, is_embedded: bool) -> Iterator[None]:
    """Cancel the map's commands if the user interrupts the `with` block.

    If the terminal is merely closed, the commands keep running.
    """
    again = f"`peerdisco map --attach {commands.name}`"
    try:
        yield
    except (KeyboardInterrupt, SystemExit, BrokenPipeError, BadInput) as reason:
        if getattr(reason, "code", None) != SIGNALLED + SIGHUP:
            commands.cancel()
            if isinstance(reason, KeyboardInterrupt) and not is_embedded:
                click.echo(f"\npeerdisco: stopped; {again} prints what has finished", err=True)
        raise
    except OSError:  # standard output cannot be written
        if not is_embedded:
            with suppress(OSError):
                click.echo(f"peerdisco: the commands go on; {again} prints their output", err=True)
        raise


def _print_resumably(
    commands: mapping.Map[Outcome], output: Printer, words: str, *, keep_order: bool
) -> int:
    """Print the outcomes of the shell commands, and return the map's exit code.

    If some commands did not succeed, this also prints how to rerun only those commands.
    """
    exit_code = 0
    try:
        exit_code = _print_outcomes(commands, output, keep_order=keep_order)
    except KeyboardInterrupt, JobError, CancelledError:
        exit_code = OWN_ERROR
        raise
    finally:
        if exit_code and not commands.job.cluster.ends_with_us:
            line = f"peerdisco map --resume {commands.name} {words}"
            click.echo(f"peerdisco: to run only what has not succeeded: {line}", err=True)
    return exit_code


def _purge(commands: mapping.Map[Outcome]) -> None:
    """Delete a map's job after its output has been printed.

    If that fails, only a warning is printed.
    """
    try:
        commands.purge()
    except PeerdiscoError as error:
        click.echo(f"peerdisco: job {commands.name} stays until you purge it: {error}", err=True)


def _print_outcomes(commands: mapping.Map[Outcome], output: Printer, *, keep_order: bool) -> int:
    """Print each command's output in one piece, and return the exit code of the map."""
    failures = 0
    first_failure = ""
    for index, value in enumerate(commands) if keep_order else commands.as_completed():
        outcome = _outcome(value, commands.name)
        if output.json:
            texts = {k: os.fsdecode(v) if type(v) is bytes else v for k, v in outcome.items()}
            _write(sys.stdout, as_json({"number": index + 1, **texts}) + b"\n")
        else:
            _write(sys.stdout, outcome["stdout"])
            _write(sys.stderr, outcome["stderr"])
        if outcome["exit_code"] != 0:
            line = escape_line(outcome["command"].decode(errors="backslashreplace"))
            which = f"command {index + 1}" + (f" (`{line:.200}`)" if line else "")
            if outcome["error"]:
                click.echo(f"peerdisco: {which} failed: {outcome['error']}", err=True)
            elif not first_failure:
                first_failure = (
                    f"; {which} exited with {outcome['exit_code']} on node {outcome['node']}"
                )
            failures += 1
    if failures:
        click.echo(
            f"peerdisco: {failures} of {len(commands)} commands failed{first_failure}", err=True
        )
    return min(failures, FAILURES_COUNTED_MAX)


def _outcome(value: Any, name: str) -> Outcome:
    """Convert the result of one shell command to an `Outcome`.

    Raises BadInput for an error that would affect every command, such as a missing working
    directory.
    """
    if isinstance(value, NotADirectoryError):
        raise BadInput(
            f"{value}: use --workdir to name a directory that all nodes have, or pass --scratch "
            "for a temporary one"
        )
    if isinstance(value, BaseException):  # the command did not start, or its worker died
        return Outcome(
            command=b"",
            exit_code=None,
            stdout=b"",
            stderr=b"",
            error=str(value),
            node="",
            seconds=0,
        )
    if not isinstance(value, dict) or not value.keys() >= Outcome.__required_keys__:
        raise _not_commands(name)
    return cast("Outcome", value)


def _not_commands(name: str) -> BadInput:
    return BadInput(f"job {name} did not run shell commands: read it with peerdisco.Map")


def _write(stream: Any, data: bytes) -> None:
    if data:
        stream.buffer.write(data)
        stream.buffer.flush()
